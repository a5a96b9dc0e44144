package dengine_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// Opens a client whose call timeout is a minute unless the test sets one, since the machine may be busy.
func open(t *testing.T, config dengine.Config) *dengine.Client {
	t.Helper()
	config.CallTimeout = cmp.Or(config.CallTimeout, time.Minute)
	client, err := dengine.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { abort(client) })
	return client
}

// A client of a node that accepts connections and never answers.
func openSilent(t *testing.T, config dengine.Config) *dengine.Client {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	config.Endpoints = []string{listener.Addr().String()}
	return open(t, config)
}

// Closes a client without time for its requests.
func abort(client *dengine.Client) {
	over, cancel := context.WithCancel(context.Background())
	cancel()
	_ = client.Shutdown(over)
}

// Makes a call that lasts until its timeout, with a client that has made none yet. The channel gets its error.
func beginLongCall(t *testing.T, client *dengine.Client) <-chan error {
	t.Helper()
	ended := make(chan error, 1)
	go func() {
		// A revision that is never reached.
		_, err := client.Get(t.Context(), "key", dengine.WithMinRevision(1<<40))
		ended <- err
	}()
	eventually(t, "the call is in flight", func() bool { return client.Stats().InFlight > 0 })
	return ended
}

// Begins a shutdown that waits for the calls in flight. The channel gets its error.
func beginShutdown(t *testing.T, client *dengine.Client) <-chan error {
	t.Helper()
	ended := make(chan error, 1)
	go func() { ended <- client.Shutdown(context.Background()) }()
	eventually(t, "no further call is taken", func() bool {
		_, err := client.Get(t.Context(), "key")
		return errors.Is(err, dengine.ErrClosed)
	})
	return ended
}

func TestVersionIsThatOfTheLibrary(t *testing.T) {
	if version := dengine.Version(); strings.Count(version, ".") != 2 {
		t.Errorf("the version is %q", version)
	}
}

// Zero is refused like any other time that is too short. It does not mean that a key never expires, or a lock's
// default.
func TestATimeToLiveOfZeroIsRefused(t *testing.T) {
	client := open(t, dengine.Config{})
	if _, err := client.Put(t.Context(), "ttl/key", nil, dengine.WithTTL(0)); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("a key: %v", err)
	}
	if _, err := client.LockNow(t.Context(), "ttl/lock", dengine.WithHolderTTL(0)); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("a lock: %v", err)
	}
}

func TestAnErrorSaysWhatBecameOfTheCall(t *testing.T) {
	client := open(t, dengine.Config{})
	_, err := client.Put(t.Context(), "", []byte("no key"))
	var failed *dengine.Error
	if !errors.As(err, &failed) || failed.Outcome != dengine.NotApplied || !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("%#v", err)
	}
	for _, wrong := range []string{"no port", ""} {
		if _, err := dengine.New(dengine.Config{Endpoints: []string{wrong}}); !errors.Is(err, dengine.ErrInvalidArgument) {
			t.Errorf("%q: %#v", wrong, err)
		}
	}
}

// Calls that are made at the same time are submitted to the library together.
func TestACallThatCannotBeReadFailsAlone(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	var calls sync.WaitGroup
	for i := range 1000 {
		calls.Add(1)
		go func() {
			defer calls.Done()
			if i%10 != 0 {
				if _, err := client.Put(t.Context(), fmt.Sprintf("beside/%d", i), nil); err != nil {
					t.Error(err)
				}
			} else if _, err := client.Status(t.Context(), "\xff"); !errors.Is(err, dengine.ErrInvalidArgument) {
				t.Errorf("an address that is no text: %v", err)
			}
		}()
	}
	calls.Wait()
}

func TestARequestIsRefusedHoweverLongItIs(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	for _, size := range []int{2 << 20, 1 << 28} {
		_, err := client.Put(t.Context(), "long", make([]byte, size))
		var failed *dengine.Error
		if !errors.As(err, &failed) || failed.Code != dengine.ErrResourceExhausted || failed.Outcome != dengine.NotApplied {
			t.Errorf("%d bytes: %v", size, err)
		}
		if _, err := client.Put(t.Context(), "short", nil); err != nil {
			t.Errorf("after %d bytes: %v", size, err)
		}
	}
}

func TestAContextEndsACall(t *testing.T) {
	client := openSilent(t, dengine.Config{CallTimeout: time.Hour})

	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	_, err := client.Get(ctx, "key")
	if !errors.Is(err, context.Canceled) || !errors.Is(err, dengine.ErrCancelled) {
		t.Errorf("cancelled: %v", err)
	}
	if _, err := client.Get(ctx, "key"); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled before: %v", err)
	}

	ctx, cancel = context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err = client.Get(ctx, "key")
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("too late: %v", err)
	}
}

