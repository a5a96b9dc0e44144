package dengine

import (
	"cmp"
	"context"
	"runtime"
	"time"
)

// A resource that was opened in the library: a watch, a lease that is kept alive, a lock, a leadership, a cache.
type handle uint64

func (h handle) append(b []byte) []byte { return appendHandle(b, uint64(h)) }

// Makes a call that ends only with its context, since it waits for others or reads an unknown number of keys.
func (c *Client) wait(ctx context.Context, tag int, request appender, answer message) error {
	err := c.queue.call(ctx, operation{tag: tag, namespace: c.namespace, request: request}, answer)
	runtime.KeepAlive(c)
	return err
}

// Ends a resource, without waiting for the servers.
func (c *Client) forget(h handle) {
	c.queue.forget(h)
	runtime.KeepAlive(c)
}

// A request without fields, or an answer without a result.
type nothing struct{}

func (nothing) append(b []byte) []byte { return b }

func (nothing) read([]byte) error { return nil }

// An open resource.
type opened struct {
	handle   handle
	revision Revision
	epoch    uint64
	lease    LeaseID
	ttl      time.Duration
	kvs      []*KeyValue
	key      string
	// Its reason is empty for the winner.
	lastRun Skipped
}

func (o *opened) read(b []byte) error {
	m, err := readOpened(b)
	o.handle, o.revision, o.epoch = handle(m.handle), Revision(m.revision), m.epoch
	o.lease, o.ttl, o.key = LeaseID(m.lease), fromMilliseconds(m.ttlMs), string(m.key)
	return cmp.Or(err, readAll(m.kvs, &o.kvs), o.lastRun.read(m.lastRun))
}
