// Command compare measures d-engine beside etcd, ZooKeeper and NATS, and writes the tables of the documentation. It prints
// Markdown on standard output and its progress on standard error. bench/README.md describes the method.
//
// A benchmark is a list of parts, and each part fills one table. A trial is one part for one system in one round, on a
// new cluster. The files of a benchmark begin with its name.
package main

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"d-engine/bench/compare/internal/inject"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

const usage = `Usage: compare COMMAND [flags] [arguments]

  peers       compares with etcd, ZooKeeper and NATS on loopback, with a connection for each client
  shared      compares with etcd when all callers share one client, or a kube-apiserver
  production  compares with etcd across zones, with TLS, beside noisy neighbours, and in stalls
  growth      compares with etcd how the costs of one node grow with its data
  languages   compares every feature in every language with the best client of etcd or ZooKeeper
  embedded    runs "d-engine-bench embedded", and keeps its results
  publish     rewrites the tables of the documentation from a report

"compare COMMAND -help" lists the flags.
`

var benchmarks = map[string]benchmark{"peers": peers, "shared": shared, "production": production, "growth": growth}

// The commands that have no parts. The last three are helper processes of the benchmarks.
var tools = map[string]func(arguments []string) error{
	"languages":       measureLanguages,
	"embedded":        measureEmbedded,
	"publish":         publish,
	generatorArgument: func([]string) error { return generate(os.Stdin, os.Stdout) },
	hostArgument:      func([]string) error { return hostInstances(os.Stdin, os.Stdout) },
	inject.Argument:   func([]string) error { return inject.Serve(os.Stdin, os.Stdout) },
}

// A part of a benchmark, which fills one table.
type part struct {
	name, title string
	// Describes what the table shows. It may be nil.
	describe func(*settings) string
	// Measures one system once, on a new cluster.
	measure func(*trial)
	// Replaces measure in a part that runs all systems at the same time.
	measureTogether func(*settings, *report.Table)
	// Whether the part has one round, whatever -rounds says.
	once bool
	// Returns the rows of each printed table. If it is nil, one table has the rows in the order of their measurement.
	layout func(*report.Table) [][]report.Row
	// Draws the chart for -picture. It may be nil.
	draw func(*settings, *report.Table) string
}

// The significant digits of printed results.
const printedDigits = 3

func main() {
	if len(os.Args) < 2 || tools[os.Args[1]] == nil && benchmarks[os.Args[1]].define == nil {
		fmt.Fprint(os.Stderr, usage)
		os.Exit(2)
	}
	name, arguments := os.Args[1], os.Args[2:]
	if tool := tools[name]; tool != nil {
		process.Check(tool(arguments))
		return
	}
	s, err := parse(name, arguments)
	if err != nil {
		fmt.Fprintf(os.Stderr, "compare %s: %v\nRun with -help for usage.\n", name, err)
		os.Exit(2)
	}
	var columns []report.Column
	var versions []string
	for _, system := range s.systems {
		version := system.server.Version(system.binary)
		columns, versions = append(columns, report.Column{Name: system.name, Version: version}), append(versions, version)
		if strings.HasPrefix(system.name, before) {
			versions[len(versions)-1] += " (before)"
		}
	}
	slices.Sort(versions)
	s.workspace = process.Workspace("bench-" + name + "-")
	fmt.Printf("Versions: %s. Machine, shared by servers and clients: %s.\nRounds: %d, with %v per measurement.\n"+
		"A ratio is the median of the rounds' ratios, with their range: higher is better for throughput, and lower for the rest.\n",
		strings.Join(slices.Compact(versions), "; "), describeMachine(), s.rounds, s.duration)
	for _, part := range s.parts {
		table := &report.Table{Name: part.name, Machine: describeMachine(), Command: s.command, Columns: columns}
		part.run(s, table)
		part.print(s, table)
	}
	process.Exit(0)
}

func (p part) run(s *settings, table *report.Table) {
	if p.measureTogether != nil {
		p.measureTogether(s, table)
		return
	}
	order, rounds := slices.Clone(s.inTurn), s.rounds
	if p.once {
		rounds = 1
	}
	for round := range rounds {
		for _, system := range order {
			p.measure(&trial{settings: s, system: system, round: round, table: table})
			s.save(table)
		}
		// A drift in the machine's speed then favours no system.
		slices.Reverse(order)
	}
}

func (p part) print(s *settings, table *report.Table) {
	text, tables := "\n### "+p.title+"\n", [][]report.Row{table.Rows}
	if p.describe != nil {
		text += "\n" + p.describe(s) + "\n"
	}
	if p.layout != nil {
		tables = p.layout(table)
	}
	for _, rows := range tables {
		text += "\n" + table.Markdown(report.View{Rows: rows, Ratios: ratios, Digits: printedDigits})
	}
	_, err := fmt.Print(text)
	process.Check(err)
	if p.draw != nil && s.pictureFile != "" {
		process.Check(os.WriteFile(s.pictureFile, []byte(p.draw(s, table)), 0o644))
	}
}

func (s *settings) save(table *report.Table) {
	if s.reportFile != "" {
		process.Check(table.Save(s.reportFile))
	}
}

func describeMachine() string {
	model := runtime.GOARCH
	info, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(info)) {
		if name, value, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "model name" {
			model = strings.TrimSpace(value)
		}
	}
	return fmt.Sprintf("%d cores of %s", runtime.NumCPU(), model)
}
