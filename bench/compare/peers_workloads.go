package main

import (
	"context"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

// Gets come first, so that they do not pay for the background work that puts leave. The failover disconnects the clients.
var peersSteps = []step{
	{oneGet, getAny(client.Strongest).measure},
	{strongestGets, getAny(client.Strongest).measure},
	{oneLeaseGet, measureLeaderOnlyGets},
	{leaseGets, measureLeaderOnlyGets},
	{weakestGets, getAny(client.Weakest).measure},
	{onePut, putAny(usualKeys).measure},
	{puts, putAny(usualKeys).measure},
	{hotKey, putAny(1).measure},
	{atRest, measureAtRest},
	{followerWatch, measureWatch},
	{fanOut, measureFanOut},
	{failover, measureFailover},
}

// Starts a cluster with that many keys. Client i connects to member i modulo the cluster's size.
func (t *trial) startWithClients(options cluster.Options, keys int) {
	t.start(options)
	for i := range connections {
		t.clients = append(t.clients, t.connect(t.target.At(t.target.Endpoints[i%cluster.Size])))
	}
	t.writeKeys(keys)
}

func (t *trial) measureRound() {
	t.startWithClients(cluster.Options{}, usualKeys)
	defer t.stop()
	if t.system.name == zooKeeper {
		t.warmUp(t.jvmWarmUp)
	} else {
		t.warmUp(t.duration)
	}
	for _, step := range t.steps {
		step.measure(t, step.Point)
	}
}

func measureAtRest(t *trial, p report.Point) {
	if t.roundsAtRest == 0 || t.round < t.roundsAtRest {
		time.Sleep(t.rest)
		t.recordWithMemory(p, report.Sample{})
	}
}

// Measures from the start of a put on the leader until a client of a follower has that value.
func measureWatch(t *trial, p report.Point) {
	// Lets the cluster go idle. Otherwise the next put would tell the follower of the commit.
	const pause = 10 * time.Millisecond
	ctx, cancel := context.WithTimeout(context.Background(), t.duration+process.StartTimeout)
	defer cancel()
	// NATS serves each watch from a member of its choice, so a single watch would not be typical.
	leader, watches := t.leader(), make([]watch, 20)
	for i := range watches {
		watcher := t.connect(t.only(leader + 1 + i%(cluster.Size-1)))
		defer watcher.Close()
		watches[i] = t.watch(ctx, watcher, key(i))
	}
	var delays []time.Duration
	for end := time.Now().Add(t.duration); time.Now().Before(end); {
		for i, watch := range watches {
			time.Sleep(pause)
			delays = append(delays, t.timeToDeliver(ctx, t.clients[leader], key(i), watch))
		}
	}
	t.recordWithMemory(p, latencies(delays))
}

// Measures the events that watchers of one key get, each on its own connection. A put waits until all have the previous
// one, so no system can merge the events of several puts.
func measureFanOut(t *trial, p report.Point) {
	if t.system.api != client.DEngineAPI && t.system.api != client.EtcdAPI {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), t.duration+process.StartTimeout)
	defer cancel()
	watchers, watches := make([]client.Client, t.watchers), make([]watch, t.watchers)
	t.check("connect the watchers", load.Batch(ctx, 8, t.watchers, func(_ context.Context, i int) error {
		watchers[i] = t.connect(t.only(i))
		watches[i] = t.watch(ctx, watchers[i], fanOutKey)
		return nil
	}))
	defer closeAll(watchers)
	writer := t.clients[t.leader()]
	t.timeToDeliver(ctx, writer, fanOutKey, watches...)
	t.recordWithMemory(p, t.withCPU(func() load.Result {
		var delays []time.Duration
		began := time.Now()
		for time.Since(began) < t.duration {
			delays = append(delays, t.timeToDeliver(ctx, writer, fanOutKey, watches...))
		}
		events := len(delays) * t.watchers
		return load.Result{
			Succeeded: events, PerSecond: float64(events) / time.Since(began).Seconds(),
			Median: load.Percentile(delays, 50), P99: load.Percentile(delays, 99),
		}
	}))
}

var fanOutKey = key(usualKeys - 1)

// Overwrites keys at a steady rate. The progress output shows whether memory and disk use stay flat.
func (t *trial) measureChurn() {
	const perSecond, retention, intervals = 800, 30 * time.Second, 12
	t.startWithClients(cluster.Options{Retention: retention}, usualKeys)
	defer t.stop()
	for range intervals {
		s := t.withCPU(func() load.Result {
			ctx, cancel := context.WithTimeout(context.Background(), t.churn/intervals)
			defer cancel()
			result, err := load.OpenLoop(ctx, perSecond, func(ctx context.Context, number int) error {
				return putAny(usualKeys)(ctx, t.clients[number%connections])
			})
			t.check("pace the puts", err)
			return result
		})
		s[report.Disk] = inMebibytes(t.cluster.DiskBytes())
		t.recordWithMemory(churn, s)
	}
}
