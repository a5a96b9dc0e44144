package report

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
)

// Report is the content of a JSON file: an array with an entry for each cell of each table.
type Report []*Table

// What an entry has besides the medians of its metrics.
type entry struct {
	Table, Workload, Column, Version, Machine, Command string
	Callers                                            int
	Rounds                                             []Sample
}

// Load reads a report. A file that is missing or empty has no tables.
func Load(path string) (r Report, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(text) == 0 {
		return nil, nil
	}
	var entries []entry
	if err == nil {
		err = json.Unmarshal(text, &entries)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the report %s: %w", path, err)
	}
	for _, e := range entries {
		t := r.Table(e.Table)
		if t.Points == nil {
			t.Machine, t.Command, r = e.Machine, e.Command, append(r, t)
		}
		if column := (Column{e.Column, e.Version}); !slices.Contains(t.Columns, column) {
			t.Columns = append(t.Columns, column)
		}
		for _, sample := range e.Rounds {
			t.Add(Point{e.Workload, e.Callers}, e.Column, sample)
		}
	}
	return r, nil
}

// Table returns the table of that name, or else an empty one.
func (r Report) Table(name string) *Table {
	if i := slices.IndexFunc(r, func(t *Table) bool { return t.Name == name }); i >= 0 {
		return r[i]
	}
	return &Table{Name: name}
}

// Save adds the table to a report, in place of the table of the same name.
func (t *Table) Save(path string) error {
	r, err := Load(path)
	if err != nil {
		return err
	}
	if i := slices.Index(r, r.Table(t.Name)); i >= 0 {
		r[i] = t
	} else {
		r = append(r, t)
	}
	var lines [][]byte
	for _, t := range r {
		for _, p := range t.Points {
			for _, column := range t.Columns {
				if t.Samples(p, column.Name) == nil {
					continue
				}
				line, err := json.Marshal(t.entry(p, column))
				if err != nil {
					return fmt.Errorf("cannot write %q of %s to the report: %w", p.Workload, column.Name, err)
				}
				lines = append(lines, line)
			}
		}
	}
	// An interrupted run must leave the results so far.
	if err := os.WriteFile(path+".new", fmt.Appendf(nil, "[\n%s\n]\n", bytes.Join(lines, []byte(",\n"))), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func (t *Table) entry(p Point, c Column) map[Metric]any {
	e := map[Metric]any{
		"table": t.Name, "machine": t.Machine, "command": t.Command,
		"workload": p.Workload, "callers": p.Callers, "column": c.Name, "system": c.system(), "version": c.Version,
	}
	var rounds []Sample
	for _, sample := range t.Samples(p, c.Name) {
		sample = maps.Clone(sample)
		for m := range sample {
			sample[m], e[m] = shorten(sample[m]), shorten(t.Value(p, c.Name, m))
		}
		rounds = append(rounds, sample)
	}
	e["rounds"] = rounds
	return e
}

func shorten(value float64) float64 {
	short, _ := strconv.ParseFloat(strconv.FormatFloat(value, 'g', 6, 64), 64)
	return short
}
