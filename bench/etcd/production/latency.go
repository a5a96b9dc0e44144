package main

import (
	"fmt"

	"d-engine/bench/etcd/internal/load"
)

var latencyPart = part{
	name:  "latency",
	title: "Latency at a fixed request rate",
	describe: func(s *settings) string {
		return s.describeZones() + "\nOne client sends requests at a fixed rate (open loop). Gets are linearizable."
	},
	measure: measureLatency,
}

// Puts come first, because they create the keys that gets read.
var putAndGet = []load.Operation{load.Put, load.Get}

func measureLatency(t *trial) {
	t.start(conditions{acrossZones: true})
	defer t.stop()
	client := t.generator(t.system.api, 1)
	defer client.Stop()
	for _, operation := range putAndGet {
		for _, rate := range t.rates {
			result := t.runAndRecordCPU(latencyLabel(operation, rate), client, load.Job{
				Operation: operation, Prefix: keyPrefix, Keys: 1000, ValueBytes: valueBytes, PerSecond: rate, Duration: t.duration,
			})
			median, p99 := latencyRows(operation, rate)
			t.record(median, inMilliseconds(result.Median), result.Failed)
			t.record(p99, inMilliseconds(result.P99), result.Failed)
		}
	}
}

func latencyLabel(operation load.Operation, rate int) string {
	return fmt.Sprintf("%s at %d/s", operation, rate)
}

func latencyRows(operation load.Operation, rate int) (median, p99 row) {
	label := latencyLabel(operation, rate)
	return row{label + ", median", milliseconds, compared}, row{label + ", p99", milliseconds, compared}
}
