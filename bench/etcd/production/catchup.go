package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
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
	if t.repeatsServer() {
		return
	}
	t.start(conditions{acrossZones: true})
	defer t.stop()
	follower := findFollower(t)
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
	var writing sync.WaitGroup
	for range writers {
		writing.Go(func() {
			for range smallWrites / writers {
				process.Await(t.system.name+" to accept a put", func(ctx context.Context) error { return put(ctx, 0) })
			}
		})
	}
	writing.Wait()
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
	t.record(row{fmt.Sprintf("time to catch up on %d MiB", t.catchUpMiB), seconds, compared}, took.Seconds(), 0)
	t.record(row{"put during the catch-up, p99", milliseconds, compared}, inMilliseconds(meanwhile.P99), meanwhile.Failed)

	time.Sleep(settleTime)
	t.cluster.Members[follower].Process.Kill()
	t.record(row{"time to restart with nothing missed", seconds, control}, restart(t, follower).Seconds(), 0)
	t.record(row{fmt.Sprintf("time to write %d MiB to a file", t.catchUpMiB), seconds, control}, t.timeToWrite(t.catchUpMiB).Seconds(), 0)
}

func findFollower(t *trial) (follower int) {
	client := t.admin(t.target.Endpoints...)
	defer client.Close()
	process.Await("the status of "+t.system.name, func(ctx context.Context) error {
		status, err := client.Status(ctx, t.target.Endpoints[0])
		if err == nil && status.Leader == status.Header.MemberId {
			follower = 1
		}
		return err
	})
	return follower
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
