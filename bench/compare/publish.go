package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"d-engine/bench/compare/internal/matrix"
	"d-engine/bench/compare/internal/report"
)

// The files with generated blocks, and the results that they show, from the root of the repository.
var pages = []string{"README.md", "docs/reference/performance.md"}

const publishedReport, publishedLanguages = "bench/report.json", "bench/languages.json"

// Rounds differ by too much for a third digit.
const publishedDigits = 2

// A generated block of a page, between <!-- bench: NAME --> and <!-- /bench -->.
var blockPattern = regexp.MustCompile(`(?s)(<!-- bench: (\S+) -->\n).*?(<!-- /bench -->)`)

var (
	peersColumns = []string{dEngine, etcd, zooKeeper, natsKV}
	etcdColumns  = []string{dEngine, dEngine + viaEtcdAPI, etcd}
	toEtcd       = report.Ratio{Heading: "d-engine ÷ etcd", Subject: dEngine, Rivals: []string{etcd}}
)

// Returns the text of each block. It is empty if the report has no results for the block.
func blocks(r report.Report, languages matrix.Results) map[string]string {
	peers, embedded := r.Table(peersPart.name), r.Table("embedded")
	show := func(t *report.Table, rows []report.Row, columns []string, ratios ...report.Ratio) string {
		return t.Markdown(report.View{Rows: rows, Columns: columns, Ratios: ratios, Digits: publishedDigits})
	}
	withCommand := func(t *report.Table, rows []report.Row, columns []string, ratios ...report.Ratio) string {
		if text := show(t, rows, columns, ratios...); text != "" {
			return fmt.Sprintf("%s\nCommand: `%s`.\n", text, t.Command)
		}
		return ""
	}
	// A part whose workloads have the names of their rows.
	byName := func(name, pattern string, metrics ...report.Metric) string {
		t := r.Table(name)
		return withCommand(t, matching(rowsOf(t, metrics...), pattern), etcdColumns)
	}
	const etcdClientRows = `^(puts|one put|strongest|one strongest|weakest|put until|fan-out: events|servers' CPU per put, 64|servers' anon)`
	return map[string]string{
		"conditions":     conditions(peers),
		"summary":        summary(peers),
		"embedded-reads": embeddedReads(embedded),
		"languages":      languages.Summary(),
		"peers":          withCommand(peers, matching(peersRows, `connection|^one|watch|fan-out|anonymous`), peersColumns, toBestPeer),
		"failover":       show(peers, matching(peersRows, `SIGKILL`), peersColumns, toBestPeer),
		"etcd-client":    show(peers, matching(peersRows, etcdClientRows), []string{dEngine + viaEtcdAPI, etcd}, etcdAPIToEtcd),
		"shared":         withCommand(r.Table(sharedPart.name), matching(sharedRows(sharedSteps), `callers`), etcdColumns, toEtcd),
		"embedded":       withCommand(embedded, embeddedRows(embedded), nil),
		"zones":          byName(latencyPart.name, `, (median|p99)$`, report.Milliseconds),
		"neighbour":      byName(neighbourPart.name, `victim|throughput`, report.Milliseconds, report.Throughput),
		// The failover block has the exit of the leader.
		"stalls": byName(stallsPart.name, `pause|hangs|stall|jump|slow|new leader`, report.Elections, report.Seconds, report.Count),
		"growth": byName("growth/pods", `^(load|restart,|get, (now|old)|list, |100 narrow|snapshot|delete|defragment)`, report.ServerCPU),
	}
}

func matching(rows []report.Row, pattern string) []report.Row {
	wanted := regexp.MustCompile(pattern)
	return slices.DeleteFunc(slices.Clone(rows), func(row report.Row) bool { return !wanted.MatchString(row.Label) })
}

// Returns a row for each workload, with those of the metrics that the workload has.
func rowsOf(t *report.Table, metrics ...report.Metric) (rows []report.Row) {
	for _, p := range t.Points {
		found := slices.DeleteFunc(slices.Clone(metrics), func(m report.Metric) bool {
			return !slices.ContainsFunc(t.Columns, func(c report.Column) bool {
				return slices.ContainsFunc(t.Samples(p, c.Name), func(s report.Sample) bool { _, has := s[m]; return has })
			})
		})
		if len(found) > 0 {
			rows = append(rows, newRow(p.Workload, p, found...))
		}
	}
	return rows
}

