package dengine_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

func TestAnUnknownConsistencyIsRejected(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	for _, unknown := range []dengine.Consistency{-1, 9} {
		_, newErr := dengine.New(dengine.Config{Consistency: unknown})
		_, getErr := client.Get(t.Context(), "key", dengine.WithConsistency(unknown))
		_, countErr := client.Count(t.Context(), dengine.AllKeys(), dengine.WithConsistency(unknown))
		for i, err := range []error{newErr, getErr, countErr} {
			if !errors.Is(err, dengine.ErrInvalidArgument) {
				t.Errorf("consistency %d, call %d: %v", unknown, i, err)
			}
		}
	}
}

func TestAClientWithEventualConsistencyReadsWithoutAQuorum(t *testing.T) {
	cluster := denginetest.StartNodes(t, 2)
	client := open(t, dengine.Config{
		Endpoints: cluster.Endpoints[:1], OnlyEndpoints: true, CallTimeout: time.Minute,
		Consistency: dengine.Eventual, MonotonicReads: true,
	})
	if _, err := client.Put(t.Context(), "key", []byte("value")); err != nil {
		t.Fatal(err)
	}
	read := func() {
		t.Helper()
		if found, err := client.Get(t.Context(), "key"); err != nil || found.KV == nil {
			t.Fatalf("got %v, %v", found, err)
		}
	}
	read()
	cluster.Kill(1)
	read()
}

func TestAnOptionThatDoesNotApplyIsRejected(t *testing.T) {
	client, ctx, name := open(t, dengine.Config{}), t.Context(), t.Name()
	work := func(context.Context, *dengine.Leadership) error { return nil }
	calls := map[string]func(dengine.ClaimOption) error{
		"Lock":      func(o dengine.ClaimOption) error { return errOf(client.Lock(ctx, name, o)) },
		"LockNow":   func(o dengine.ClaimOption) error { return errOf(client.LockNow(ctx, name, o)) },
		"Semaphore": func(o dengine.ClaimOption) error { return errOf(client.Semaphore(ctx, name, 2, o)) },
		"Campaign":  func(o dengine.ClaimOption) error { return errOf(client.Election(name).Campaign(ctx, nil, o)) },
		"Lead":      func(o dengine.ClaimOption) error { return client.Election(name).Lead(ctx, nil, work, o) },
		"Once":      func(o dengine.ClaimOption) error { return errOf(client.Once(ctx, name, time.Now(), o)) },
	}
	const allButOnce = "Lock LockNow Semaphore Campaign Lead"
	for _, test := range []struct {
		name       string
		option     dengine.ClaimOption
		rejectedBy string
	}{
		{"WithPermits", dengine.WithPermits(3), "Semaphore Campaign Lead Once"},
		{"WithLabel", dengine.WithLabel("label"), "Campaign Lead"},
		{"WithOverlap", dengine.WithOverlap(), allButOnce},
		{"WithTakeover", dengine.WithTakeover(), allButOnce},
		{"WithManual", dengine.WithManual(), allButOnce},
		{"WithNextTime", dengine.WithNextTime(time.Now()), allButOnce},
		{"WithRetention", dengine.WithRetention(time.Hour), allButOnce},
	} {
		for _, call := range strings.Fields(test.rejectedBy) {
			if err := calls[call](test.option); !errors.Is(err, dengine.ErrInvalidArgument) || !strings.Contains(err.Error(), test.name) {
				t.Fatalf("%s with %s returned %v", call, test.name, err)
			}
		}
	}

	nested := func(option dengine.RangeOption) error {
		read := dengine.OpTxn(nil, []dengine.Op{dengine.OpRange(dengine.Key(name), option)}, nil)
		return errOf(client.Txn(ctx).Then(read).Commit())
	}
	failWith(t, dengine.ErrInvalidArgument,
		nested(dengine.ThroughCompaction()),
		nested(dengine.AtRevision(1)),
		errOf(client.Range(ctx, dengine.Key(name), dengine.ThroughCompaction(), dengine.AtRevision(1))),
		errOf(client.Watch(ctx, dengine.Key(name), dengine.PutsOnly(), dengine.DeletesOnly())),
	)
}

func TestAWatchCanOmitValues(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	watch, err := client.Watch(t.Context(), dengine.Key(t.Name()), dengine.WithoutValues())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Put(t.Context(), t.Name(), []byte("value")); err != nil {
		t.Fatal(err)
	}
	if update, err := watch.Next(t.Context()); err != nil || len(update.Events[0].KV.Value) != 0 {
		t.Errorf("got %v, %v", update, err)
	}
}
