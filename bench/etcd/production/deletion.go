package main

import (
	"context"
	"fmt"
	"os"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var deletionPart = part{
	name:  "deletion",
	title: "A large deletion",
	describe: func(*settings) string {
		return "No delays are injected. One request deletes a prefix. Meanwhile, etcd's client sends 100 puts/s and keeps a " +
			"lease alive."
	},
	measure: measureDeletion,
}

const (
	deletedValueBytes = 32
	leaseTTL          = 3 * time.Second
	deletionTimeout   = time.Minute
)

func measureDeletion(t *trial) {
	t.start(conditions{})
	defer t.stop()
	t.fill(dataPrefix, t.deletedKeys, deletedValueBytes, t.target.Endpoints...)
	time.Sleep(settleTime)
	victim := t.admin(t.target.Endpoints...)
	defer victim.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	lease, err := victim.Grant(ctx, int64(leaseTTL.Seconds()))
	process.Check(err)
	renewals, err := victim.KeepAlive(ctx, lease.ID)
	process.Check(err)
	// The client closes the channel when it considers the lease lost.
	lost := make(chan struct{})
	go func() {
		defer close(lost)
		for range renewals {
		}
	}()

	// The puts go on for one TTL after the response: other members may still apply the deletion, and the lease may expire.
	deleting, deleted := context.WithCancel(ctx)
	var took time.Duration
	var failed int
	go func() {
		defer deleted()
		ctx, cancel := context.WithTimeout(ctx, deletionTimeout)
		defer cancel()
		began := time.Now()
		err := deleteData(ctx, t)
		if took = time.Since(began); err != nil {
			fmt.Fprintf(os.Stderr, "%s: the deletion failed: %v\n", t.system.name, err)
			failed = 1
		}
		time.Sleep(leaseTTL)
	}()
	meanwhile, err := load.OpenLoop(deleting, 100, func(ctx context.Context, _ int) error {
		_, err := victim.Put(ctx, keyPrefix+"victim", "x")
		return err
	})
	process.Check(err)

	t.record(row{fmt.Sprintf("time to delete %d keys", t.deletedKeys), seconds, compared}, took.Seconds(), failed)
	t.record(row{"put during the deletion, p99", milliseconds, compared}, inMilliseconds(meanwhile.P99), meanwhile.Failed)
	leases := row{fmt.Sprintf("leases of %v that were lost", leaseTTL), count, control}
	select {
	case <-lost:
		t.record(leases, 1, 1)
	default:
		t.record(leases, 0, 0)
	}
}

// Deletes the data keys through a new client of the column's kind.
func deleteData(ctx context.Context, t *trial) error {
	if t.system.api == etcdAPI {
		client := t.admin(t.target.Endpoints...)
		defer client.Close()
		_, err := client.Delete(ctx, dataPrefix, clientv3.WithPrefix())
		return err
	}
	client, err := dengine.New(dengine.Config{Endpoints: t.target.Endpoints})
	process.Check(err)
	defer client.Close()
	_, err = client.DeleteRange(ctx, dengine.Prefix(dataPrefix))
	return err
}
