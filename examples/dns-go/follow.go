package main

import (
	"context"
	"errors"
	"log/slog"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// Pause before the store is asked again.
const pause = time.Second

// Keeps the zone current until the context ends, and calls loaded whenever it has read the whole zone. While the store
// cannot be read, the zone keeps its records.
func follow(ctx context.Context, config dengine.Config, zone *Zone, loaded func()) error {
	for {
		client, err := dengine.New(config)
		if err != nil {
			return err
		}
		// A client belongs to one cluster. After a restore, start over with a new client.
		for !errors.Is(err, dengine.ErrWrongCluster) {
			err = mirror(ctx, client, zone, loaded)
			if ctx.Err() != nil {
				client.Close()
				return ctx.Err()
			}
			slog.Warn("cannot follow the store, so the zone is unchanged", "problem", err)
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
		client.Close()
	}
}

// Reads the zone and applies every change after that, until the watch fails. An outage is no failure, unless the store
// has compacted the missed changes.
func mirror(ctx context.Context, client *dengine.Client, zone *Zone, loaded func()) error {
	kvs, watch, err := client.WatchFromSnapshot(ctx, dengine.Prefix(prefix))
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
