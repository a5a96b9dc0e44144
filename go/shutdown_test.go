package dengine_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestShutdownWaitsForAllPagesOfALoad(t *testing.T) {
	cluster := denginetest.Start(t)
	writer := cluster.Client(t)
	for key := range 20 {
		if _, err := writer.Put(t.Context(), fmt.Sprint(key), make([]byte, 500_000)); err != nil {
			t.Fatal(err)
		}
	}
	cluster.Kill(0)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints})
	loaded := make(chan error, 1)
	go func() {
		_, _, err := client.WatchFromSnapshot(t.Context(), dengine.AllKeys())
		loaded <- err
	}()
	eventually(t, "the load has begun", func() bool { return client.Stats().InFlight > 0 })
	shutdown := make(chan error, 1)
	go func() { shutdown <- client.Shutdown(t.Context()) }()
	cluster.Restart(t, 0)
	if load, shutdown := <-loaded, <-shutdown; load != nil || shutdown != nil {
		t.Errorf("the load returned %v, and Shutdown %v", load, shutdown)
	}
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
