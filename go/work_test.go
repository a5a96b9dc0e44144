package dengine_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestASecondDoNeitherRunsNorReleasesTheLock(t *testing.T) {
	lock := acquire(t, open(t, dengine.Config{}))
	second := func(context.Context) error { return errors.New("the second block has run") }
	succeeds(t, lock.Do(t.Context(), func(ctx context.Context) error {
		failWith(t, dengine.ErrFailedPrecondition, lock.Do(ctx, second), lock.Do(t.Context(), second))
		return ctx.Err()
	}))
	failWith(t, dengine.ErrLeaseNotFound, lock.Do(t.Context(), second))
}

func TestARunWithTakeoverStopsWaitingForAnOutageAfterItsContextHasEnded(t *testing.T) {
	cluster := denginetest.Start(t)
	client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Second})
	var run *dengine.JobRun
	eventually(t, "a run is won", func() bool {
		var err error
		run, err = client.Once(t.Context(), "job", time.Now(), dengine.WithTakeover(), dengine.WithOverlap(), longTTL)
		return err == nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		result <- run.Do(ctx, func(context.Context) error {
			cluster.Kill(0)
			cancel()
			return nil
		})
	}()
	select {
	case err := <-result:
		var failed *dengine.Error
		if !errors.As(err, &failed) || failed.Outcome != dengine.Unknown {
			t.Errorf("got %v, want an unknown outcome", err)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("Do is still waiting")
	}
}

func TestTheWorkAndTheReleaseOfABlockGetTheValuesOfItsContext(t *testing.T) {
	type key struct{}
	var requests atomic.Int32
	lock := acquire(t, open(t, dengine.Config{Span: func(ctx context.Context) dengine.Span {
		if ctx.Value(key{}) != nil {
			requests.Add(1)
		}
		return dengine.Span{}
	}}))
	var inside any
	succeeds(t, lock.Do(context.WithValue(t.Context(), key{}, "caller"), func(ctx context.Context) error {
		inside = ctx.Value(key{})
		return nil
	}))
	if inside != "caller" || requests.Load() != 1 {
		t.Errorf("the work has got %v, and %d requests have got the value", inside, requests.Load())
	}
}
