package matrix

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"d-engine/bench/compare/internal/report"
)

// Results are the cells of one run, and its conditions.
type Results struct {
	Versions []string `json:"versions"`
	Machine  string   `json:"machine"`
	Command  string   `json:"command"`
	Cells    []Cell   `json:"cells"`
}

// Load reads the file that [Results.Save] has written. A missing file has no cells.
func Load(path string) (r Results, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return r, fmt.Errorf("cannot read the results %s: %w", path, err)
	}
	return r, nil
}

// Save writes the results as JSON, with a line for each cell.
func (r Results) Save(path string) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	const cellStart = `{"measurement":`
	return os.WriteFile(path, append(bytes.ReplaceAll(text, []byte(cellStart), []byte("\n"+cellStart)), '\n'), 0o644)
}

// Err returns an error if a cell has failed.
func (r Results) Err() error {
	if cells := r.where(func(c Cell) bool { return c.verdict() == failed }); cells != nil {
		return fmt.Errorf("%d of %d cells have failed: see the summary", len(cells), len(r.Cells))
	}
	return nil
}

func (r Results) where(wanted func(Cell) bool) (cells []Cell) {
	for _, cell := range r.Cells {
		if wanted(cell) {
			cells = append(cells, cell)
		}
	}
	return cells
}

// Table returns all cells as Markdown: first the comparisons, and then the requests and commits.
func (r Results) Table() string {
	var comparisons, traffic [][]string
	for _, c := range r.Cells {
		if c.Unit != Requests {
			comparisons = append(comparisons, comparison(c))
		} else if c.Ours != nil {
			var methods []string
			for _, method := range slices.Sorted(maps.Keys(c.Ours.Methods)) {
				methods = append(methods, method+" "+c.Unit.format(c.Ours.Methods[method]))
			}
			traffic = append(traffic, []string{
				c.Measurement, c.Interface, c.Unit.format(c.Ours.Value), c.Unit.format(c.Ours.Commits), strings.Join(methods, ", "),
			})
		}
	}
	return paragraphs(
		"A ratio above 1 means that d-engine is worse. CPU time is that of the client + that of the servers.\n",
		table(comparisons, "measurement", "interface", "d-engine", "best peer", "peer", "ratio", "verdict", "d-engine's CPU time", "peer's CPU time"),
		table(traffic, "measurement", "interface", "requests", "commits", "requests by method"),
	)
}

func comparison(c Cell) []string {
	var ours, theirs, peer, ratio, ourCPU, theirCPU string
	cpu := func(r *Result) string {
		if r.ClientCPU == 0 {
			return ""
		}
		return Seconds.format(r.ClientCPU) + " + " + Seconds.format(r.ServerCPU)
	}
	if c.Ours != nil {
		ours, ourCPU = c.Unit.format(c.Ours.Value), cpu(c.Ours)
	}
	if c.Peer != nil {
		theirs, theirCPU, peer = c.Unit.format(c.Peer.Value), cpu(c.Peer), c.Peer.Library
	}
	if c.Ours != nil && c.Peer != nil {
		ratio = c.ratio()
	}
	return []string{c.Measurement, c.Interface, ours, theirs, peer, ratio, string(c.verdict()), ourCPU, theirCPU}
}

// Summary returns Markdown with the verdicts of each interface, and the lost and failed cells. It is empty without cells.
func (r Results) Summary() string {
	if r.Cells == nil {
		return ""
	}
	compared := r.where(func(c Cell) bool { return c.Unit != Requests || c.verdict() == failed })
	verdicts, headings := []verdict{won, tied, lost, noPeer, notMeasured, failed}, []string{"interface"}
	count := func(name string, cells []Cell) []string {
		row := []string{name}
		for _, v := range verdicts {
			row = append(row, fmt.Sprint(len(Results{Cells: cells}.where(func(c Cell) bool { return c.verdict() == v }))))
		}
		return row
	}
	for _, v := range verdicts {
		headings = append(headings, string(v))
	}
	var counts [][]string
	for _, cells := range group(compared, func(c Cell) string { return c.Interface }) {
		counts = append(counts, count(cells[0].Interface, cells))
	}
	byMeasurement := func(wanted func(Cell) bool, describe func(Cell) string) (rows [][]string) {
		for _, cells := range group(r.where(wanted), func(c Cell) string { return c.Measurement }) {
			var texts []string
			for _, cell := range cells {
				texts = append(texts, cell.Interface+" "+strings.ReplaceAll(describe(cell), "|", `\|`))
			}
			rows = append(rows, []string{cells[0].Measurement, strings.Join(texts, ", ")})
		}
		return rows
	}
	losses := byMeasurement(func(c Cell) bool { return c.verdict() == lost }, func(c Cell) string {
		return fmt.Sprintf("%s (%s, %s)", c.ratio(), c.Unit.format(c.Ours.Value), c.Peer.Library)
	})
	failures := byMeasurement(func(c Cell) bool { return c.verdict() == failed }, func(c Cell) string {
		return "(" + strings.Join(c.Failures, "; ") + ")"
	})
	return paragraphs(
		fmt.Sprintf("The results are for %s, on %s. A difference of up to %.0f %% is a tie.\n", strings.Join(r.Versions, ", "), r.Machine, 100*tolerance),
		table(append(counts, count("**all**", compared)), headings...),
		table(losses, "lost measurement", "interface and ratio (d-engine's value, best peer)"),
		table(failures, "failed measurement", "interface (library and cause)"),
		fmt.Sprintf("Command: `%s`.\n", r.Command),
	)
}

// Groups cells by a key, in the order of their first occurrence.
func group(cells []Cell, key func(Cell) string) (groups [][]Cell) {
	for _, cell := range cells {
		if i := slices.IndexFunc(groups, func(g []Cell) bool { return key(g[0]) == key(cell) }); i >= 0 {
			groups[i] = append(groups[i], cell)
		} else {
			groups = append(groups, []Cell{cell})
		}
	}
	return groups
}

// Returns a Markdown table, or "" if it would have no rows.
func table(rows [][]string, headings ...string) string {
	if rows == nil {
		return ""
	}
	text := report.Line(headings) + report.Line(slices.Repeat([]string{"---"}, len(headings)))
	for _, row := range rows {
		text += report.Line(row)
	}
	return text
}

func paragraphs(texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(text string) bool { return text == "" }), "\n")
}
