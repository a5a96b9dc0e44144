package dengine

import (
	"cmp"
	"context"
	"log/slog"
	"runtime"
	"sync"
)

// Cache is a local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even while no
// node can be reached. It is safe for concurrent use.
//
// The cache shows a committed state of these keys, which lags behind the cluster only by the time that changes take to
// arrive. Use WaitFor where a read has to include a certain revision, such as that of your own write.
//
// An error such as a revoked permission stops the updates until its cause is gone. [Cache.Err]
// then returns that error, as do TryGet and TryRange. Get and Range keep returning the last contents, and the first
// such read logs the error to [Config.Logger], or to [slog.Default] if there is none.
type Cache struct {
	client *Client
	handle handle

	// Readers hold it, so that the copy is not freed meanwhile.
	mu   sync.RWMutex
	copy *localCopy

	failureLogged, closeLogged sync.Once
}

// CacheState says whether a cache is up to date.
type CacheState int32

const (
	// Fresh means that changes arrive as they happen.
	Fresh CacheState = 1
	// Stale means that no node is reachable. The contents are as of the cache's revision.
	Stale CacheState = 2
	// Ended means that the cache has stopped updating, because it or its client was closed, or because of [Cache.Err].
	Ended CacheState = 3
)

// String returns the state in one word.
func (s CacheState) String() string {
	switch s {
	case Fresh:
		return "fresh"
	case Stale:
		return "stale"
	}
	return "ended"
}

// Cache opens a cache of a range of keys, and returns once it is loaded. The context applies only to loading; call
// Close to stop the cache. If the context has no deadline, the call timeout applies to each page of keys. To start
// while the cluster is down, use [Client.LazyCache].
func (c *Client) Cache(ctx context.Context, keys Keys) (*Cache, error) {
	return c.openCache(ctx, operationCache, keys)
}

func (c *Client) openCache(ctx context.Context, tag int, keys Keys) (*Cache, error) {
	var opened opened
	if err := c.wait(ctx, tag, keys, &opened); err != nil {
		return nil, err
	}
	copy, err := c.queue.cache(opened.handle)
	if err != nil {
		return nil, err
	}
	cache := &Cache{client: c, handle: opened.handle, copy: copy}
	runtime.AddCleanup(cache, (*localCopy).free, copy)
	return cache, nil
}

// Get returns a key with its value, or nil if it does not exist.
func (c *Cache) Get(key string) *KeyValue {
	var found *KeyValue
	var err error
	isOpen := c.read(func(copy *localCopy) { found, err = copy.get(key) })
	c.logFailure(isOpen, err)
	return found
}

// Range returns the keys in a range with their values, in byte order and all as of one revision.
func (c *Cache) Range(keys Keys) []*KeyValue {
	var found []*KeyValue
	var err error
	isOpen := c.read(func(copy *localCopy) { found, err = copy.getRange(keys) })
	c.logFailure(isOpen, err)
	return found
}

// TryGet is like Get, but fails with [Cache.Err] instead of returning stale contents, and with ErrClosed after Close.
func (c *Cache) TryGet(key string) (*KeyValue, error) {
	var found *KeyValue
	var err error
	if !c.read(func(copy *localCopy) { found, err = copy.get(key) }) {
		err = notSent(ErrClosed, "the cache was closed")
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

// TryRange is like Range, but fails with [Cache.Err] instead of returning stale contents, and with ErrClosed after Close.
func (c *Cache) TryRange(keys Keys) ([]*KeyValue, error) {
	var found []*KeyValue
	var err error
	if !c.read(func(copy *localCopy) { found, err = copy.getRange(keys) }) {
		err = notSent(ErrClosed, "the cache was closed")
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

// Err returns the [*Error] that has stopped the updates, until the cache has recovered by itself. Err returns nil during
// an outage, and if the cache or its client was closed.
func (c *Cache) Err() error {
	var err error
	c.read(func(copy *localCopy) { _, err = copy.get("") })
	return err
}

// Get and Range cannot return an error, so stale and missing values would go unnoticed without this.
func (c *Cache) logFailure(isOpen bool, err error) {
	logger := cmp.Or(c.client.logger, slog.Default())
	if !isOpen {
		c.closeLogged.Do(func() {
			logger.Error("d-engine: a cache is read after Close, and finds no keys: close it after its last reader")
		})
	} else if err != nil {
		c.failureLogged.Do(func() { logger.Error("d-engine: a cache returns stale values", "error", err) })
	}
}

// Revision returns the revision that the cache has reached.
func (c *Cache) Revision() Revision {
	var revision Revision
	c.read(func(copy *localCopy) { revision = copy.revision() })
	return revision
}

// State returns whether the cache receives changes at the moment.
func (c *Cache) State() CacheState {
	state := Ended
	c.read(func(copy *localCopy) { state = copy.state() })
	return state
}

// WaitFor waits until the cache has all changes up to a revision.
func (c *Cache) WaitFor(ctx context.Context, revision Revision) error {
	// If the cache were garbage-collected meanwhile, its cleanup would end the wait.
	defer runtime.KeepAlive(c)
	return c.client.wait(ctx, operationReach, appending(func(b []byte) []byte {
		return appendReach(b, uint64(c.handle), uint64(revision))
	}), nothing{})
}

// Watch returns the current keys, and a watch of the cache's later changes. Events have previous values. It sends no
// request.
//
// After a compaction or a restore, or if its reader falls far behind, the watch delivers the difference to the new
// contents. Once the cache has ended, the watch fails with [Cache.Err], or else with ErrClosed.
func (c *Cache) Watch(ctx context.Context) ([]*KeyValue, *Watch, error) {
	opened, err := ask[opened](ctx, c.client, operationWatchCache, c.handle)
	if err != nil {
		return nil, nil, err
	}
	watch := c.client.watching(opened)
	watch.cache = c
	return opened.kvs, watch, nil
}

// Close stops the cache. TryGet and TryRange then fail with ErrClosed. Get and Range find nothing, and the first such read
// logs an error. Close always returns nil.
func (c *Cache) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.copy != nil {
		c.copy.free()
		c.copy = nil
	}
	return nil
}

func (c *Cache) read(read func(*localCopy)) (isOpen bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.copy != nil {
		read(c.copy)
	}
	runtime.KeepAlive(c)
	return c.copy != nil
}
