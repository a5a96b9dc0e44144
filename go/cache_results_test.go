package dengine_test

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	dengine "d-engine.example/d-engine.git/go"
)

func openCache(t *testing.T, client *dengine.Client, prefix string) *dengine.Cache {
	t.Helper()
	cache, err := client.Cache(t.Context(), dengine.Prefix(prefix))
	succeeds(t, err)
	t.Cleanup(func() { cache.Close() })
	return cache
}

// Includes the few calls of other goroutines.
func nativeCalls(work func()) int64 {
	before := runtime.NumCgoCall()
	work()
	return runtime.NumCgoCall() - before
}

func TestReadsOfAnUnchangedCacheMakeNoNativeCall(t *testing.T) {
	client := open(t, dengine.Config{})
	put(t, client, "unchanged/a", "1")
	cache := openCache(t, client, "unchanged/")
	calls := nativeCalls(func() {
		for range 1000 {
			warm(t, cache, "unchanged/a", "unchanged/absent")
		}
	})
	if calls > 500 {
		t.Errorf("%d native calls for 9000 reads", calls)
	}
}

func TestAChangeOfOneKeyLeavesMostOthersDecoded(t *testing.T) {
	client := open(t, dengine.Config{})
	cache := openCache(t, client, "sparse/")
	keys := make([]string, 3000)
	for i := range keys {
		keys[i] = fmt.Sprintf("sparse/%d", i)
	}
	warm(t, cache, keys...)
	succeeds(t, cache.WaitFor(t.Context(), put(t, client, keys[0], "1").Header.Revision))
	if calls := nativeCalls(func() { warm(t, cache, keys...) }); calls > 500 {
		t.Errorf("%d native calls for %d keys", calls, len(keys))
	}
}

func TestAReadAfterWaitForOrANotificationShowsTheChange(t *testing.T) {
	client := open(t, dengine.Config{})
	cache := openCache(t, client, "fresh/")
	_, watch, err := cache.Watch(t.Context())
	succeeds(t, err)
	for i := range 60 {
		warm(t, cache, "fresh/a")
		var revision dengine.Revision
		want := strconv.Itoa(i)
		if i%3 == 2 {
			deleted, err := client.Delete(t.Context(), "fresh/a")
			succeeds(t, err)
			revision, want = deleted.Header.Revision, ""
		} else {
			revision = put(t, client, "fresh/a", want).Header.Revision
		}
		check := func() {
			t.Helper()
			for _, kvs := range [][]*dengine.KeyValue{{cached(t, cache, "fresh/a")}, cachedRange(t, cache, dengine.AllKeys())} {
				got := ""
				if len(kvs) > 0 && kvs[0] != nil {
					got = string(kvs[0].Value)
				}
				if got != want {
					t.Fatalf("read %q, want %q", got, want)
				}
			}
		}
		if i%2 == 0 {
			succeeds(t, cache.WaitFor(t.Context(), revision))
			check()
		}
		_, err := watch.Next(t.Context())
		succeeds(t, err)
		check()
	}
}

func TestConcurrentReadsOfACacheSeeWholeRevisionsAndNeverGoBack(t *testing.T) {
	client := open(t, dengine.Config{})
	write := func() dengine.Revision {
		written, err := client.Txn(t.Context()).Then(dengine.OpPut("whole/a", nil), dengine.OpPut("whole/b", nil)).Commit()
		succeeds(t, err)
		return written.Header.Revision
	}
	write()
	cache := openCache(t, client, "whole/")
	var reached atomic.Uint64
	read := func() error {
		before := dengine.Revision(reached.Load())
		a, errA := cache.Get("whole/a")
		b, errB := cache.Get("whole/b")
		both, err := cache.Range(dengine.AllKeys())
		if errA != nil || errB != nil || err != nil {
			return fmt.Errorf("reads failed: %v, %v, %v", errA, errB, err)
		}
		if a.ModRevision < before || b.ModRevision < a.ModRevision || both[0].ModRevision < b.ModRevision ||
			both[1].ModRevision != both[0].ModRevision {
			return fmt.Errorf("after revision %d: %+v, %+v, then %+v and %+v", before, a, b, both[0], both[1])
		}
		// The race detector reports this if results are shared.
		a.Version, both[0].Version = 0, 0
		return nil
	}
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 3 {
		readers.Add(1)
		go func() {
			defer readers.Done()
			for ; ctx.Err() == nil; runtime.Gosched() {
				if err := read(); err != nil {
					t.Error(err)
					return
				}
			}
		}()
	}
	for range 100 {
		revision := write()
		succeeds(t, cache.WaitFor(t.Context(), revision))
		reached.Store(uint64(revision))
	}
}

func TestChangingAResultOfACacheSpoilsNoOther(t *testing.T) {
	client := open(t, dengine.Config{})
	put(t, client, "owned/a", "value")
	cache := openCache(t, client, "owned/")
	for i := range 5 {
		kvs := cachedRange(t, cache, dengine.AllKeys())
		for _, kv := range []*dengine.KeyValue{cached(t, cache, "owned/a"), kvs[0]} {
			if kv == nil || kv.Key != "owned/a" || string(kv.Value) != "value" {
				t.Fatalf("read %d returned %+v", i, kv)
			}
			kv.Key, kv.Value[0] = "spoilt", 'X'
		}
		kvs[0] = nil
	}
}

func TestReadsFailAsSoonAsACacheOrItsClientIsClosed(t *testing.T) {
	for name, end := range map[string]func(*dengine.Client, *dengine.Cache){
		"cache":  func(_ *dengine.Client, cache *dengine.Cache) { cache.Close() },
		"client": func(client *dengine.Client, _ *dengine.Cache) { client.Close() },
		"abort":  func(client *dengine.Client, _ *dengine.Cache) { abort(client) },
	} {
		t.Run(name, func(t *testing.T) {
			client := open(t, dengine.Config{})
			put(t, client, "ended/a", "1")
			cache := openCache(t, client, "ended/")
			warm(t, cache, "ended/a", "ended/absent")
			end(client, cache)
			for range 3 {
				_, getErr := cache.Get("ended/a")
				_, absentErr := cache.Get("ended/absent")
				_, rangeErr := cache.Range(dengine.AllKeys())
				failWith(t, dengine.ErrClosed, getErr, absentErr, rangeErr)
				runtime.GC()
			}
		})
	}
}

func TestReadsOfArbitraryKeysDoNotGrowACache(t *testing.T) {
	cache := openCache(t, open(t, dengine.Config{}), "arbitrary/")
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before, prefix := heap(), "arbitrary/"+strings.Repeat("k", 2000)
	for i := range 10_000 {
		cached(t, cache, prefix+strconv.Itoa(i))
		cachedRange(t, cache, dengine.From(prefix+strconv.Itoa(i)))
	}
	if grown := heap() - before; grown > 8<<20 {
		t.Errorf("the heap has grown by %d bytes", grown)
	}
}

func TestAGetFromACacheAllocatesOnlyTheValue(t *testing.T) {
	client := open(t, dengine.Config{})
	value := bytes.Repeat([]byte("v"), 256)
	put(t, client, "allocated/a", string(value))
	cache := openCache(t, client, "allocated/")
	warm(t, cache, "allocated/a")
	allocations := testing.AllocsPerRun(1000, func() {
		if kv, err := cache.Get("allocated/a"); err != nil || !bytes.Equal(kv.Value, value) {
			t.Fatal("a wrong result", err)
		}
	})
	if allocations > 1 {
		t.Errorf("%v allocations", allocations)
	}
}
