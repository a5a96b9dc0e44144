package dengine_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

func appendDot(current *dengine.KeyValue) (dengine.Change, error) {
	if current == nil {
		return dengine.Set([]byte(".")), nil
	}
	return dengine.Set(append(current.Value, '.')), nil
}

// A client whose keys belong to one run of a test.
func openFresh(t *testing.T) *dengine.Client {
	client := open(t, dengine.Config{}).Namespace(t.Name() + "/")
	succeeds(t, errOf(client.DeleteRange(t.Context(), dengine.AllKeys())))
	return client
}

func TestConcurrentUpdatesAllApply(t *testing.T) {
	clients := []*dengine.Client{openFresh(t), openFresh(t)}
	var callers sync.WaitGroup
	for i := range 50 {
		callers.Add(1)
		go func() {
			defer callers.Done()
			if _, err := clients[i%2].Update(t.Context(), "key", appendDot); err != nil {
				t.Error(err)
			}
		}()
	}
	callers.Wait()
	kept, err := clients[0].Update(t.Context(), "key", func(*dengine.KeyValue) (dengine.Change, error) { return dengine.Change{}, nil })
	if err != nil || kept.Changed || kept.KV.Key != "key" || len(kept.KV.Value) != 50 {
		t.Errorf("got %+v, %v", kept, err)
	}
}

func TestAnUpdateThatEndsEarlyWritesNothingAndFreesItsTurn(t *testing.T) {
	client, planned := openFresh(t), errors.New("planned failure")
	update := func(ctx context.Context, fault func() error) error {
		return errOf(client.Update(ctx, "key", func(*dengine.KeyValue) (dengine.Change, error) {
			return dengine.Set([]byte("wrong")), fault()
		}))
	}
	if err := update(t.Context(), func() error { return planned }); err != planned {
		t.Errorf("got %v", err)
	}
	func() {
		defer func() { _ = recover() }()
		t.Error("the panic was swallowed:", update(t.Context(), func() error { panic(planned) }))
	}()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	failWith(t, context.Canceled, update(ctx, func() error {
		cancel()
		return nil
	}))
	if updated, err := client.Update(t.Context(), "key", appendDot); err != nil || string(updated.KV.Value) != "." {
		t.Errorf("got %+v, %v", updated, err)
	}
}

func TestAnEmptyValueIsNeitherADeletionNorAbsence(t *testing.T) {
	client, ctx := openFresh(t), t.Context()
	succeeds(t, errOf(client.PutIf(ctx, "key", nil, dengine.IfRevision(0))))
	swapped, err := client.CompareAndSwap(ctx, "key", dengine.Holds(nil), nil, dengine.WithTTL(time.Hour))
	if err != nil || !swapped.Succeeded {
		t.Fatalf("got %+v, %v", swapped, err)
	}
	updated, err := client.Update(ctx, "key", func(*dengine.KeyValue) (dengine.Change, error) { return dengine.Set(nil), nil })
	if err != nil || updated.KV == nil || updated.KV.Lease == 0 || updated.KV.Version != 3 {
		t.Fatalf("got %+v, %v", updated, err)
	}
	for _, revision := range []dengine.Revision{0, swapped.Header.Revision, updated.Header.Revision} {
		deleted, err := client.DeleteIf(ctx, "key", dengine.IfRevision(revision))
		if err != nil || deleted.Succeeded != (revision == updated.Header.Revision) {
			t.Errorf("revision %d: got %+v, %v", revision, deleted, err)
		}
	}
}

func TestAConditionalWriteRejectsWhatDoesNotApply(t *testing.T) {
	client, ctx := openFresh(t), t.Context()
	failWith(t, dengine.ErrInvalidArgument,
		errOf(client.PutIf(ctx, "key", nil, dengine.WriteCondition{})),
		errOf(client.PutIf(ctx, "key", nil, dengine.IfAbsent(), dengine.WithPrevious())),
		errOf(client.PutIf(ctx, "key", nil, dengine.IfAbsent(), dengine.WithLease(1), dengine.WithTTL(time.Hour))),
		errOf(client.DeleteIf(ctx, "key", dengine.WriteCondition{})),
		errOf(client.DeleteIf(ctx, "key", dengine.IfAbsent())),
		errOf(client.CompareAndSwap(ctx, "key", dengine.Missing(), nil, dengine.WithPrevious())),
		errOf(client.Update(ctx, "key", appendDot, dengine.WithMax(1))),
	)
}
