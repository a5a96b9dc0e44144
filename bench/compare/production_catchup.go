package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var catchUpPart = part{
	name:  "catch-up",
	title: "Catch-up",
	describe: func(s *settings) string {
		return s.describeZones() + "\nA follower is killed, misses the writes, and restarts. It has caught up when it serves " +
			"the last write from its own copy.\nMeanwhile, a client of the other two members sends 100 puts/s."
	},
	measure: measureCatchUp,
}

const (
	// The key that is written last.
	lastKey = keyPrefix + "last"
	// Twice etcd's default --snapshot-count, so that etcd has purged the log that the follower needs.
	smallWrites = 20_000
	// Time for snapshots and flushes that the writes have started.
	settleTime     = 3 * time.Second
	catchUpTimeout = 5 * time.Minute
)

func measureCatchUp(t *trial) {
	if t.system.name == dEngine && includes(t.inTurn, dEngine+viaEtcdAPI) {
		// The client makes no difference here.
		return
	}
	t.startAcrossZones(cluster.Options{})
	defer t.stop()
	follower := (t.leader() + 1) % cluster.Size
	others := slices.Delete(t.cluster.Endpoints(), follower, follower+1)
	client := t.admin(others...)
	defer client.Close()
	put := func(ctx context.Context, _ int) error {
		_, err := client.Put(ctx, keyPrefix+"small", "x")
		return err
	}

	t.cluster.Members[follower].Process.Kill()
	t.fill(keyPrefix+"data/", t.catchUpMiB<<10, 1<<10, others...)
	const writers = 200
	together(writers, func(int) {
		for range smallWrites / writers {
			t.await("to accept a put", func(ctx context.Context) error { return put(ctx, 0) })
		}
	})
	process.Await(t.system.name+" to accept a put", func(ctx context.Context) error {
		_, err := client.Put(ctx, lastKey, "x")
		return err
	})
	time.Sleep(settleTime)

	catchingUp, caughtUp := context.WithCancel(context.Background())
	var took time.Duration
	go func() {
		defer caughtUp()
		took = restart(t, follower)
	}()
	meanwhile, err := load.OpenLoop(catchingUp, 100, put)
	process.Check(err)
	t.record(fmt.Sprintf("time to catch up on %d MiB", t.catchUpMiB), report.Seconds, took.Seconds(), 0)
	t.record("put during the catch-up, p99", report.Milliseconds, inMilliseconds(meanwhile.P99), meanwhile.Failed)

	time.Sleep(settleTime)
	t.cluster.Members[follower].Process.Kill()
	t.recordControl("time to restart with nothing missed", report.Seconds, restart(t, follower).Seconds(), 0)
	t.recordControl(fmt.Sprintf("time to write %d MiB to a file", t.catchUpMiB), report.Seconds, t.timeToWrite(t.catchUpMiB).Seconds(), 0)
}

// Restarts a member, and returns the time until it has the last key.
func restart(t *trial, member int) time.Duration {
	const pollInterval = 25 * time.Millisecond
	began := time.Now()
	t.cluster.StartMember(member)
	for ; ; time.Sleep(pollInterval) {
		response, err := t.readMember(context.Background(), t.target.Endpoints[member], lastKey, clientv3.WithSerializable())
		if err == nil && len(response.Kvs) == 1 {
			return time.Since(began)
		}
		if time.Since(began) > catchUpTimeout {
			process.Check(fmt.Errorf("a member of %s did not catch up within %v; last error: %v", t.system.name, catchUpTimeout, err))
		}
	}
}
