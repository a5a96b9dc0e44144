package dengine_test

import (
	"context"
	"errors"
	"fmt"
	"runtime/pprof"
	"sync"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestClosingANamespaceLeavesItsClientOpen(t *testing.T) {
	client := open(t, dengine.Config{})
	view := client.Namespace("view/")
	lock := acquire(t, view)
	succeeds(t, view.Close())
	succeeds(t, client.Namespace("").Shutdown(t.Context()))
	put(t, view, "key", "value")
	succeeds(t, lock.Release(t.Context()))
}

// The work goes on after the close has begun, and makes a request.
func TestCloseWaitsForWorkAndReleasesItsLock(t *testing.T) {
	client := open(t, dengine.Config{})
	closed := make(chan error, 1)
	err := acquire(t, client).Do(t.Context(), func(ctx context.Context) error {
		go func() { closed <- client.Close() }()
		<-ctx.Done()
		put(t, client, "closing/cursor", "")
		return nil
	})
	if !errors.Is(err, dengine.ErrLeaseNotFound) {
		t.Errorf("the work was cancelled, and Do returned %v", err)
	}
	succeeds(t, <-closed)
	succeeds(t, errOf(open(t, dengine.Config{}).LockNow(t.Context(), "holds/"+t.Name())))
}

func TestWorkThatClosesItsClientSucceeds(t *testing.T) {
	client := open(t, dengine.Config{})
	succeeds(t, acquire(t, client).Do(t.Context(), func(context.Context) error { return client.Close() }))
}

// The read waits for a revision that is written only once the client is closing.
func TestCloseWaitsForARequest(t *testing.T) {
	client, writer := open(t, dengine.Config{}), open(t, dengine.Config{})
	next := put(t, writer, "closing/key", "old").Header.Revision + 1
	read := make(chan error, 1)
	go func() { read <- errOf(client.Get(t.Context(), "closing/key", dengine.WithMinRevision(next))) }()
	eventually(t, "the read has begun", func() bool { return client.Stats().Calls > 0 })
	go client.Close()
	eventually(t, "the client is closing", func() bool { return errors.Is(errOf(client.Get(t.Context(), "key")), dengine.ErrClosed) })
	put(t, writer, "closing/key", "new")
	succeeds(t, <-read)
}

func TestShutdownInAnOutageDoesNotTakeTheCallTimeout(t *testing.T) {
	cluster := denginetest.Start(t)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Hour})
	if _, err := client.Lock(t.Context(), "lock", dengine.WithHolderTTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	cluster.Kill(0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := client.Shutdown(ctx); err != nil || ctx.Err() != nil {
		t.Errorf("Shutdown returned %v, and its context has %v", err, ctx.Err())
	}
}

func TestShutdownWithoutADeadlineReturnsInsideWork(t *testing.T) {
	t.Parallel()
	client := denginetest.Start(t).Client(t)
	lock, err := client.Lock(t.Context(), "lock")
	if err != nil {
		t.Fatal(err)
	}
	err = lock.Do(t.Context(), func(context.Context) error { return client.Shutdown(context.Background()) })
	if !errors.Is(err, dengine.ErrClosed) {
		t.Errorf("Shutdown returned %v", err)
	}
}

// After Close, the end of a block waits inside the library. Go ends a process that has 10,000 threads.
func TestBlocksThatOutliveTheirClientDoNotTakeAThreadEach(t *testing.T) {
	const blocks = 600
	cluster := denginetest.Start(t)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints})
	var begun, ended sync.WaitGroup
	closed := make(chan struct{})
	for i := range blocks {
		begun.Add(1)
		ended.Add(1)
		go func() {
			defer ended.Done()
			lock, err := client.Lock(t.Context(), fmt.Sprint("lock-", i), dengine.WithHolderTTL(time.Hour))
			if err != nil {
				t.Error(err)
				begun.Done()
				return
			}
			failWith(t, dengine.ErrLeaseNotFound, lock.Do(t.Context(), func(context.Context) error {
				begun.Done()
				<-closed
				return nil
			}))
		}()
	}
	begun.Wait()
	cluster.Kill(0)
	abort(client)
	threads := pprof.Lookup("threadcreate")
	before := threads.Count()
	close(closed)
	ended.Wait()
	if created := threads.Count() - before; created > blocks/2 {
		t.Errorf("%d blocks have created %d threads", blocks, created)
	}
}
