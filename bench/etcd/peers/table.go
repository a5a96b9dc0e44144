package main

import (
	"fmt"
	"slices"
	"strings"

	"d-engine/bench/etcd/internal/summary"
)

type row struct {
	label  string
	point  point
	metric metric
}

var rows = []row{
	{"puts/s, 64 connections", puts, throughput},
	{"one put, median", onePut, p50},
	{"strongest gets/s, 64 connections", strongestGets, throughput},
	{"one strongest get, median", oneGet, p50},
	{"weakest gets/s, 64 connections", weakestGets, throughput},
	{"put until a follower's watch has it, median", followerWatch, p50},
	{"client's CPU per put, 64 connections", puts, clientCPU},
	{"servers' anonymous memory after the load", atRest, anonymous},
	{"servers' CPU per put, 64 connections", puts, serverCPU},
	{"servers' CPU per strongest get, 64 connections", strongestGets, serverCPU},
	{"servers' CPU per put, one connection", onePut, serverCPU},
	{"servers' CPU per strongest get, one connection", oneGet, serverCPU},
	{"puts/s to one key, 64 connections", hotKey, throughput},
	{"SIGKILL of the leader until the next put", failover, p50},
	{"servers' resident memory with many keys", manyKeys, resident},
	{"restart with many keys", restart, p50},
	{"servers' resident memory under churn", churn, resident},
	{"servers' disk use under churn", churn, disk},
}

// One table: a subject beside its rivals.
type comparison struct {
	title, subject string
	rivals         []string
	ratioHeading   string
}

var comparisons = []comparison{
	{"Each system through its own client", dEngine, []string{etcd, zooKeeper, natsKV}, "d-engine ÷ best peer"},
	{"Through etcd's client", dEngine + viaEtcdAPI, []string{etcd}, "d-engine ÷ etcd"},
	{"Two binaries", dEngine, []string{before}, "d-engine ÷ before"},
	{"Two binaries through etcd's client", dEngine + viaEtcdAPI, []string{before + viaEtcdAPI}, "d-engine ÷ before"},
}

// Returns the comparisons for which the subject and a rival were measured.
func (r *report) comparisons() []comparison {
	return slices.DeleteFunc(slices.Clone(comparisons), func(c comparison) bool {
		return len(named(r.systems, c.subject)) == 0 || len(named(r.systems, c.rivals...)) == 0
	})
}

func (r *report) markdown() string {
	var text strings.Builder
	left := slices.Clone(r.systems)
	for _, c := range r.comparisons() {
		names := append([]string{c.subject}, c.rivals...)
		text.WriteString(r.table(c, named(r.systems, names...)))
		left = slices.DeleteFunc(left, func(s system) bool { return slices.Contains(names, s.name) })
	}
	if len(left) > 0 {
		text.WriteString(r.table(comparison{title: "Without a comparison", ratioHeading: "ratio"}, left))
	}
	return text.String()
}

func (r *report) table(c comparison, columns []system) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\n### %s\n\n| measurement |", c.title)
	for _, system := range columns {
		fmt.Fprintf(&text, " %s |", system.heading())
	}
	fmt.Fprintf(&text, " %s |\n|%s\n", c.ratioHeading, strings.Repeat(" --- |", len(columns)+2))
	for _, row := range rows {
		if r.results[row.point] == nil {
			continue
		}
		text.WriteString("| " + row.label)
		for _, system := range columns {
			series := r.results[row.point][system.name]
			text.WriteString(" | " + row.metric.format(series.overall(row.metric)))
			if failures := series.overall(failed); failures > 0 {
				fmt.Fprintf(&text, ", %.0f failed", failures)
			}
		}
		fmt.Fprintf(&text, " | %s |\n", formatRatios(r.ratios(c, row)))
	}
	return text.String()
}

// Divides the subject's result by the best rival's within each round, because the machine may be slower in the next.
func (r *report) ratios(c comparison, row row) (ratios []float64) {
	results, best := r.results[row.point], slices.Min[[]float64]
	if row.metric == throughput {
		best = slices.Max
	}
	for round, ours := range results[c.subject] {
		var theirs []float64
		for _, rival := range named(r.systems, c.rivals...) {
			theirs = append(theirs, results[rival.name][round][row.metric])
		}
		if best(theirs) > 0 {
			ratios = append(ratios, ours[row.metric]/best(theirs))
		}
	}
	return ratios
}

func formatRatios(ratios []float64) string {
	switch len(ratios) {
	case 0:
		return "n/a"
	case 1:
		return summary.Ratio(ratios[0])
	}
	return fmt.Sprintf("%s (%.2f–%.2f)", summary.Ratio(summary.Median(ratios)), slices.Min(ratios), slices.Max(ratios))
}
