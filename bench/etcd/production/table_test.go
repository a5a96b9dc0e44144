package main

import (
	"encoding/xml"
	"strings"
	"testing"
)

// The median of the ratios is 2, but the ratio of the medians would be 1.5.
func TestTableComparesWithEtcdWithinEachRound(t *testing.T) {
	table, puts := newTable(systems), row{"puts", perSecond, compared}
	for _, round := range [][2]float64{{10_000, 20_000}, {20_000, 80_000}, {30_000, 30_000}} {
		table.add(puts, baseline, sample{value: round[0]})
		table.add(puts, "d-engine", sample{value: round[1], failed: 1})
	}
	table.add(row{"delay", milliseconds, control}, baseline, sample{value: 2})
	table.add(row{"delay", milliseconds, control}, "d-engine", sample{value: 9.999})
	want := `| measurement | etcd | d-engine, its own client |
| --- | --- | --- |
| puts | 20 000/s | 30 000/s (2.00×), 3 failed |
| delay | 2.00 ms | 10.0 ms |
`
	if got := table.markdown(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestTableHasNoRatioIfEtcdCompletedNothing(t *testing.T) {
	table, puts := newTable(systems), row{"puts", perSecond, compared}
	table.add(puts, baseline, sample{failed: 16})
	table.add(puts, "d-engine", sample{value: 120})
	if got := table.markdown(); !strings.Contains(got, "| puts | 0/s, 16 failed | 120/s |") {
		t.Errorf("got\n%s", got)
	}
}

func TestTableJoinsTheRowsOfALineAndMarksLowerBounds(t *testing.T) {
	table, elections, gap := newTable(systems), row{"hang, elections", count, control}, row{"hang, gap", seconds, control}
	table.join("hang", elections, gap)
	table.add(elections, baseline, sample{value: 1})
	table.add(elections, "d-engine", sample{value: 12})
	table.add(gap, "d-engine", sample{value: 30, isLowerBound: true})
	table.add(gap, baseline, sample{value: 1.5})
	if got := table.markdown(); !strings.HasSuffix(got, "--- |\n| hang | 1 / 1.50 s | 12 / ≥ 30.0 s |\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestPictureIsValidWithOneRateAndEqualLatencies(t *testing.T) {
	table := newTable(systems)
	for _, operation := range putAndGet {
		median, p99 := latencyRows(operation, 100)
		for _, system := range systems {
			table.add(median, system.name, sample{value: 10})
			table.add(p99, system.name, sample{value: 5000})
		}
	}
	picture := drawLatency(table, []int{100})
	var svg struct {
		Lines []struct{} `xml:"g>polyline"`
	}
	if err := xml.Unmarshal([]byte(picture), &svg); err != nil || len(svg.Lines) != 4*len(systems) || strings.Contains(picture, "NaN") {
		t.Errorf("error %v and %d lines in\n%s", err, len(svg.Lines), picture)
	}
}
