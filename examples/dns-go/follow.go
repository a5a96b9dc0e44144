package main

import (
	"context"
	"log/slog"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// Pause before the store is asked again.
const pause = time.Second

// Keeps the zone current until the context ends, and calls loaded whenever it has read the whole zone. While the store
// cannot be read, the zone keeps its records.
func follow(ctx context.Context, client *dengine.Client, zone *Zone, loaded func()) {
	for {
		err := mirror(ctx, client, zone, loaded)
		if ctx.Err() != nil {
			return
		}
		slog.Warn("cannot follow the store, so the zone is unchanged", "problem", err)
		time.Sleep(pause)
	}
}

// Loads the zone and applies every change, through outages, restores and errors such as a revoked permission. It fails if
// the zone cannot be read at the start.
func mirror(ctx context.Context, client *dengine.Client, zone *Zone, loaded func()) error {
	cache, err := client.Cache(ctx, dengine.Prefix(prefix))
	if err != nil {
		return err
	}
	defer cache.Close()
	kvs, watch, err := cache.Watch(ctx)
	if err != nil {
		return err
	}
	defer watch.Close()
	zone.Replace(kvs)
	loaded()
	for {
		update, err := watch.Next(ctx)
		if err != nil {
			return err
		}
		zone.Apply(update.Events)
	}
}
