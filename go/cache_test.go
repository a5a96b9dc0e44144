package dengine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func cached(t *testing.T, cache *dengine.Cache, key string) *dengine.KeyValue {
	t.Helper()
	kv, err := cache.Get(key)
	succeeds(t, err)
	return kv
}

func cachedRange(t *testing.T, cache *dengine.Cache, keys dengine.Keys) []*dengine.KeyValue {
	t.Helper()
	kvs, err := cache.Range(keys)
	succeeds(t, err)
	return kvs
}

func TestACacheFailsOutsideItsRangeAndAfterItsClientWasClosed(t *testing.T) {
	client := open(t, dengine.Config{})
	put(t, client, "bounded/a", "1")
	cache, err := client.Cache(t.Context(), dengine.Prefix("bounded/"))
	succeeds(t, err)
	_, getErr := cache.Get("a")
	_, rangeErr := cache.Range(dengine.Prefix("b"))
	failWith(t, dengine.ErrInvalidArgument, getErr, rangeErr)
	succeeds(t, cache.Err())

	client.Close()
	_, getErr = cache.Get("bounded/a")
	_, rangeErr = cache.Range(dengine.AllKeys())
	failWith(t, dengine.ErrClosed, getErr, rangeErr, cache.Err())
}

func TestACacheFollowsTheStore(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	put(t, client, "cached/a", "1")
	put(t, client, "cached/b", "")
	cache, err := client.Cache(t.Context(), dengine.Prefix("cached/"))
	if err != nil {
		t.Fatal(err)
	}
	if kv := cached(t, cache, "cached/a"); kv == nil || string(kv.Value) != "1" || kv.Version != 1 {
		t.Errorf("%+v", kv)
	}
	if kv := cached(t, cache, "cached/b"); kv == nil || kv.Value == nil {
		t.Errorf("an empty value: %+v", kv)
	}
	if _, err := client.Delete(t.Context(), "cached/b"); err != nil {
		t.Fatal(err)
	}
	last := put(t, client, "cached/c", "3").Header.Revision
	if err := cache.WaitFor(t.Context(), last); err != nil {
		t.Fatal(err)
	}
	if cache.Revision() < last || cache.State() != dengine.Fresh || cached(t, cache, "cached/b") != nil {
		t.Errorf("revision %d, %v, %+v", cache.Revision(), cache.State(), cached(t, cache, "cached/b"))
	}
	if kvs := cachedRange(t, cache, dengine.Keys{}); len(kvs) != 2 || kvs[0].Key != "cached/a" || kvs[1].Key != "cached/c" {
		t.Errorf("%+v", kvs)
	}
	if kvs := cachedRange(t, cache, dengine.Between("cached/b", "cached/c")); len(kvs) != 0 {
		t.Errorf("%+v", kvs)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := cache.WaitFor(ctx, last+1000); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a revision that is yet to come: %v", err)
	}
}

func TestALargeCacheMayTakeLongerThanACall(t *testing.T) {
	patient := open(t, dengine.Config{CallTimeout: time.Minute})
	for i := range 32 {
		put(t, patient, fmt.Sprintf("large/%d", i), strings.Repeat("x", 1_000_000))
	}
	fill := func(client *dengine.Client) error {
		cache, err := client.Cache(t.Context(), dengine.Prefix("large/"))
		if err != nil {
			return err
		}
		return cache.Close()
	}
	// Each round measures again, because the load of the machine changes.
	eventually(t, "it is filled", func() bool {
		fastest := time.Minute
		for range 3 {
			begun := time.Now()
			if err := fill(patient); err != nil {
				t.Fatal(err)
			}
			fastest = min(fastest, time.Since(begun))
		}
		// Enough for any one of the 32 pages, unless the machine stalls.
		hasty := open(t, dengine.Config{CallTimeout: max(fastest/2, time.Millisecond)})
		defer hasty.Close()
		return fill(hasty) == nil
	})
	if _, err := patient.DeleteRange(t.Context(), dengine.Prefix("large/")); err != nil {
		t.Fatal(err)
	}
}

func TestACacheMayBeReadWhileItIsClosed(t *testing.T) {
	client := open(t, dengine.Config{})
	put(t, client, "closing/a", "1")
	cache, err := client.Cache(t.Context(), dengine.Prefix("closing/"))
	if err != nil {
		t.Fatal(err)
	}
	var readers sync.WaitGroup
	for range 4 {
		readers.Add(1)
		go func() {
			defer readers.Done()
			for {
				if kv, err := cache.Get("closing/a"); errors.Is(err, dengine.ErrClosed) {
					return
				} else if kv == nil {
					t.Errorf("the key is missing: %v", err)
					return
				}
			}
		}()
	}
	cache.Close()
	cache.Close()
	readers.Wait()
	if cache.State() != dengine.Ended {
		t.Errorf("%v", cache.State())
	}
}

func TestALazyCacheFailsItsReadsUntilItHasLoaded(t *testing.T) {
	cache, err := openSilent(t, dengine.Config{}).LazyCache(dengine.AllKeys())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cache.Get("key"); !errors.Is(err, dengine.ErrUnavailable) || cache.IsLoaded() {
		t.Errorf("Get returned %v, or the cache has loaded", err)
	}
	go cache.Close()
	if err := cache.WaitLoaded(t.Context()); !errors.Is(err, dengine.ErrClosed) {
		t.Errorf("WaitLoaded returned %v", err)
	}
}

// The log of a client, which is written while the test reads it.
type said struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (s *said) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(text)
}

func (s *said) has(text string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Contains(s.text.String(), text)
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); <-time.After(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within a minute: %s", what)
		}
	}
}

