package dengine_test

import (
	"errors"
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
