package dengine

// See "Reading a cache" in docs/internals/clients.md.

import (
	"sync"
	"sync/atomic"
)

// Says whether to keep the result of a read of a cache, and for how long.
type stamp struct {
	slot uint32
	// The result is current while its slot has this generation. 0: it must not be kept.
	generation uint64
	// When this changes, all kept results are dropped.
	round uint64
}

// The decoded results of earlier reads. They never change, so callers get copies.
type keptResults[ID comparable, Result any] struct {
	round atomic.Uint64

	mu      sync.RWMutex
	results map[ID]keptResult[Result]
}

type keptResult[Result any] struct {
	result     Result
	slot       uint32
	generation uint64
}

// Returns a kept result if it is still current.
func (k *keptResults[ID, Result]) find(id ID, generations *generations) (Result, bool) {
	k.mu.RLock()
	kept, ok := k.results[id]
	k.mu.RUnlock()
	return kept.result, ok && generations.load(kept.slot) == kept.generation
}

// Enters the round of a stamp, and returns whether to keep its result.
func (k *keptResults[ID, Result]) admit(stamp stamp) bool {
	if k.round.Load() != stamp.round {
		k.round.Store(stamp.round)
		k.clear()
	}
	return stamp.generation != 0
}

func (k *keptResults[ID, Result]) keep(id ID, result Result, stamp stamp) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.results == nil {
		k.results = map[ID]keptResult[Result]{}
	}
	k.results[id] = keptResult[Result]{result, stamp.slot, stamp.generation}
}

func (k *keptResults[ID, Result]) clear() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.results = nil
}

// Copies a key and its value into a variable, and returns that.
func (kv *KeyValue) copyInto(into *KeyValue) *KeyValue {
	// In this form, the compiler does not zero the memory first.
	source := kv.Value
	value := make([]byte, len(source))
	copy(value, source)
	*into = *kv
	into.Value = value
	return into
}

// Each copy has allocations of its own, so that a caller who holds on to one does not retain all.
func copyAll(kvs []*KeyValue) []*KeyValue {
	copies := make([]*KeyValue, len(kvs))
	for i, kv := range kvs {
		copies[i] = kv.copyInto(new(KeyValue))
	}
	return copies
}
