package dengine

import (
	"cmp"
	"context"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"time"
)

// Client is a client for a d-engine cluster. It is safe for concurrent use. All requests share its connections and
// cluster metadata, so an application needs only one Client.
type Client struct {
	queue       *queue
	callTimeout time.Duration
	logger      *slog.Logger
	// The prefix that all keys leave out, and the client that this one was derived from. It is kept here, as its
	// garbage collection would close both.
	namespace string
	parent    *Client
}

// New creates a client without waiting for a connection; the first request waits. It fails if the configuration is
// invalid.
func New(config Config) (*Client, error) {
	// Such as from an unset variable. Once the endpoints are joined, it would count as none given.
	if slices.ContainsFunc(config.Endpoints, func(one string) bool { return strings.TrimSpace(one) == "" }) {
		return nil, notSent(ErrInvalidArgument, "an endpoint is empty: write host:port, or name no endpoint at all to use D_ENGINE_ENDPOINTS")
	}
	library, err := openLibrary(config)
	if err != nil {
		return nil, err
	}
	queue, err := openQueue(library, config.Span)
	if err != nil {
		library.free()
		return nil, err
	}
	client := &Client{queue: queue, callTimeout: config.CallTimeout, logger: config.Logger}
	if client.callTimeout <= 0 {
		client.callTimeout = defaultCallTimeout
	}
	go queue.log(config.Logger)
	// A client that was not closed is closed by the garbage collector.
	runtime.AddCleanup(client, closeForgotten, queue)
	return client, nil
}

// Namespace returns a client that is confined to the keys under prefix. The prefix is added to every key and range of a
// request, and stripped from every key of a response. It also applies to the names of locks and elections. Leases are
// not namespaced. The returned client is cheap, shares everything else with this one, and is closed with it.
func (c *Client) Namespace(prefix string) *Client {
	return &Client{queue: c.queue, callTimeout: c.callTimeout, logger: c.logger, namespace: c.namespace + prefix, parent: c}
}

// Close is [Client.Shutdown] without time for requests. Those in flight fail with ErrClosed and report their outcome. It
// still waits up to a second for cancelled work, and five for deregistrations and releases. Close is idempotent. The error
// is always nil.
func (c *Client) Close() error {
	c.queue.interrupt()
	return nil
}

// Shutdown closes the client. It deletes registered keys, cancels the work under [Lock.Do] and its like, and waits for
// that work and then for requests in flight, as long as the context allows. Locks and leaderships are then lost to their
// holders, and released. A lock whose work is still running stays until that work ends, or until it expires. It also
// expires if a write was interrupted. The keys of a [KeptLease] stay until its TTL has passed.
//
// If work or a request has not finished, Shutdown returns the context's error, or else ErrClosed.
//
// Work that shuts down its own client should pass its own context, or one derived from it, so that it is not waited for.
// Only the deadline of that context applies. Without a deadline, work gets 30 seconds.
func (c *Client) Shutdown(ctx context.Context) error {
	inside := c.queue.workOf(ctx)
	if len(inside) > 0 {
		for _, held := range inside {
			held.native.skipWait()
			held.setAwaited(false)
		}
		var cancel context.CancelFunc
		ctx, cancel = onlyDeadline(ctx)
		defer cancel()
	}
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		defer time.AfterFunc(workTimeout, c.queue.interruptWork).Stop()
	}
	if ctx.Err() == nil {
		defer context.AfterFunc(ctx, c.queue.interrupt)()
		c.queue.shutdown()
	} else {
		c.queue.interrupt()
	}
	if len(inside) == 0 && !c.queue.wasInterrupted() {
		return nil
	}
	return cmp.Or(ctx.Err(), error(ErrClosed))
}

// A context that ends with the deadline of ctx, but not with its cancellation.
func onlyDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithoutCancel(ctx), func() {}
}

// Stats holds the counters of a client since it was created.
type Stats struct {
	// Calls counts the requests started, InFlight those that have not ended yet, Failures those that ended with an
	// error, and UnknownOutcomes failures whose outcome is unknown.
	Calls, InFlight, Failures, UnknownOutcomes uint64
	// Retries counts the attempts after the first one of a request. Redirects counts the NotLeader responses that
	// redirected a request to another node.
	Retries, Redirects uint64
	// LeaderChanges counts leaders of a newer term, and WatchResumes how often a watch resumed on a new stream.
	LeaderChanges, WatchResumes uint64
}

// Stats returns the client's counters, which are all zero once it is closed.
func (c *Client) Stats() Stats {
	return c.queue.stats()
}

func (c *Client) call(ctx context.Context, tag int, request appender, answer message) error {
	err := c.queue.call(ctx, operation{tag, request, c.namespace, c.callTimeout}, answer)
	runtime.KeepAlive(c)
	return err
}

func joinEndpoints(endpoints []string) string {
	return strings.Join(endpoints, ",")
}

func closeForgotten(q *queue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// The channels of a closed client may belong to a testing/synctest bubble, and cleanups run outside of it.
	if !q.closed {
		go q.close(0)
	}
}
