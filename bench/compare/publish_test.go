package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"d-engine/bench/compare/internal/report"
)

func TestPagesShowThePublishedReport(t *testing.T) {
	contents, err := publishedBlocks("../..")
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages {
		old, err := os.ReadFile(filepath.Join("../..", page))
		if err != nil {
			t.Fatal(err)
		}
		if text, _, err := render(string(old), contents); err != nil || text != string(old) || !blockPattern.Match(old) {
			t.Errorf("%s does not show the results in bench/ (error: %v). Run `scripts/xtask bench publish`, or restore them", page, err)
		}
	}
}

func TestRenderingReplacesOnlyTheBlocks(t *testing.T) {
	page := "a\n<!-- bench: one -->\nold\n<!-- /bench -->\nb\n<!-- bench: two -->\n<!-- /bench -->\n"
	want := "a\n<!-- bench: one -->\n\n$1\n\n<!-- /bench -->\nb\n<!-- bench: two -->\n\nNot measured.\n\n<!-- /bench -->\n"
	contents := map[string]string{"one": "$1\n", "two": ""}
	if got, empty, err := render(page, contents); got != want || list(empty) != "two" || err != nil {
		t.Errorf("error %v, no results for %v, and the page\n%s", err, empty, got)
	}
	for _, invalid := range []string{strings.Replace(page, "two", "three", 1), strings.Replace(page, "<!-- /bench -->", "", 1)} {
		if _, _, err := render(invalid, contents); err == nil {
			t.Errorf("no error for\n%s", invalid)
		}
	}
}

func TestReportOfTwoVersionsIsRejected(t *testing.T) {
	r := report.Report{tableOf("peers", dEngine), tableOf("shared", dEngine)}
	for _, table := range r {
		table.Add(puts, dEngine, report.Sample{})
	}
	if err := checkUniform(r); err != nil {
		t.Error(err)
	}
	if r[1].Columns[0].Version = "d-engine 2"; checkUniform(r) == nil {
		t.Error("two versions are accepted")
	}
}

const printedByEmbedded = `┌─────────────┬───────────┬─────────┬────────────┬────────┐
│ operation   ┆ processes ┆ callers ┆ per second ┆ p50 µs │
╞═════════════╪═══════════╪═════════╪════════════╪════════╡
│ durable put ┆         1 ┆    1000 ┆     110000 ┆   9000 │
└─────────────┴───────────┴─────────┴────────────┴────────┘
A note.
┌───────────┬───────────┬─────────┬────────────┬────────┐
│ operation ┆ processes ┆ callers ┆ per second ┆ p50 ns │
╞═══════════╪═══════════╪═════════╪════════════╪════════╡
│ lease get ┆         1 ┆       1 ┆    1000000 ┆    840 │
│ lease get ┆         3 ┆       1 ┆    1000000 ┆    650 │
└───────────┴───────────┴─────────┴────────────┴────────┘
┌─────────────┬───────────┬─────────┐
│ who leads?  ┆ processes ┆ mean ns │
╞═════════════╪═══════════╪═════════╡
│ is_leader() ┆         1 ┆    96.0 │
└─────────────┴───────────┴─────────┘
`

func TestEmbeddedReadsAreNamedByTheirPolicy(t *testing.T) {
	embedded := tableOf("embedded", oneNode, threeNodes)
	for i := range embedded.Columns {
		embedded.Columns[i].Version = "d-engine 1"
	}
	readEmbedded(embedded, printedByEmbedded)
	if len(embedded.Points) != 2 || embedded.Value(at("durable put", 1000), oneNode, report.P50) != 9000 {
		t.Errorf("read the workloads %v", embedded.Points)
	}
	want := `| measurement | one node | three nodes |
| --- | --- | --- |
| Lease read, which depends on clocks | 0.84 µs | 0.65 µs |
`
	if got := embeddedReads(embedded); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
