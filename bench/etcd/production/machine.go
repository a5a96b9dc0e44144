package main

import (
	"fmt"
	"runtime"
	"strings"

	"d-engine/bench/etcd/internal/summary"
)

// Describes the versions, the machine and how to read the tables.
func describeRun(s *settings) string {
	var versions []string
	for _, system := range s.servers {
		versions = append(versions, system.server.Version(system.binary(s)))
	}
	machine := fmt.Sprintf("Versions: %s. CPU: %s, %d cores shared by servers and clients.",
		strings.Join(versions, "; "), summary.CPUModel(), runtime.NumCPU())
	if s.runsOnlyStalls() {
		return machine
	}
	return machine + fmt.Sprintf("\nRounds: %d, with %v per measurement. Values are %d bytes unless a row says otherwise.\n"+
		"A ratio in parentheses is the value divided by etcd's in the same round: lower is better for times, higher for throughput.",
		s.rounds, s.duration, valueBytes)
}
