package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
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
	t.start(cluster.Options{})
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

	t.record(fmt.Sprintf("time to delete %d keys", t.deletedKeys), report.Seconds, took.Seconds(), failed)
	t.record("put during the deletion, p99", report.Milliseconds, inMilliseconds(meanwhile.P99), meanwhile.Failed)
	leases := fmt.Sprintf("leases of %v that were lost", leaseTTL)
	select {
	case <-lost:
		t.recordControl(leases, report.Count, 1, 1)
	default:
		t.recordControl(leases, report.Count, 0, 0)
	}
}

// Deletes the data keys through a new client of the column's kind.
func deleteData(ctx context.Context, t *trial) error {
	c := t.connect(t.target)
	defer c.Close()
	return c.(client.Coordinator).DeletePrefix(ctx, dataPrefix)
}
