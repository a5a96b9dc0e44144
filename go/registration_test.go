package dengine_test

import (
	"context"
	"runtime"
	"slices"
	"testing"
	"time"
	"weak"

	dengine "d-engine.example/d-engine.git/go"
)

func TestStatesEndWithTheContextOrTheClient(t *testing.T) {
	client := open(t, dengine.Config{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	registration, err := client.Register(ctx, "states/a", nil, dengine.WithRegistrationTTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	var seen []string
	for state := range registration.States(ctx) {
		seen = append(seen, state.String())
		cancel()
	}
	for state := range registration.States(t.Context()) {
		seen = append(seen, state.String())
		client.Close()
	}
	if !slices.Equal(seen, []string{"registered", "registered", "closed"}) {
		t.Error(seen)
	}
}

func TestGarbageCollectionEndsNoRegistrationAndNoWatchedCache(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	owner, err := dengine.New(dengine.Config{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := owner.Register(ctx, "collected/a", nil, dengine.WithRegistrationTTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	forgotten := weak.Make(owner)
	client := open(t, dengine.Config{})
	cache, err := client.Cache(ctx, dengine.Prefix("collected/"))
	if err != nil {
		t.Fatal(err)
	}
	kvs, watch, err := cache.Watch(ctx)
	if err != nil || len(kvs) != 1 {
		t.Fatal(kvs, err)
	}
	watched := weak.Make(cache)
	runtime.GC()
	if forgotten.Value() == nil || watched.Value() == nil {
		t.Fatal("collected:", forgotten.Value(), watched.Value())
	}
	forgotten.Value().Close()
	if update, err := watch.Next(ctx); err != nil || update.Events[0].Type != dengine.EventDelete {
		t.Error(update, err)
	}
}
