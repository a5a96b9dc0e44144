// Command peers compares d-engine with etcd, ZooKeeper and NATS, or with another d-engine binary: on loopback, with a
// connection for each client. It prints Markdown tables on standard output and its progress on standard error.
// bench/README.md describes the method.
package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"d-engine/bench/etcd/internal/process"
	"d-engine/bench/etcd/internal/summary"
)

func main() {
	s, err := parse(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "peers: %v\nRun with -help for usage.\n", err)
		os.Exit(2)
	}
	var versions []string
	for i, system := range s.systems {
		s.systems[i].version = system.server.Version(system.binary)
		versions = append(versions, s.systems[i].version)
	}
	s.directory = filepath.Join(process.Workspace("bench-peers-"), "cluster")
	report := measure(s)
	fmt.Printf("Versions: %s. CPU: %s, %d cores shared by servers and clients.\n"+
		"Rounds: %d, with %v per measurement. Memory is measured %v after the load.\n"+
		"A ratio is the median of the rounds' ratios, with their range: higher is better for throughput, and lower for the rest.\n%s",
		strings.Join(slices.Compact(versions), "; "), summary.CPUModel(), runtime.NumCPU(), s.rounds, s.duration, s.rest, report.markdown())
	if s.reportFile != "" {
		text, err := report.json()
		process.Check(err)
		process.Check(os.WriteFile(s.reportFile, text, 0o644))
	}
	if s.pictureFile != "" {
		process.Check(os.WriteFile(s.pictureFile, []byte(report.picture()), 0o644))
	}
	process.Exit(0)
}

func measure(s *settings) *report {
	report, order := newReport(s.systems), slices.Clone(s.systems)
	inTurn := func(what string, measure func(*trial)) {
		for _, system := range order {
			fmt.Fprintf(os.Stderr, "%s: starting %s\n", system.name, what)
			measure(&trial{settings: s, system: system, report: report})
		}
		// A drift in the machine's speed then favours no system.
		slices.Reverse(order)
	}
	for round := range s.rounds {
		inTurn(fmt.Sprintf("round %d of %d", round+1, s.rounds), (*trial).measureRound)
	}
	if s.keys > 0 {
		inTurn(manyKeys.workload, (*trial).measureManyKeys)
	}
	if s.churn > 0 {
		inTurn(churn.workload, (*trial).measureChurn)
	}
	return report
}