func embeddedRows(t *report.Table) []report.Row {
	var steps []step
	for _, p := range t.Points {
		steps = append(steps, step{Point: p})
	}
	return matching(sharedRows(steps), `callers?$`)
}

func conditions(peers *report.Table) string {
	columns := peers.Measured(dEngine)
	if len(columns) == 0 {
		return ""
	}
	return fmt.Sprintf("The results are for %s. Servers and clients shared %s.\n", columns[0].Version, peers.Machine)
}

// The README's comparison with the peers.
func summary(peers *report.Table) string {
	rows := []report.Row{
		newRow("Durable writes from 64 clients", puts, report.Throughput),
		newRow("Latency of a write", onePut, report.P50),
		newRow("Latency of the most consistent read", oneGet, report.P50),
		newRow("Failover after the leader crashes", failover, report.P50),
	}
	return peers.Markdown(report.View{Rows: rows, Columns: peersColumns, Digits: publishedDigits})
}

// The README's table of the embedded engine.
func embeddedReads(embedded *report.Table) string {
	return embedded.Markdown(report.View{Digits: publishedDigits, Rows: []report.Row{
		newRow("Linearizable read, the default", at("linearizable get", 1), report.P50),
		newRow("Lease read, which depends on clocks", at("lease get", 1), report.P50),
		newRow("Eventual read, which may be stale", at("eventual get", 1), report.P50),
	}})
}

// Returns an error unless all tables are of one version of d-engine and of one machine.
func checkUniform(r report.Report) error {
	var found, tables []string
	for _, t := range r {
		for _, column := range t.Measured(dEngine, dEngine+viaEtcdAPI, plain, oneNode, threeNodes) {
			if origin := column.Version + " on " + t.Machine; !slices.Contains(found, origin) {
				found, tables = append(found, origin), append(tables, t.Name+" is of "+origin)
			}
		}
	}
	if len(found) > 1 {
		return fmt.Errorf("the report mixes versions or machines: %s. Delete it and measure again", strings.Join(tables, ", and "))
	}
	return nil
}

// Returns the page with new blocks, and the names of the blocks without results.
func render(page string, blocks map[string]string) (text string, empty []string, err error) {
	text = blockPattern.ReplaceAllStringFunc(page, func(block string) string {
		parts := blockPattern.FindStringSubmatch(block)
		content, known := blocks[parts[2]]
		if !known || strings.Count(block, "<!-- bench:") > 1 {
			err = errors.Join(err, fmt.Errorf("the block %q is unknown, or has no end marker", parts[2]))
		} else if content == "" {
			content, empty = "Not measured.\n", append(empty, parts[2])
		}
		return parts[1] + "\n" + content + "\n" + parts[3]
	})
	return text, empty, err
}

// Returns the blocks for the results in the repository.
func publishedBlocks(root string) (map[string]string, error) {
	r, reportErr := report.Load(filepath.Join(root, publishedReport))
	languages, languagesErr := matrix.Load(filepath.Join(root, publishedLanguages))
	return blocks(r, languages), errors.Join(reportErr, languagesErr, checkUniform(r))
}

// Rewrites the blocks of the pages from the report.
func publish(arguments []string) error {
	flags := flag.NewFlagSet("publish", flag.ExitOnError)
	root := flags.String("root", ".", "the `directory` of the repository")
	if _ = flags.Parse(arguments); flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	contents, err := publishedBlocks(*root)
	if err != nil {
		return err
	}
	for _, page := range pages {
		path := filepath.Join(*root, page)
		old, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text, empty, err := render(string(old), contents)
		if err != nil {
			return fmt.Errorf("%s: %w", page, err)
		}
		if empty != nil {
			fmt.Fprintf(os.Stderr, "%s: no results for %s: measure them, or delete their sections\n", page, list(empty))
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}
