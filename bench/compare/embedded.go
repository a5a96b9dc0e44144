package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/report"
)

// The columns of the embedded engine.
const oneNode, threeNodes = "one node", "three nodes"

// Runs the benchmark of the embedded engine, which is written in Rust, and adds its reads and writes to the report.
func measureEmbedded(arguments []string) error {
	flags := flag.NewFlagSet("embedded [flags] [-- flags of d-engine-bench]", flag.ExitOnError)
	binary := flags.String("bench", "d-engine-bench", "the d-engine-bench `binary`")
	server := flags.String(dEngine, dEngine, "a d-engine `binary` of the same version")
	reportFile := flags.String("report", "bench/report.json", "JSON `file` for the results; its other tables stay")
	_ = flags.Parse(arguments)
	arguments = append([]string{"embedded"}, flags.Args()...)
	version := cluster.DEngine.Version(*server)
	table := &report.Table{
		Name: "embedded", Machine: describeMachine(), Command: taskCommand("engine", arguments),
		Columns: []report.Column{{Name: oneNode, Version: version}, {Name: threeNodes, Version: version}},
	}
	var printed strings.Builder
	command := exec.Command(*binary, arguments...)
	command.Stdout, command.Stderr = io.MultiWriter(os.Stdout, &printed), os.Stderr
	if err := command.Run(); err != nil {
		return fmt.Errorf("%s failed: %w", command, err)
	}
	if readEmbedded(table, printed.String()); table.Points == nil {
		return errors.New("d-engine-bench printed no table of reads or writes")
	}
	return table.Save(*reportFile)
}

// Adds the rows of those printed tables that have operations by the number of processes.
func readEmbedded(table *report.Table, printed string) {
	var headings []string
	for line := range strings.Lines(printed) {
		if !strings.HasPrefix(line, "│") {
			if strings.HasPrefix(line, "┌") {
				headings = nil
			}
			continue
		}
		cells := strings.Split(strings.Trim(line, "│\n"), "┆")
		if headings == nil {
			headings = cells
			continue
		}
		values := map[string]float64{}
		for i, heading := range headings {
			values[strings.TrimSpace(heading)], _ = strconv.ParseFloat(strings.TrimSpace(cells[i]), 64)
		}
		if column := map[float64]string{1: oneNode, 3: threeNodes}[values["processes"]]; column != "" && values["per second"] > 0 {
			// A table has its latencies in one of the two units.
			table.Add(at(strings.TrimSpace(cells[0]), int(values["callers"])), column, report.Sample{
				report.Throughput: values["per second"], report.Failed: values["failed"] + values["errors"],
				report.P50: values["p50 µs"] + values["p50 ns"]/1000, report.P99: values["p99 µs"] + values["p99 ns"]/1000,
			})
		}
	}
}
