package main

import (
	"cmp"
	"context"
	"sync"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

var neighbourPart = part{
	name:  "neighbour",
	title: "A noisy neighbour",
	describe: func(*settings) string {
		return "No delays are injected. The victim sends 100 puts/s, and the neighbour runs in another process.\n" +
			"The neighbour loads, lists and compares through etcd's client, and puts through the column's client."
	},
	measure: measureNeighbours,
}

const (
	dataPrefix = keyPrefix + "data/"
	dataKeys   = 100_000
)

// A client that competes with the victim.
type neighbour struct {
	name, label string
	// The neighbour's load. A neighbour without callers is idle while the victim is measured.
	job job
	// The neighbour's API, if it is not the victim's.
	api client.API
	// Whether the store must contain the data keys.
	needsData bool
}

func (n neighbour) String() string { return n.name }

// The order matters: "loaded" must be the first to need data, and large values leave the most work behind.
var neighbours = []neighbour{
	{name: "none", label: "is idle"},
	{name: "loaded", label: "has just loaded 100 MB", needsData: true},
	{
		name: "lists", label: "lists 100 MB, 6 at a time", api: client.EtcdAPI, needsData: true,
		job: job{Operation: "list", Prefix: dataPrefix, Callers: 6},
	},
	{
		name: "compares", label: "compares 100 000 keys per transaction, 16 at a time", api: client.EtcdAPI, needsData: true,
		job: job{Operation: "compare", Prefix: dataPrefix, ValueBytes: 1, Callers: 16},
	},
	{
		name: "small-puts", label: "has 4000 small puts in flight",
		job: job{Operation: "put", Prefix: keyPrefix + "small/", Keys: 4000, ValueBytes: valueBytes, Callers: 4000},
	},
	{
		name: "large-puts", label: "writes 1 MiB values, 48 at a time",
		job: job{Operation: "put", Prefix: keyPrefix + "large/", Keys: 48, ValueBytes: 1 << 20, Callers: 48},
	},
}

func measureNeighbours(t *trial) {
	t.start(cluster.Options{})
	defer t.stop()
	victim := t.generator(t.system.api, 1)
	defer victim.Stop()
	hasData := false
	for _, n := range t.neighbours {
		awaitRecovery(t)
		var theirs load.Result
		if n.needsData && !hasData {
			began := time.Now()
			t.fill(dataPrefix, dataKeys, 1<<10, t.target.Endpoints...)
			theirs.PerSecond, hasData = dataKeys/time.Since(began).Seconds(), true
		}
		// At 100 requests/s, a p99 needs more time than the other measurements do.
		duration := 2 * t.duration
		var competing sync.WaitGroup
		if n.job.Callers > 0 {
			other := t.generator(cmp.Or(n.api, t.system.api), 1)
			n.job.Duration = duration
			competing.Go(func() {
				defer other.Stop()
				theirs = other.run(n.job)
			})
		}
		var disk load.Result
		competing.Go(func() { disk = t.probeDisk(duration) })
		ours := victim.run(job{
			Operation: "put", Prefix: keyPrefix + "victim", ValueBytes: valueBytes, PerSecond: 100, Duration: duration,
		})
		competing.Wait()
		label := "neighbour " + n.label
		t.record(label+": victim's p99", report.Milliseconds, inMilliseconds(ours.P99), ours.Failed)
		t.recordControl(label+": p99 of a plain fsync", report.Milliseconds, inMilliseconds(disk.P99), disk.Failed)
		if n.job.Callers > 0 || n.needsData {
			t.record(label+": neighbour's throughput", report.Throughput, theirs.PerSecond, theirs.Failed)
		}
	}
}

// Waits until every member has applied the previous neighbour's requests, including those that timed out.
func awaitRecovery(t *trial) {
	for _, endpoint := range t.target.Endpoints {
		client := t.admin(endpoint)
		process.Await(t.system.name+" to recover from a neighbour", func(ctx context.Context) error {
			_, err := client.Put(ctx, warmUpKey, "x")
			return err
		})
		client.Close()
	}
	time.Sleep(time.Second)
}
