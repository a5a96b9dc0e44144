package main

import (
	"bytes"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// The last entry that was read from a cache. Storing it keeps the compiler from removing the read or its allocations.
//
//lint:ignore U1000 It is only written.
var lastRead any

func use[T any](entry *T) {
	if entry == nil {
		panic("the cache lacks a key")
	}
	lastRead = entry
}

// The cache that a user of etcd writes: a map under a lock.
type mapCache struct {
	mutex   sync.RWMutex
	entries map[string]*entry
}

type entry struct {
	key                                         string
	value                                       []byte
	createRevision, modRevision, version, lease int64
}

func newMapCache(kvs []*mvccpb.KeyValue) *mapCache {
	c := &mapCache{entries: make(map[string]*entry, len(kvs))}
	for _, kv := range kvs {
		key := string(kv.Key)
		c.entries[key] = &entry{key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease}
	}
	return c
}

func (c *mapCache) get(key string) *entry {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	return c.entries[key]
}

func (c *mapCache) all(yield func(*entry) bool) {
	c.mutex.RLock()
	defer c.mutex.RUnlock()
	for _, e := range c.entries {
		if !yield(e) {
			return
		}
	}
}

// Returns an entry that the caller may change.
func (e entry) clone() *entry {
	e.value = bytes.Clone(e.value)
	return &e
}

// Returns the step of a feature that reads the cache.
func (c *mapCache) reads(r request) func() {
	keys := r.keys()
	return map[string]func(){
		"cacheget": func() {
			for _, key := range keys {
				use(c.get(key))
			}
		},
		"copyget": func() {
			for _, key := range keys {
				use(c.get(key).clone())
			}
		},
		"cachescan": func() {
			for e := range c.all {
				use(e)
			}
		},
		"copyscan": func() {
			for e := range c.all {
				use(e.clone())
			}
		},
	}[r.Feature]
}
