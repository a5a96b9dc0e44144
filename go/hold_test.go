package dengine_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

func acquire(t *testing.T, client *dengine.Client) *dengine.Lock {
	t.Helper()
	lock, err := client.Lock(t.Context(), "holds/"+t.Name(), dengine.WithHolderTTL(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	return lock
}

func TestEveryContextOfALostLockHasEnded(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	lock := acquire(t, client)
	before := lock.Context(t.Context())
	child, cancel := context.WithCancel(before)
	defer cancel()
	nested := lock.Context(child)
	if _, err := client.Revoke(t.Context(), lock.Lease()); err != nil {
		t.Fatal(err)
	}
	<-lock.Lost()
	for i, ctx := range []context.Context{child, before, nested, lock.Context(t.Context()), lock.Context(before)} {
		if ctx.Err() != context.Canceled || context.Cause(ctx) != dengine.ErrLeaseNotFound {
			t.Errorf("context %d: %v, because of %v", i, ctx.Err(), context.Cause(ctx))
		}
	}
}

func TestContextsOfALockShareTheirCancellationButNotTheirValues(t *testing.T) {
	type job struct{}
	lock := acquire(t, open(t, dengine.Config{CallTimeout: time.Minute}))
	parent, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	first, goroutines := lock.Context(context.WithValue(parent, job{}, -1)), runtime.NumGoroutine()
	for i := range 10000 {
		ctx := lock.Context(context.WithValue(parent, job{}, i))
		if ctx.Value(job{}) != i || ctx.Done() != first.Done() {
			t.Fatalf("job %d has the value %v, or a cancellation of its own", i, ctx.Value(job{}))
		}
	}
	if more := runtime.NumGoroutine() - goroutines; more > 5000 {
		t.Errorf("%d more goroutines", more)
	}
	cause := errors.New("shutdown")
	cancel(cause)
	if context.Cause(first) != cause || lock.Context(t.Context()).Err() != nil || !lock.IsHeld() {
		t.Errorf("the cause is %v, and the lock is %s", context.Cause(first), lock.State())
	}
}
