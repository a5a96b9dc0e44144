package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"d-engine/bench/etcd/internal/summary"
)

// The suffix of a value.
type unit string

const (
	milliseconds unit = " ms"
	seconds      unit = " s"
	perSecond    unit = "/s"
	cores        unit = " cores"
	kibibytes    unit = " KiB"
	count        unit = ""
)

// Formats a count exactly, and any other value with three significant digits.
func (u unit) format(value float64) string {
	if u == count {
		return strconv.FormatFloat(value, 'f', -1, 64) + string(u)
	}
	return summary.Number(value) + string(u)
}

type role int

const (
	// A result, which is shown with its ratio to the baseline.
	compared role = iota
	// A check that the systems had the same conditions, or a limit of the machine.
	control
)

type row struct {
	label string
	unit  unit
	role  role
}

// The result of one round.
type sample struct {
	value float64
	// The number of failed requests.
	failed int
}

type cell struct {
	row    row
	system string
}

// The results of one part, with a column for each system.
type table struct {
	systems []system
	rows    []row
	// The samples of each cell, by round.
	samples map[cell][]sample
}

func newTable(systems []system) *table {
	return &table{systems: systems, samples: map[cell][]sample{}}
}

func (t *table) add(row row, system string, s sample) {
	if !slices.Contains(t.rows, row) {
		t.rows = append(t.rows, row)
	}
	t.samples[cell{row, system}] = append(t.samples[cell{row, system}], s)
}

// Returns the systems that have results.
func (t *table) columns() []system {
	return slices.DeleteFunc(slices.Clone(t.systems), func(s system) bool {
		return !slices.ContainsFunc(t.rows, func(r row) bool { return t.samples[cell{r, s.name}] != nil })
	})
}

func (t *table) markdown() string {
	columns := t.columns()
	var text strings.Builder
	text.WriteString("| measurement |")
	for _, system := range columns {
		fmt.Fprintf(&text, " %s |", system.heading)
	}
	fmt.Fprintf(&text, "\n|%s\n", strings.Repeat(" --- |", len(columns)+1))
	for _, row := range t.rows {
		fmt.Fprintf(&text, "| %s |", row.label)
		for _, system := range columns {
			fmt.Fprintf(&text, " %s |", t.format(cell{row, system.name}))
		}
		text.WriteString("\n")
	}
	return text.String()
}

// Formats a cell as its median, its ratio to the baseline, and the failed requests of all rounds.
func (t *table) format(c cell) string {
	samples := t.samples[c]
	if samples == nil {
		return "n/a"
	}
	text := c.row.unit.format(t.median(c))
	// Ratios are taken within a round, because the machine may be slower in the next.
	var ratios []float64
	if c.row.role == compared && c.system != baseline {
		for round, theirs := range t.samples[cell{c.row, baseline}] {
			if theirs.value > 0 {
				ratios = append(ratios, samples[round].value/theirs.value)
			}
		}
	}
	if ratios != nil {
		text += " (" + summary.Ratio(summary.Median(ratios)) + ")"
	}
	failed := 0
	for _, sample := range samples {
		failed += sample.failed
	}
	if failed > 0 {
		text += fmt.Sprintf(", %d failed", failed)
	}
	return text
}

// Returns the median over the rounds, of a cell that has samples.
func (t *table) median(c cell) float64 {
	var values []float64
	for _, sample := range t.samples[c] {
		values = append(values, sample.value)
	}
	return summary.Median(values)
}
