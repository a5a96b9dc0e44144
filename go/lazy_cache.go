package dengine

import "context"

// LazyCache is a [Cache] that may not have loaded yet. All its reads can fail, so that none reports a key as absent
// merely because the cache does not know it. It is safe for concurrent use.
type LazyCache struct{ cache *Cache }

// LazyCache opens a cache without waiting for the cluster, so that an application can start during an outage. The cache
// loads in the background, and keeps trying. It fails with ErrClosed if the client was closed.
func (c *Client) LazyCache(keys Keys) (*LazyCache, error) {
	cache, err := c.openCache(context.Background(), operationLazyCache, keys)
	if err != nil {
		return nil, err
	}
	return &LazyCache{cache}, nil
}

// IsLoaded reports whether the cache has loaded. It stays true until Close, also during an outage.
func (l *LazyCache) IsLoaded() (isLoaded bool) {
	l.cache.read(func(copy *localCopy) { isLoaded = copy.isLoaded() })
	return isLoaded
}

// WaitLoaded waits until the cache has loaded, as long as the context allows, and returns it. Closing either closes
// both. An error that needs an operator, such as a denied permission, is returned at once, and the cache keeps trying.
func (l *LazyCache) WaitLoaded(ctx context.Context) (*Cache, error) {
	if err := l.cache.WaitFor(ctx, 0); err != nil {
		return nil, err
	}
	return l.cache, nil
}

// TryGet is like [Cache.TryGet], but fails with ErrUnavailable until the cache has loaded.
func (l *LazyCache) TryGet(key string) (*KeyValue, error) { return l.cache.TryGet(key) }

// TryRange is like [Cache.TryRange], but fails with ErrUnavailable until the cache has loaded.
func (l *LazyCache) TryRange(keys Keys) ([]*KeyValue, error) { return l.cache.TryRange(keys) }

// Close stops the cache. Reads and waits then fail with ErrClosed. The error is always nil.
func (l *LazyCache) Close() error { return l.cache.Close() }
