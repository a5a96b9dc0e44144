package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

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
	// A check that the systems had the same conditions, a limit of the machine, or a result that needs no ratio.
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
	// Whether the measurement ended before the event that it waited for.
	isLowerBound bool
}

// A line of the printed table. It shows one row, or several whose values are separated by slashes.
type line struct {
	label string
	rows  []row
}

type cell struct {
	row    row
	system string
}

// The results of one part, with a column for each system.
type table struct {
	systems []system
	// Systems that are measured together add their samples concurrently.
	mutex sync.Mutex
	lines []line
	// The samples of each cell, by round.
	samples map[cell][]sample
}

func newTable(systems []system) *table {
	return &table{systems: systems, samples: map[cell][]sample{}}
}

// Shows these rows in one line, unless the first has a line already.
func (t *table) join(label string, rows ...row) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if !slices.ContainsFunc(t.lines, func(l line) bool { return slices.Contains(l.rows, rows[0]) }) {
		t.lines = append(t.lines, line{label, rows})
	}
}

func (t *table) add(row row, system string, s sample) {
	t.join(row.label, row)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.samples[cell{row, system}] = append(t.samples[cell{row, system}], s)
}

// Returns the systems that have results.
func (t *table) columns() []system {
	return slices.DeleteFunc(slices.Clone(t.systems), func(s system) bool {
		return !slices.ContainsFunc(t.lines, func(l line) bool { return t.samples[cell{l.rows[0], s.name}] != nil })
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
	for _, line := range t.lines {
		fmt.Fprintf(&text, "| %s |", line.label)
		for _, system := range columns {
			var values []string
			for _, row := range line.rows {
				values = append(values, t.format(cell{row, system.name}))
			}
			fmt.Fprintf(&text, " %s |", strings.Join(values, " / "))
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
	if slices.ContainsFunc(samples, func(s sample) bool { return s.isLowerBound }) {
		text = "≥ " + text
	}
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