func TestACacheOutlivesTheClusterAndCatchesUp(t *testing.T) {
	cluster := denginetest.Start(t)
	log := new(said)
	logger := slog.New(slog.NewTextHandler(log, nil))
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute, Logger: logger})
	put(t, client, "a", "1")
	eventually(t, "the log names the leader", func() bool { return log.has("new leader") })
	cache, err := client.Cache(t.Context(), dengine.AllKeys())
	if err != nil {
		t.Fatal(err)
	}
	cluster.Kill(0)
	eventually(t, "the cache is stale", func() bool { return cache.State() == dengine.Stale })
	if kv := cached(t, cache, "a"); kv == nil || string(kv.Value) != "1" {
		t.Errorf("while the cluster is down: %+v", kv)
	}
	cluster.Restart(t, 0)
	if err := cache.WaitFor(t.Context(), put(t, client, "a", "2").Header.Revision); err != nil {
		t.Fatal(err)
	}
	if kv := cached(t, cache, "a"); string(kv.Value) != "2" {
		t.Errorf("%+v", kv)
	}
	// A cache that resumes may apply the changes that it has missed before it updates its state.
	eventually(t, "the cache is fresh", func() bool { return cache.State() == dengine.Fresh })
	eventually(t, "the log tells of the watch", func() bool { return log.has("a watch resumed") })
	if stats := client.Stats(); stats.Calls < 3 || stats.WatchResumes == 0 {
		t.Errorf("%+v", stats)
	}
}

// On a busy machine, a node reports now and then that it has no leader.
func membersWithLeader(t *testing.T, client *dengine.Client) (members *dengine.Members) {
	t.Helper()
	eventually(t, "there is a leader", func() bool {
		var err error
		if members, err = client.Members(t.Context()); err != nil {
			t.Fatal(err)
		}
		return members.Leader != nil
	})
	return members
}

func TestTheClusterAndItsNodes(t *testing.T) {
	client := open(t, dengine.Config{})
	members := membersWithLeader(t, client)
	if len(members.Members) != 1 || members.Leader.ID != 1 {
		t.Fatalf("%+v", members)
	}
	eventually(t, "the node reports that it leads", func() bool {
		status, err := client.Status(t.Context(), members.Leader.ClientAddress)
		if err != nil || status.Version == "" {
			t.Fatalf("%+v, %v", status, err)
		}
		return status.Role == dengine.RoleLeader && status.Ready && status.LeaderID == 1
	})
	if _, err := client.Status(t.Context(), "no address"); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("%v", err)
	}
}

func TestANamespaceSeesItsKeysOnly(t *testing.T) {
	client := open(t, dengine.Config{})
	tenant := client.Namespace("tenants/").Namespace("7/")
	put(t, tenant, "a", "1")
	if got, err := client.Get(t.Context(), "tenants/7/a"); err != nil || got.KV == nil {
		t.Errorf("%+v, %v", got, err)
	}
	put(t, client, "tenants/8/a", "2")
	for kv, err := range tenant.All(t.Context(), dengine.AllKeys()) {
		if err != nil || kv.Key != "a" || string(kv.Value) != "1" {
			t.Errorf("%+v, %v", kv, err)
		}
	}
	cache, err := tenant.Cache(t.Context(), dengine.AllKeys())
	if err != nil || len(cachedRange(t, cache, dengine.AllKeys())) != 1 || cached(t, cache, "a") == nil {
		t.Errorf("%v", err)
	}
}

// Shutdown does not wait for calls that wait for events or for others.
func TestShutdownDoesNotWaitForWhatLasts(t *testing.T) {
	client := open(t, dengine.Config{Logger: slog.New(slog.DiscardHandler)})
	lock, err := client.Lock(t.Context(), "shutdown")
	if err != nil {
		t.Fatal(err)
	}
	watch, err := client.Watch(t.Context(), dengine.Prefix("nothing/"))
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error)
	go func() {
		_, err := watch.Next(context.Background())
		ended <- err
	}()
	if err := client.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
	<-lock.Lost()
	if err := <-ended; !errors.Is(err, dengine.ErrClosed) {
		t.Errorf("%v", err)
	}
}

// No node answers, so the call is still in flight when the context ends.
func TestShutdownWaitsForWhatReadsManyKeys(t *testing.T) {
	over, cancel := context.WithCancel(t.Context())
	cancel()
	for what, read := range map[string]func(*dengine.Client) error{
		"a cache": func(client *dengine.Client) error {
			_, err := client.Cache(t.Context(), dengine.AllKeys())
			return err
		},
		"a snapshot": func(client *dengine.Client) error {
			_, _, err := client.WatchFromSnapshot(t.Context(), dengine.AllKeys())
			return err
		},
	} {
		client := openSilent(t, dengine.Config{CallTimeout: time.Hour})
		ended := make(chan error, 1)
		go func() { ended <- read(client) }()
		eventually(t, what+" is being read", func() bool { return client.Stats().InFlight > 0 })
		if err := client.Shutdown(over); !errors.Is(err, context.Canceled) {
			t.Errorf("%s was cut off, and Shutdown returned %v", what, err)
		}
		if err := <-ended; !errors.Is(err, dengine.ErrClosed) {
			t.Errorf("%s ended with %v", what, err)
		}
	}
}

// Reads some keys and the whole range often enough for the cache to keep the results.
func warm(t *testing.T, cache *dengine.Cache, keys ...string) {
	t.Helper()
	for range 3 {
		cachedRange(t, cache, dengine.AllKeys())
		for _, key := range keys {
			cached(t, cache, key)
		}
	}
}
