// Package report holds the results of all benchmarks, and writes them as Markdown and as JSON.
package report

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// Point is a workload and its number of callers, which is 0 if it has none or the workload's name says it.
type Point struct {
	Workload string
	Callers  int
}

// Sample is the result of one measurement.
type Sample map[Metric]float64

// Column is a server and the client that calls it.
type Column struct {
	// Name is the name in -systems, and Version is the server's, such as "etcd 3.7.3".
	Name, Version string
}

// Several columns may have one version of d-engine, so those go by their names.
func (c Column) system() string {
	if strings.HasPrefix(c.Version, "d-engine") {
		return c.Name
	}
	return c.Version
}

// Heading returns the column's title.
func (c Column) Heading() string {
	return strings.NewReplacer("/etcd-api", ", etcd's client", "plain", "plain build").Replace(c.system())
}

// Row is a line of a table. The values of several metrics are separated by slashes.
type Row struct {
	Label   string
	Point   Point
	Metrics []Metric
	// NoRatio marks a check that the systems had the same conditions, a limit of the machine, or a count.
	NoRatio bool
}

// Ratio is a column that divides the results of the subject by those of the best rival.
type Ratio struct {
	Heading, Subject string
	Rivals           []string
}

type cell struct {
	point  Point
	column string
}

// Table has the results of one part of a benchmark.
type Table struct {
	Name, Machine, Command string
	Columns                []Column
	// Points are in the order of their first samples.
	Points []Point
	// Rows are those that [Table.Add] was given. The JSON report does not keep them.
	Rows []Row

	// Systems that are measured together add their samples concurrently.
	mutex sync.Mutex
	// The samples of each cell, by round.
	samples map[cell][]Sample
}

// Add adds the sample of a column's next round, and the rows that show it.
func (t *Table) Add(p Point, column string, s Sample, rows ...Row) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.samples == nil {
		t.samples = map[cell][]Sample{}
	}
	if !slices.Contains(t.Points, p) {
		t.Points, t.Rows = append(t.Points, p), append(t.Rows, rows...)
	}
	t.samples[cell{p, column}] = append(t.samples[cell{p, column}], s)
}

// Samples returns the samples of a cell, by round.
func (t *Table) Samples(p Point, column string) []Sample { return t.samples[cell{p, column}] }

// Value returns the median over the rounds of a cell that has samples, except that [Failed] and [LowerBound] are sums.
func (t *Table) Value(p Point, column string, m Metric) float64 {
	var values []float64
	var sum float64
	for _, sample := range t.Samples(p, column) {
		values, sum = append(values, sample[m]), sum+sample[m]
	}
	if m == Failed || m == LowerBound {
		return sum
	}
	return Median(values)
}

// Measured returns the columns that have results, in the order of the names. Without names, it returns all of those.
func (t *Table) Measured(names ...string) []Column {
	columns := slices.DeleteFunc(slices.Clone(t.Columns), func(c Column) bool {
		return names != nil && !slices.Contains(names, c.Name) ||
			!slices.ContainsFunc(t.Points, func(p Point) bool { return t.Samples(p, c.Name) != nil })
	})
	slices.SortStableFunc(columns, func(a, b Column) int { return slices.Index(names, a.Name) - slices.Index(names, b.Name) })
	return columns
}

// Comparable returns the ratios for which the subject and a rival were measured.
func (t *Table) Comparable(ratios []Ratio) []Ratio {
	return slices.DeleteFunc(slices.Clone(ratios), func(r Ratio) bool {
		return len(t.Measured(r.Subject)) == 0 || len(t.Measured(r.Rivals...)) == 0
	})
}

// Ratios divides the row's first metric within each round, because the machine may be slower in the next.
func (t *Table) Ratios(r Ratio, row Row) (ratios []float64) {
	metric, best := row.Metrics[0], slices.Min[[]float64]
	if metric == Throughput {
		best = slices.Max
	}
	for round, ours := range t.Samples(row.Point, r.Subject) {
		var theirs []float64
		for _, rival := range r.Rivals {
			if samples := t.Samples(row.Point, rival); round < len(samples) {
				theirs = append(theirs, samples[round][metric])
			} else if samples != nil {
				// The run ended within this round, so its best rival is unknown.
				return ratios
			}
		}
		if theirs != nil && best(theirs) > 0 {
			ratios = append(ratios, ours[metric]/best(theirs))
		}
	}
	return ratios
}

// View selects what a Markdown table shows. Rows, columns and ratios without results are left out.
type View struct {
	Rows []Row
	// Columns has names. If it is nil, all columns are shown.
	Columns []string
	Ratios  []Ratio
	// Digits is the number of significant digits.
	Digits int
}

// Markdown returns a table, or "" if it would have no rows.
func (t *Table) Markdown(v View) string {
	columns, ratios := t.Measured(v.Columns...), t.Comparable(v.Ratios)
	var body strings.Builder
	for _, row := range v.Rows {
		if !slices.ContainsFunc(columns, func(c Column) bool { return t.Samples(row.Point, c.Name) != nil }) {
			continue
		}
		cells := []string{row.Label}
		for _, column := range columns {
			cells = append(cells, t.format(row, column.Name, v.Digits))
		}
		for _, ratio := range ratios {
			if row.NoRatio {
				cells = append(cells, "")
			} else {
				cells = append(cells, FormatRatios(t.Ratios(ratio, row), v.Digits))
			}
		}
		body.WriteString(Line(cells))
	}
	if body.Len() == 0 {
		return ""
	}
	headings := []string{"measurement"}
	for _, column := range columns {
		headings = append(headings, column.Heading())
	}
	for _, ratio := range ratios {
		headings = append(headings, ratio.Heading)
	}
	return Line(headings) + Line(slices.Repeat([]string{"---"}, len(headings))) + body.String()
}

// Line returns a line of a Markdown table.
func Line(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

// Formats a cell as its medians, and the failed requests of all rounds.
func (t *Table) format(row Row, column string, digits int) string {
	if t.Samples(row.Point, column) == nil {
		return "n/a"
	}
	var values []string
	for _, metric := range row.Metrics {
		text := metric.Format(t.Value(row.Point, column, metric), digits)
		if metric == Seconds && t.Value(row.Point, column, LowerBound) > 0 {
			text = "≥ " + text
		}
		values = append(values, text)
	}
	text := strings.Join(values, " / ")
	if failed := t.Value(row.Point, column, Failed); failed > 0 {
		text += fmt.Sprintf(", %.0f failed", failed)
	}
	return text
}
