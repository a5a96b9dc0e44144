package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"d-engine/bench/etcd/internal/cluster"
	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
)

// A workload and its number of clients.
type point struct {
	workload string
	callers  int
}

var (
	oneGet        = point{"strongest get", 1}
	strongestGets = point{"strongest get", connections}
	weakestGets   = point{"weakest get", connections}
	onePut        = point{"put", 1}
	puts          = point{"put", connections}
	hotKey        = point{"hot key", connections}
	atRest        = point{"memory at rest", connections}
	followerWatch = point{"watch on a follower", 1}
	failover      = point{"failover", 1}
	manyKeys      = point{"many keys", connections}
	restart       = point{"restart", 1}
	churn         = point{"churn", connections}
)

// One measurement of a round.
type step struct {
	point
	// The workload's name in earlier releases, which -only still accepts.
	formerly string
	measure  func(*trial, point)
}

// Gets come first, so that they do not pay for the background work that puts leave. The failover disconnects the clients.
var steps = []step{
	{oneGet, "linearizable get", getAny(strongest).measure},
	{strongestGets, "linearizable get", getAny(strongest).measure},
	{weakestGets, "eventual get", getAny(weakest).measure},
	{onePut, "", putAny(usualKeys).measure},
	{puts, "", putAny(usualKeys).measure},
	{hotKey, "", putAny(1).measure},
	{atRest, "", measureAtRest},
	{followerWatch, "", measureWatch},
	{failover, "fail-over", measureFailover},
}

func (t *trial) measureRound() {
	t.start(0)
	defer t.stop()
	t.fill(usualKeys)
	operations := []operation{putAny(usualKeys), getAny(strongest), getAny(weakest)}
	// The JVM discards compiled code when the load changes, so every load comes twice.
	const passes = 2
	each := t.system.warmUp / time.Duration(passes*len(operations))
	for range passes {
		for _, operation := range operations {
			operation.repeat(t.clients, each*4/5)
			operation.repeat(t.clients[:cluster.Size], each/5)
		}
	}
	for _, step := range t.steps {
		step.measure(t, step.point)
	}
}

type operation func(context.Context, client) error

func putAny(keys int) operation {
	return func(ctx context.Context, c client) error { return c.put(ctx, key(rand.IntN(keys)), value) }
}

func getAny(level consistency) operation {
	return func(ctx context.Context, c client) error { return c.get(ctx, key(rand.IntN(usualKeys)), level) }
}

func (o operation) repeat(clients []client, duration time.Duration) load.Result {
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	return load.ClosedLoop(ctx, len(clients), func(ctx context.Context, caller int) error { return o(ctx, clients[caller]) })
}

func (o operation) measure(t *trial, p point) {
	clients := t.clients
	if p.callers == 1 {
		clients = []client{clients[t.leader()]}
	}
	t.record(p, t.withCPU(func() load.Result { return o.repeat(clients, t.duration) }))
}

func (t *trial) withCPU(run func() load.Result) sample {
	servers, own := t.cluster.CPUTime(), process.OwnCPUTime()
	result := run()
	if result.Failed > 0 {
		fmt.Fprintf(os.Stderr, "%s: %d requests failed, the first with: %s\n", t.system.name, result.Failed, result.FirstError)
	}
	requests := float64(max(result.Succeeded, 1))
	return sample{
		throughput: result.PerSecond, p50: inMicroseconds(result.Median), p99: inMicroseconds(result.P99),
		serverCPU: inMicroseconds(t.cluster.CPUTime()-servers) / requests,
		clientCPU: inMicroseconds(process.OwnCPUTime()-own) / requests,
		failed:    float64(result.Failed),
	}
}

func measureAtRest(t *trial, p point) {
	time.Sleep(t.rest)
	t.record(p, sample{})
}

// Measures from the start of a put on the leader until a client of a follower has that value.
func measureWatch(t *trial, p point) {
	const (
		// NATS serves each watch from a member of its choice, so a single watch would not be typical.
		watches = 20
		// Lets the cluster go idle. Otherwise the next put would tell the follower of the commit.
		pause = 10 * time.Millisecond
	)
	ctx, cancel := context.WithTimeout(context.Background(), t.duration+process.StartTimeout)
	defer cancel()
	leader := t.leader()
	var nextValues []func() ([]byte, error)
	for i := range watches {
		watcher := t.connect((leader+1+i%(cluster.Size-1))%cluster.Size, thatMember)
		defer watcher.close()
		next, err := watcher.watch(ctx, key(i))
		t.check("open a watch", err)
		nextValues = append(nextValues, next)
	}
	var delays []time.Duration
	for end := time.Now().Add(t.duration); time.Now().Before(end); {
		for i, next := range nextValues {
			time.Sleep(pause)
			written, acknowledged, began := load.RandomBytes(valueBytes), make(chan struct{}), time.Now()
			// The event may arrive before the put's response.
			go func() {
				t.check("put a watched key", t.clients[leader].put(ctx, key(i), written))
				close(acknowledged)
			}()
			for seen := []byte(nil); !bytes.Equal(seen, written); {
				var err error
				seen, err = next()
				t.check("receive a watch event", err)
			}
			delays = append(delays, time.Since(began))
			<-acknowledged
		}
	}
	t.record(p, latencies(delays))
}

func latencies(times []time.Duration) sample {
	return sample{p50: inMicroseconds(load.Percentile(times, 50)), p99: inMicroseconds(load.Percentile(times, 99))}
}

// Overwrites keys at a steady rate. The progress output shows whether memory and disk use stay flat.
func (t *trial) measureChurn() {
	const perSecond, retention, intervals = 800, 30 * time.Second, 12
	t.start(retention)
	defer t.stop()
	t.fill(usualKeys)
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
		s[disk] = inMebibytes(t.cluster.DiskBytes())
		t.record(churn, s)
	}
}
