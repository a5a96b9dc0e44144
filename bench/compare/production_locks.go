package main

import (
	"fmt"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/report"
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
	const occasionalPerSecond, clients = 5, 16
	t.startAcrossZones(cluster.Options{TLS: tls})
	defer t.stop()
	generator := t.generator(t.system.api, clients)
	defer generator.Stop()
	run := func(j job) load.Result {
		j.Prefix += "locks/"
		generator.warmUp(j)
		return generator.run(j)
	}
	// This comes first, because it opens the session of every client.
	result := run(t.closedLoop("lock", clients))
	t.record(fmt.Sprintf("%d clients%s, throughput", clients, suffix), report.Throughput, result.PerSecond, result.Failed)
	result = run(t.closedLoop("lock", 1))
	t.record("1 client"+suffix+", median", report.Milliseconds, inMilliseconds(result.Median), result.Failed)
	result = run(job{Operation: "lock", Prefix: keyPrefix, Keys: clients, PerSecond: occasionalPerSecond, Duration: t.duration})
	label := fmt.Sprintf("%d cycles/s%s, median", occasionalPerSecond, suffix)
	t.record(label, report.Milliseconds, inMilliseconds(result.Median), result.Failed)
}
