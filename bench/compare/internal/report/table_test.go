package report

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var (
	puts       = Point{"put", 64}
	throughput = Row{Label: "puts", Point: puts, Metrics: []Metric{Throughput}}
	toBest     = Ratio{"ratio", "d-engine", []string{"etcd", "nats"}}
)

func newTable(name string) *Table {
	return &Table{Name: name, Machine: "2 cores", Command: "bench all", Columns: []Column{
		{"d-engine", "d-engine 1"}, {"etcd", "etcd 2"}, {"nats", "NATS 3"},
	}}
}

// Two rounds, with another best peer in each.
func twoRounds(name string) *Table {
	table := newTable(name)
	for _, round := range [][]float64{{400, 100, 200}, {200, 400, 100}} {
		for i, value := range round {
			table.Add(puts, table.Columns[i].Name, Sample{Throughput: value, ClientCPU: value, Failed: float64(i / 2)})
		}
	}
	return table
}

func markdown(table *Table, rows ...Row) string {
	return table.Markdown(View{Rows: rows, Ratios: []Ratio{toBest}, Digits: 3})
}

func TestTableComparesWithTheBestPeerOfEachRound(t *testing.T) {
	want := `| measurement | d-engine | etcd 2 | NATS 3 | ratio |
| --- | --- | --- | --- | --- |
| puts | 300/s | 250/s | 150/s, 2 failed | 1.25× (0.500–2.00) |
| client | 300 µs | 250 µs | 150 µs, 2 failed | 3.00× (2.00–4.00) |
| control | 300/s | 250/s | 150/s, 2 failed |  |
`
	got := markdown(twoRounds("peers"), throughput, Row{Label: "client", Point: puts, Metrics: []Metric{ClientCPU}},
		Row{"control", puts, []Metric{Throughput}, true}, Row{Label: "not measured", Metrics: []Metric{P50}})
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

// The median of the ratios is 2, but the ratio of the medians would be 1.5.
func TestRatiosAreTakenWithinEachRound(t *testing.T) {
	table := newTable("peers")
	for _, round := range [][2]float64{{10_000, 20_000}, {20_000, 80_000}, {30_000, 30_000}} {
		table.Add(puts, "etcd", Sample{Throughput: round[0]})
		table.Add(puts, "d-engine", Sample{Throughput: round[1]})
	}
	if got := markdown(table, throughput); !strings.HasSuffix(got, "| puts | 30 000/s | 20 000/s | 2.00× (1.00–4.00) |\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestUnfinishedRoundHasNoRatio(t *testing.T) {
	table := twoRounds("peers")
	table.Add(puts, "d-engine", Sample{Throughput: 900})
	table.Add(puts, "etcd", Sample{Throughput: 100})
	if got := table.Ratios(toBest, throughput); len(got) != 2 {
		t.Errorf("got %v", got)
	}
}

func TestTableHasNoRatioIfTheRivalCompletedNothing(t *testing.T) {
	table := newTable("peers")
	table.Add(puts, "etcd", Sample{Failed: 16})
	table.Add(puts, "d-engine", Sample{Throughput: 120})
	if got := markdown(table, throughput); !strings.Contains(got, "| puts | 120/s | 0/s, 16 failed | n/a |") {
		t.Errorf("got\n%s", got)
	}
}

func TestRowJoinsItsMetricsAndMarksLowerBounds(t *testing.T) {
	table, hang := newTable("stalls"), Row{Label: "hang", Metrics: []Metric{Elections, Seconds}}
	table.Add(hang.Point, "etcd", Sample{Elections: 1, Seconds: 1.5}, hang)
	table.Add(hang.Point, "d-engine", Sample{Elections: 12, Seconds: 30, LowerBound: 1}, hang)
	got := table.Markdown(View{Rows: table.Rows, Columns: []string{"etcd", "d-engine"}, Digits: 3})
	if !strings.HasSuffix(got, "--- |\n| hang | 1 / 1.50 s | 12 / ≥ 30.0 s |\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestValuesAreRoundedAndHaveUnits(t *testing.T) {
	for want, got := range map[string]string{
		"2 100 000/s": Throughput.Format(2_149_000, 2), "6500/s": Throughput.Format(6549, 2), "10.0 ms": Milliseconds.Format(9.999, 3),
		"0.65 µs": P50.Format(0.654, 2), "0.13 ms": P50.Format(131, 2), "123": Count.Format(123, 2),
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func save(t *testing.T, path string, tables ...*Table) {
	for _, table := range tables {
		if err := table.Save(path); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEntryHasItsCellAndOnlyTheMeasuredMetrics(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report.json")
	save(t, path, twoRounds("peers"))
	text, _ := os.ReadFile(path)
	var entries []map[string]any
	if err := json.Unmarshal(text, &entries); err != nil {
		t.Fatal(err)
	}
	for field, want := range map[string]any{
		"workload": "put", "system": "d-engine", "callers": 64.0, "version": "d-engine 1",
		"ops_per_s": 300.0, "rss_mib": nil,
	} {
		if got := entries[0][field]; got != want {
			t.Errorf("%s is %v, not %v", field, got, want)
		}
	}
}

func TestSavingReplacesOnlyItsOwnTable(t *testing.T) {
	path, again := filepath.Join(t.TempDir(), "report.json"), newTable("first")
	again.Add(puts, "etcd", Sample{Throughput: 1})
	save(t, path, twoRounds("first"), twoRounds("second"), again)
	r, err := Load(path)
	if err != nil || len(r) != 2 {
		t.Fatalf("error %v and %d tables", err, len(r))
	}
	for _, want := range []*Table{again, twoRounds("second")} {
		got := r.Table(want.Name)
		if markdown(got, throughput) != markdown(want, throughput) || got.Command != want.Command || got.Machine != want.Machine {
			t.Errorf("%s has become\n%s", want.Name, markdown(got, throughput))
		}
	}
}

func TestSavingLeavesAFileThatIsNoReport(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notes")
	if err := os.WriteFile(path, []byte("notes"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := twoRounds("peers").Save(path)
	if text, _ := os.ReadFile(path); err == nil || string(text) != "notes" {
		t.Errorf("error %v, and the file has %s", err, text)
	}
}
