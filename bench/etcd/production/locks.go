package main

import (
	"context"
	"fmt"
	"sync"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine/bench/etcd/internal/load"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var locksPart = part{
	name:  "locks",
	title: "Lock cycles",
	describe: func(s *settings) string {
		return s.describeZones() + "\nA cycle acquires a free lock and releases it. " +
			"etcd's client keeps one session for all its cycles, and d-engine's uses a lease for each."
	},
	measure: func(t *trial) { t.withAndWithoutTLS(measureLocks) },
}

func measureLocks(t *trial, tls bool, suffix string) {
	// Too few cycles for d-engine's client to grant leases ahead of time.
	const occasionalPerSecond, clients = 5, 16
	t.start(conditions{acrossZones: true, tls: tls})
	defer t.stop()
	generator := t.generator(t.system.api, clients)
	defer generator.Stop()
	run := func(job load.Job) load.Result {
		job.Prefix += "locks/"
		generator.warmUp(job)
		return generator.run(job)
	}
	// This comes first, because it opens the session of every client.
	result := run(t.closedLoop(load.Lock, clients))
	t.record(row{fmt.Sprintf("%d clients%s, throughput", clients, suffix), perSecond, compared}, result.PerSecond, result.Failed)
	result = run(t.closedLoop(load.Lock, 1))
	t.record(row{"1 client" + suffix + ", median", milliseconds, compared}, inMilliseconds(result.Median), result.Failed)
	result = run(load.Job{Operation: load.Lock, Prefix: keyPrefix, Keys: clients, PerSecond: occasionalPerSecond, Duration: t.duration})
	label := fmt.Sprintf("%d cycles/s%s, median", occasionalPerSecond, suffix)
	t.record(row{label, milliseconds, compared}, inMilliseconds(result.Median), result.Failed)
}

func dEngineLockCycle(client *dengine.Client) func(context.Context, string, []byte) error {
	return func(ctx context.Context, name string, _ []byte) error {
		lock, err := client.Lock(ctx, name)
		if err != nil {
			return err
		}
		return lock.Release(ctx)
	}
}

func etcdLockCycle(client *clientv3.Client) func(context.Context, string, []byte) error {
	open := sync.OnceValues(func() (*concurrency.Session, error) { return concurrency.NewSession(client) })
	return func(ctx context.Context, name string, _ []byte) error {
		session, err := open()
		if err != nil {
			return err
		}
		mutex := concurrency.NewMutex(session, name)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}
}