func TestACallWithoutADeadlineEnds(t *testing.T) {
	client := openSilent(t, dengine.Config{CallTimeout: 50 * time.Millisecond})
	var failed *dengine.Error
	if _, err := client.Put(context.Background(), "key", nil); !errors.As(err, &failed) || failed.Outcome != dengine.NotApplied {
		t.Errorf("%v", err)
	}
}

// This also holds where the library makes several calls, as for a lock.
func TestATimeoutBelowZeroIsTheDefault(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: -1, ConnectTimeout: -1})
	lock, err := client.Lock(t.Context(), "timeout/lock")
	if err != nil {
		t.Fatal(err)
	}
	if err := lock.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// An unreadable variable shows whether the client has looked for it.
func TestAVariableIsReadOnlyForWhatTheProgramDoesNotSet(t *testing.T) {
	t.Setenv("D_ENGINE_ONLY_ENDPOINTS", "perhaps")
	if _, err := dengine.New(dengine.Config{}); !errors.Is(err, dengine.ErrInvalidArgument) {
		t.Errorf("%v", err)
	}
	client := open(t, dengine.Config{OnlyEndpoints: true})
	put(t, client, "only", "one")
}

func TestThousandsOfCancellations(t *testing.T) {
	client := openSilent(t, dengine.Config{CallTimeout: time.Hour})
	for range 5 {
		ctx, cancel := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		for i := range 1000 {
			calls.Add(1)
			go func() {
				defer calls.Done()
				if i == 500 {
					cancel()
				}
				if _, err := client.Get(ctx, "key"); !errors.Is(err, context.Canceled) {
					t.Errorf("%v", err)
				}
			}()
		}
		calls.Wait()
		cancel()
	}
}

func TestShutdownWithoutTimeEndsCallsInFlight(t *testing.T) {
	for range 20 {
		client := openSilent(t, dengine.Config{CallTimeout: time.Hour})
		var calls sync.WaitGroup
		for range 100 {
			calls.Add(1)
			go func() {
				defer calls.Done()
				if _, err := client.Get(t.Context(), "key"); !errors.Is(err, dengine.ErrClosed) {
					t.Errorf("%v", err)
				}
			}()
		}
		runtime.Gosched()
		abort(client)
		calls.Wait()
	}
}

// By a deferred Close, or by another Shutdown with less time.
func TestAShutdownCanBeHurried(t *testing.T) {
	over, cancel := context.WithCancel(t.Context())
	cancel()
	for what, hurry := range map[string]func(*dengine.Client) error{
		"Close": (*dengine.Client).Close,
		"Shutdown": func(client *dengine.Client) error {
			if err := client.Shutdown(over); !errors.Is(err, context.Canceled) {
				return fmt.Errorf("it returned %v", err)
			}
			return nil
		},
	} {
		client := open(t, dengine.Config{CallTimeout: time.Hour})
		call := beginLongCall(t, client)
		shutdown := beginShutdown(t, client)
		if err := hurry(client); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		if err := <-call; !errors.Is(err, dengine.ErrClosed) {
			t.Errorf("%s: the call ended with %v", what, err)
		}
		if err := <-shutdown; !errors.Is(err, dengine.ErrClosed) {
			t.Errorf("%s: the first one returned %v", what, err)
		}
	}
}

func TestManyGoroutinesShareAClient(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	var callers sync.WaitGroup
	for caller := range 200 {
		callers.Add(1)
		go func() {
			defer callers.Done()
			key := fmt.Sprintf("shared/%d", caller)
			for i := range 20 {
				value := fmt.Sprintf("%d/%d", caller, i)
				if _, err := client.Put(t.Context(), key, []byte(value)); err != nil {
					t.Error(err)
					return
				}
				got, err := client.Get(t.Context(), key, dengine.WithConsistency(dengine.Linearizable))
				if err != nil || string(got.KV.Value) != value {
					t.Errorf("%v, %v instead of %s", got, err, value)
					return
				}
			}
		}()
	}
	callers.Wait()
}

func TestConnectFailsEarlyWhileALockWaitsForTheCluster(t *testing.T) {
	cluster := denginetest.Start(t)
	cluster.Kill(0)
	config := dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Second}
	waiter, locked := open(t, config), make(chan error, 1)
	go func() { locked <- errOf(waiter.Lock(t.Context(), "lock", longTTL)) }()
	// Together, these outlast the waiter's call timeout.
	for range 2 {
		if client, err := dengine.Connect(t.Context(), config); client != nil || err == nil {
			t.Fatalf("Connect returned %v, %v", client, err)
		}
	}
	cluster.Restart(t, 0)
	succeeds(t, <-locked)
	config.CallTimeout = time.Minute
	client, err := dengine.Connect(t.Context(), config)
	succeeds(t, err)
	client.Close()
}
