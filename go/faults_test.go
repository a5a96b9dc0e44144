package dengine_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// A thousand callers write again and again, each its own key, while the leader is killed. The version of a key counts
// its writes, so it shows whether a write was applied twice, or applied although it was reported as not applied.
func TestALeaderIsKilledUnderAThousandWrites(t *testing.T) {
	cluster := denginetest.StartNodes(t, 3)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute})
	members := membersWithLeader(t, client)

	const callers = 1000
	var written, unknown [callers]uint64
	var calls sync.WaitGroup
	var begun, refused atomic.Int64
	killed := make(chan struct{})
	for caller := range callers {
		calls.Add(1)
		go func() {
			defer calls.Done()
			key := fmt.Sprintf("killed/%d", caller)
			// At least one write begins after the leader was killed.
			for last := false; !last; begun.Add(1) {
				select {
				case <-killed:
					last = true
				default:
				}
				// Some calls have enough time to wait for the next leader.
				patience := time.Minute
				if caller%4 == 0 {
					patience = 100 * time.Millisecond
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				_, err := client.Put(ctx, key, nil)
				cancel()
				var failed *dengine.Error
				switch {
				case err == nil:
					written[caller]++
				case !errors.As(err, &failed):
					t.Errorf("%s: %v", key, err)
				case failed.Outcome == dengine.Applied:
					written[caller]++
				case failed.Outcome == dengine.Unknown:
					unknown[caller]++
				default:
					refused.Add(1)
				}
			}
		}()
	}
	eventually(t, "the callers write", func() bool { return begun.Load() >= 2*callers })
	cluster.Kill(int(members.Leader.ID) - 1)
	close(killed)
	calls.Wait()

	sum, doubtful := uint64(0), uint64(0)
	for caller := range callers {
		sum, doubtful = sum+written[caller], doubtful+unknown[caller]
		got, err := client.Get(t.Context(), fmt.Sprintf("killed/%d", caller), dengine.WithConsistency(dengine.Linearizable))
		if err != nil {
			t.Fatal(err)
		}
		version := uint64(0)
		if got.KV != nil {
			version = got.KV.Version
		}
		if version < written[caller] || version > written[caller]+unknown[caller] {
			t.Errorf("%d writes of %d, and %d of which nobody knows, made version %d", written[caller], caller, unknown[caller], version)
		}
	}
	t.Logf("%d written, %d not, %d of which nobody knows", sum, refused.Load(), doubtful)
}

// The resources that a process uses.
type holdings struct{ goroutines, files, megabytes int }

func held(t *testing.T) holdings {
	t.Helper()
	debug.FreeOSMemory()
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Skip("only Linux tells")
	}
	memory, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Fatal(err)
	}
	pages, err := strconv.Atoi(strings.Fields(string(memory))[1])
	if err != nil {
		t.Fatal(err)
	}
	return holdings{runtime.NumGoroutine(), len(files), pages * os.Getpagesize() >> 20}
}

// DENGINE_OPERATIONS=1000000 makes the test longer.
func TestNothingIsLost(t *testing.T) {
	operations, _ := strconv.Atoi(os.Getenv("DENGINE_OPERATIONS"))
	operations = max(operations, 20_000)
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	work := func(operations int) {
		var callers sync.WaitGroup
		for caller := range 100 {
			callers.Add(1)
			go func() {
				defer callers.Done()
				for i := range operations / 100 {
					if err := useAll(t.Context(), client, caller, i); err != nil {
						t.Error(err)
						return
					}
				}
			}()
		}
		callers.Wait()
	}
	work(10_000)
	before := held(t)
	work(operations)
	eventually(t, "goroutines and files are as many as before", func() bool {
		now := held(t)
		return now.goroutines <= before.goroutines && now.files <= before.files
	})
	after := held(t)
	t.Logf("%d operations: %+v, then %+v", operations, before, after)
	if after.megabytes > before.megabytes+32 {
		t.Errorf("%d MiB more than before", after.megabytes-before.megabytes)
	}
}

// Mostly puts and gets, some of them cancelled, and now and then a watch, a lock or a cache.
func useAll(ctx context.Context, client *dengine.Client, caller, i int) error {
	key := fmt.Sprintf("lost/%d", caller)
	switch {
	case i%100 == 50:
		watch, err := client.Watch(ctx, dengine.Prefix(key))
		if err != nil {
			return err
		}
		return watch.Close()
	case i%100 == 51:
		lock, err := client.Lock(ctx, key, dengine.WithHolderTTL(time.Minute))
		if err != nil {
			return err
		}
		return lock.Release(ctx)
	case i%100 == 52:
		cache, err := client.Cache(ctx, dengine.Prefix(key))
		if err != nil {
			return err
		}
		_, err = cache.Get(key)
		return errors.Join(err, cache.Close())
	case i%10 == 5:
		ctx, cancel := context.WithCancel(ctx)
		go cancel()
		if _, err := client.Get(ctx, key); err != nil && !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	case i%2 == 0:
		_, err := client.Put(ctx, key, make([]byte, 100))
		return err
	}
	_, err := client.Get(ctx, key)
	return err
}
