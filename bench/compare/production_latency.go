package main

import (
	"fmt"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/report"
)

var latencyPart = part{
	name:  "latency",
	title: "Latency at a fixed request rate",
	describe: func(s *settings) string {
		return s.describeZones() + "\nOne client sends requests at a fixed rate (open loop). Gets are linearizable."
	},
	measure: measureLatency,
	draw:    drawLatency,
}

// Puts come first, because they create the keys that gets read.
var putAndGet = []string{"put", "get"}

func measureLatency(t *trial) {
	t.startAcrossZones(cluster.Options{})
	defer t.stop()
	client := t.generator(t.system.api, 1)
	defer client.Stop()
	for _, operation := range putAndGet {
		for _, rate := range t.rates {
			result := t.runAndRecordCPU(latencyLabel(operation, rate), client, job{
				Operation: operation, Prefix: keyPrefix, Keys: 1000, ValueBytes: valueBytes, PerSecond: rate, Duration: t.duration,
			})
			median, p99 := latencyLabels(operation, rate)
			t.record(median, report.Milliseconds, inMilliseconds(result.Median), result.Failed)
			t.record(p99, report.Milliseconds, inMilliseconds(result.P99), result.Failed)
		}
	}
}

func latencyLabel(operation string, rate int) string {
	return fmt.Sprintf("%s at %d/s", operation, rate)
}

func latencyLabels(operation string, rate int) (median, p99 string) {
	label := latencyLabel(operation, rate)
	return label + ", median", label + ", p99"
}
