package main

import (
	"context"
	"sync"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/report"
)

func measureFailover(t *trial, p report.Point) {
	t.disconnect()
	var times []time.Duration
	for range t.kills {
		leader := t.leader()
		t.cluster.Members[leader].Process.Kill()
		times = append(times, t.timeToFirstPut())
		t.cluster.StartMember(leader)
		t.awaitMembers()
	}
	t.recordWithMemory(p, latencies(times))
}

// Measures the memory that -keys keys take, and a restart of all members with them.
func (t *trial) measureManyKeys() {
	t.startWithClients(cluster.Options{}, t.keys)
	defer t.stop()
	t.recordWithMemory(manyKeys, report.Sample{})
	t.disconnect()
	for _, member := range t.cluster.Members {
		member.Process.Terminate(syscall.SIGTERM)
	}
	t.cluster.Start()
	t.recordWithMemory(fullRestart, latencies([]time.Duration{t.timeToFirstPut()}))
}

// Overlapping attempts by new clients keep a library's back-off and timeouts out of the result.
func (t *trial) timeToFirstPut() time.Duration {
	const interval, limit = 25 * time.Millisecond, 5 * time.Minute
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	began, accepted, ticks := time.Now(), make(chan struct{}), time.Tick(interval)
	accept := sync.OnceFunc(func() { close(accepted) })
	for number := 0; ; number++ {
		attempts.Go(func() {
			if t.probe(ctx, number%cluster.Size) == nil {
				accept()
			}
		})
		select {
		case <-accepted:
			return time.Since(began)
		case <-ticks:
			t.check("put a key after the outage", ctx.Err())
		}
	}
}
