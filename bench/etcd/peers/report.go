package main

import (
	"encoding/json"

	"d-engine/bench/etcd/internal/summary"
)

// The name of a number in the JSON report. The servers' CPU time, memory and disk use are sums over the members.
type metric string

const (
	throughput metric = "ops_per_s"
	p50        metric = "p50_us"
	p99        metric = "p99_us"
	serverCPU  metric = "cpu_us_per_op"
	clientCPU  metric = "client_cpu_us_per_op"
	resident   metric = "rss_mib"
	anonymous  metric = "anonymous_mib"
	disk       metric = "disk_mib"
	failed     metric = "failed"
)

func (m metric) format(value float64) string {
	switch m {
	case p50, p99:
		return summary.Number(value/1000) + " ms"
	case serverCPU, clientCPU:
		return summary.Number(value) + " µs"
	case resident, anonymous, disk:
		return summary.Number(value) + " MiB"
	}
	return summary.Number(value)
}

// The result of one measurement.
type sample map[metric]float64

// The samples of one system at one point, by round.
type series []sample

// Returns the median, except that failed requests are added up.
func (s series) overall(m metric) float64 {
	var values []float64
	var sum float64
	for _, sample := range s {
		values, sum = append(values, sample[m]), sum+sample[m]
	}
	if m == failed {
		return sum
	}
	return summary.Median(values)
}

// All results of a run.
type report struct {
	systems []system
	points  []point
	// The inner key is the system's name.
	results map[point]map[string]series
}

func newReport(systems []system) *report {
	return &report{systems: systems, results: map[point]map[string]series{}}
}

func (r *report) add(p point, system string, s sample) {
	if r.results[p] == nil {
		r.points, r.results[p] = append(r.points, p), map[string]series{}
	}
	r.results[p][system] = append(r.results[p][system], s)
}

func (r *report) json() ([]byte, error) {
	entries := []map[metric]any{}
	for _, p := range r.points {
		for _, system := range r.systems {
			series := r.results[p][system.name]
			entry := map[metric]any{
				"workload": p.workload, "callers": p.callers, "system": system.heading(), "version": system.version,
				// Every entry of earlier releases' reports has these.
				throughput: 0, p50: 0, p99: 0, resident: 0, serverCPU: 0,
			}
			for m := range series[0] {
				entry[m] = series.overall(m)
			}
			entries = append(entries, entry)
		}
	}
	text, err := json.MarshalIndent(entries, "", "  ")
	return append(text, '\n'), err
}
