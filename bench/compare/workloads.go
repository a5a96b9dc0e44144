package main

// What peers and shared have in common: closed loops and watches, from clients in this process.

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

const (
	connections = 64
	usualKeys   = 10_000
)

// One measurement of a round.
type step struct {
	report.Point
	measure func(*trial, report.Point)
}

func workloadNames(steps []step) string {
	var names []string
	for _, step := range steps {
		names = append(names, step.Workload)
	}
	return strings.Join(slices.Compact(names), ", ")
}

func key(number int) string { return fmt.Sprintf("%08d", number) }

// Writes each key once, through the trial's clients.
func (t *trial) writeKeys(keys int) {
	together(connections, func(first int) {
		for number, c := first, t.clients[first%len(t.clients)]; number < keys; number += connections {
			t.await("to accept a put", func(ctx context.Context) error { return c.Put(ctx, key(number), value) })
		}
	})
}

type operation func(context.Context, client.Client) error

func putAny(keys int) operation {
	return func(ctx context.Context, c client.Client) error { return c.Put(ctx, key(rand.IntN(keys)), value) }
}

func getAny(level client.Consistency) operation {
	return func(ctx context.Context, c client.Client) error { return c.Get(ctx, key(rand.IntN(usualKeys)), level) }
}

// The callers are spread evenly over the clients.
func (o operation) repeat(clients []client.Client, callers int, duration time.Duration) load.Result {
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	return load.ClosedLoop(ctx, callers, func(ctx context.Context, caller int) error { return o(ctx, clients[caller%len(clients)]) })
}

// Runs every load twice, because the JVM discards compiled code when the load changes.
func (t *trial) warmUp(duration time.Duration) {
	operations := slices.Repeat([]operation{putAny(usualKeys), getAny(client.Strongest), getAny(client.Weakest)}, 2)
	each := duration / time.Duration(len(operations))
	for _, operation := range operations {
		operation.repeat(t.clients, connections, each*4/5)
		operation.repeat(t.clients, cluster.Size, each/5)
	}
}

func (o operation) measure(t *trial, p report.Point) {
	clients := t.clients
	if p.Callers == 1 && len(clients) > 1 {
		clients = []client.Client{clients[t.leader()]}
	}
	t.recordWithMemory(p, t.withCPU(func() load.Result { return o.repeat(clients, p.Callers, t.duration) }))
}

// Only d-engine's own client and NATS have a get that asks the leader alone.
func measureLeaderOnlyGets(t *trial, p report.Point) {
	strongest := t.table.Samples(at(oneGet.Workload, p.Callers), t.system.name)
	if t.system.api == client.NATSAPI && strongest != nil {
		// That is the same request, which should not get two results.
		t.table.Add(p, t.system.name, strongest[t.round])
	} else if t.system.api == client.NATSAPI || t.system.api == client.DEngineAPI {
		getAny(client.LeaderOnly).measure(t, p)
	}
}

func (t *trial) withCPU(run func() load.Result) report.Sample {
	servers, own := t.cluster.CPUTime(), process.OwnCPUTime()
	result := run()
	t.logFailures(result)
	requests := float64(max(result.Succeeded, 1))
	return report.Sample{
		report.Throughput: result.PerSecond, report.P50: inMicroseconds(result.Median), report.P99: inMicroseconds(result.P99),
		report.ServerCPU: inMicroseconds(t.cluster.CPUTime()-servers) / requests,
		report.ClientCPU: inMicroseconds(process.OwnCPUTime()-own) / requests,
		report.Failed:    float64(result.Failed),
	}
}

// Adds the servers' present memory to a sample, and the sample to the table.
func (t *trial) recordWithMemory(p report.Point, s report.Sample) {
	for _, member := range t.cluster.Members {
		usage := member.Process.Usage()
		s[report.Anonymous] += inMebibytes(usage.Anonymous)
		s[report.Resident] += inMebibytes(usage.Anonymous + usage.File)
	}
	t.add(p, s, slices.DeleteFunc(slices.Clone(t.rows), func(row report.Row) bool { return row.Point != p })...)
}

// Returns the next value of a watched key.
type watch func() ([]byte, error)

func (t *trial) watch(ctx context.Context, c client.Client, key string) watch {
	next, err := c.Watch(ctx, key)
	t.check("open a watch", err)
	return next
}

// Returns the time from the start of a put until all watches of its key have the value.
func (t *trial) timeToDeliver(ctx context.Context, writer client.Client, key string, watches ...watch) time.Duration {
	written, acknowledged, began := load.RandomBytes(valueBytes), make(chan struct{}), time.Now()
	// The events may arrive before the put's response.
	go func() {
		t.check("put a watched key", writer.Put(ctx, key, written))
		close(acknowledged)
	}()
	receive := func(i int) {
		for seen := []byte(nil); !bytes.Equal(seen, written); {
			var err error
			seen, err = watches[i]()
			t.check("receive a watch event", err)
		}
	}
	if len(watches) == 1 {
		receive(0)
	} else {
		together(len(watches), receive)
	}
	took := time.Since(began)
	<-acknowledged
	return took
}

func latencies(times []time.Duration) report.Sample {
	return report.Sample{report.P50: inMicroseconds(load.Percentile(times, 50)), report.P99: inMicroseconds(load.Percentile(times, 99))}
}
