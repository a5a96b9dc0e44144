package dengine

import (
	"context"
	"runtime"
	"strings"
	"sync"
)

// Cache is a local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even while no
// node can be reached. It is safe for concurrent use.
//
// The cache shows a committed state of these keys, which lags behind the cluster only by the time that changes take to
// arrive. Use WaitFor where a read has to include a certain revision, such as that of your own write.
//
// During an outage, reads return the last contents. Otherwise a read that cannot know its result fails:
//
//   - with ErrInvalidArgument for a key or a range outside the cached range,
//   - with ErrUnavailable until a lazy cache has loaded,
//   - with the error that has stopped the updates, such as a revoked permission, until its cause is gone,
//   - with ErrClosed once the cache or its client was closed.
type Cache struct {
	client *Client
	handle handle

	generations *generations
	// An absent key is kept as nil.
	keys   keptResults[string, *KeyValue]
	ranges keptResults[Keys, []*KeyValue]

	// Readers hold it, so that the copy is not freed meanwhile.
	mu   sync.RWMutex
	copy *localCopy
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

// LazyCache opens a cache without waiting for the cluster, so that an application can start during an outage. The cache
// loads in the background, and keeps trying. It fails with ErrClosed if the client was closed.
func (c *Client) LazyCache(keys Keys) (*Cache, error) {
	return c.openCache(context.Background(), operationLazyCache, keys)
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
	cache := &Cache{client: c, handle: opened.handle, generations: copy.generations(), copy: copy}
	runtime.AddCleanup(cache, (*localCopy).free, copy)
	return cache, nil
}

// Get returns a key with its value, or nil if it does not exist.
func (c *Cache) Get(key string) (*KeyValue, error) {
	// Small enough to be inlined, so that the result can be on the caller's stack.
	return c.get(key, new(KeyValue))
}

func (c *Cache) get(key string, into *KeyValue) (*KeyValue, error) {
	found, isKept := c.keys.find(key, c.generations)
	if !isKept {
		var stamp stamp
		err := c.read(func(copy *localCopy) (err error) {
			found, stamp, err = copy.get(key)
			return err
		})
		if err != nil || !c.keys.admit(stamp) {
			return found, err
		}
		// The caller's string may be a part of a large one.
		c.keys.keep(strings.Clone(key), found, stamp)
	}
	if found == nil {
		return nil, nil
	}
	return found.copyInto(into), nil
}

// Range returns the keys in a range with their values, in byte order and all as of one revision. [AllKeys] means all that
// are cached.
func (c *Cache) Range(keys Keys) ([]*KeyValue, error) {
	found, isKept := c.ranges.find(keys, c.generations)
	if !isKept {
		var stamp stamp
		err := c.read(func(copy *localCopy) (err error) {
			found, stamp, err = copy.getRange(keys)
			return err
		})
		if err != nil || !c.ranges.admit(stamp) {
			return found, err
		}
		c.ranges.keep(Keys{strings.Clone(keys.start), strings.Clone(keys.end), keys.isOpen}, found, stamp)
	}
	return copyAll(found), nil
}

// Err returns the [*Error] that has stopped the updates, until the cache has recovered by itself, or ErrClosed. It returns
// nil during an outage.
func (c *Cache) Err() error { return c.read((*localCopy).err) }

// IsLoaded reports whether the cache has loaded. It stays true until Close, also during an outage, which
// [Client.Readiness] shows.
func (c *Cache) IsLoaded() bool { return inspect(c, (*localCopy).isLoaded, false) }

// WaitLoaded waits until a lazy cache has loaded, as long as the context allows. An error that needs an operator, such as a
// denied permission, is returned at once, and the cache keeps trying.
func (c *Cache) WaitLoaded(ctx context.Context) error { return c.WaitFor(ctx, 0) }

// Revision returns the revision that the cache has reached.
func (c *Cache) Revision() Revision { return inspect(c, (*localCopy).revision, 0) }

// State returns whether the cache receives changes at the moment.
func (c *Cache) State() CacheState { return inspect(c, (*localCopy).state, Ended) }

// WaitFor waits until the cache has all changes up to a revision.
func (c *Cache) WaitFor(ctx context.Context, revision Revision) error {
	// If the cache were garbage-collected meanwhile, its cleanup would end the wait.
	defer runtime.KeepAlive(c)
	return c.client.wait(ctx, operationReach, appending(func(b []byte) []byte {
		return appendReach(b, uint64(c.handle), uint64(revision))
	}), nothing{})
}

// Watch returns the current keys, and a watch of the cache's later changes. Events have previous values. It sends no
// request, but waits until the cache can be read, as long as the context allows.
//
// After a compaction, a restore or an error of the cache, or if its reader falls far behind, the watch delivers the
// difference to the new contents. It fails with ErrClosed once the cache or its client was closed.
func (c *Cache) Watch(ctx context.Context) ([]*KeyValue, *Watch, error) {
	var opened opened
	if err := c.client.wait(ctx, operationWatchCache, c.handle, &opened); err != nil {
		return nil, nil, err
	}
	watch := c.client.watching(&opened)
	watch.cache = c
	return opened.kvs, watch, nil
}

// Close stops the cache. Reads and waits then fail with ErrClosed. Close always returns nil.
func (c *Cache) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.copy != nil {
		c.copy.free()
		c.copy = nil
		c.keys.clear()
		c.ranges.clear()
	}
	return nil
}

func (c *Cache) read(read func(*localCopy) error) error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	defer runtime.KeepAlive(c)
	if c.copy == nil {
		return notSent(ErrClosed, "the cache was closed")
	}
	return read(c.copy)
}

// Returns a property of the cache, or ifClosed.
func inspect[T any](c *Cache, property func(*localCopy) T, ifClosed T) T {
	value := ifClosed
	_ = c.read(func(copy *localCopy) error {
		value = property(copy)
		return nil
	})
	return value
}
