package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/load"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watches has one writer, and watches on ten connections.
func watches(r *run) {
	own := func(i int) string { return fmt.Sprintf("/own/%06d/", i) }
	writeWatched(r, "a key each", 2000, 1, own)
	writeWatched(r, "a prefix each", 2000, 1, own, clientv3.WithPrefix())
	writeWatched(r, "one prefix", 50, r.n, func(int) string { return "/shared/" }, clientv3.WithPrefix())
}

// writeWatched watches key(i) for each i, and then makes puts, each of which has so many watchers.
func writeWatched(r *run, name string, puts, watchers int, key func(i int) string, options ...clientv3.OpOption) {
	watching, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer r.settle()
	defer cancel()
	var events atomic.Int64
	r.step("watch "+name, func(ctx context.Context) (string, error) {
		const connections = 10
		return "", load.Batch(ctx, connections, connections, func(_ context.Context, first int) error {
			client := r.admin(r.address())
			context.AfterFunc(watching, func() { client.Close() })
			for i := first; i < r.n; i += connections {
				updates := client.Watch(watching, key(i), options...) // Returns once the watch is created.
				go func() {
					for update := range updates {
						events.Add(int64(len(update.Events)))
					}
				}()
			}
			return watching.Err()
		})
	})
	r.step("write, "+name, func(ctx context.Context) (string, error) {
		for i := range puts {
			if _, err := r.client.Put(ctx, key(i%r.n), fmt.Sprintf("%0100d", i)); err != nil {
				return "", err
			}
		}
		for events.Load() < int64(puts*watchers) && watching.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		return fmt.Sprintf("%d puts, %d events", puts, events.Load()), watching.Err()
	})
}

// leases has first one lease with many keys, and then many leases with one key each.
func leases(r *run) {
	const ttl = 3600
	var large clientv3.LeaseID
	r.step("attach keys to one lease", func(ctx context.Context) (string, error) {
		lease, err := r.client.Grant(ctx, ttl)
		if err != nil {
			return "", err
		}
		large = lease.ID
		return records.put(ctx, r, 0, r.n, clientv3.WithLease(large))
	})
	r.repeat("renew that lease", 1000, func(ctx context.Context, _ int) error {
		_, err := r.client.KeepAliveOnce(ctx, large)
		return err
	})
	r.repeat("revoke that lease", 1, func(ctx context.Context, _ int) error {
		_, err := r.client.Revoke(ctx, large)
		return err
	})

	ids := make([]clientv3.LeaseID, r.n)
	r.step("grant leases, a key each", func(ctx context.Context) (string, error) {
		return "", load.Batch(ctx, 64, r.n, func(ctx context.Context, i int) error {
			lease, err := r.client.Grant(ctx, ttl)
			if err == nil {
				ids[i] = lease.ID
				_, err = r.client.Put(ctx, records.key(i), "alive", clientv3.WithLease(lease.ID))
			}
			return err
		})
	})
	r.step("renew all", func(ctx context.Context) (string, error) {
		stream, err := etcdserverpb.NewLeaseClient(r.client.ActiveConnection()).LeaseKeepAlive(ctx)
		if err != nil {
			return "", err
		}
		go func() {
			for _, id := range ids {
				if stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}) != nil {
					return // Recv reports why.
				}
			}
		}()
		for range ids {
			if renewed, err := stream.Recv(); err != nil || renewed.TTL <= 0 {
				return "", fmt.Errorf("not renewed: %v", err)
			}
		}
		return "", nil
	})
	r.repeat("idle for seconds", 10, func(context.Context, int) error {
		time.Sleep(time.Second)
		return nil
	})
	r.repeat("list leases", 5, func(ctx context.Context, _ int) error {
		_, err := r.client.Leases(ctx)
		return err
	})
	r.restart("restart", syscall.SIGTERM)
}
