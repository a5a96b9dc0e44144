package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

var shared = benchmark{
	task:    "etcd-api",
	usage:   "[ROUNDS [SECONDS [WORKLOAD]]]\n\nWORKLOAD is the beginning of a name, such as put.",
	systems: []string{dEngine, dEngine + viaEtcdAPI, etcd},
	rounds:  5, duration: 3 * time.Second,
	define: defineShared,
}

const manyCallers = 1000

var sharedSteps = []step{
	{at("linearizable get", 1), getAny(client.Strongest).measure},
	{at("linearizable get", manyCallers), getAny(client.Strongest).measure},
	{at("eventual get", 1), getAny(client.Weakest).measure},
	{at("eventual get", manyCallers), getAny(client.Weakest).measure},
	{at("put", 1), putAny(usualKeys).measure},
	{at("put", manyCallers), putAny(usualKeys).measure},
	{at("put until a watch has it", 1), measureOwnWatch},
}

var sharedPart = part{
	name: "shared", title: "One shared client",
	describe: func(*settings) string {
		return "All callers share one client, which has a connection to each member. Latencies are medians."
	},
	measure: func(t *trial) {
		t.start(cluster.Options{})
		defer t.stop()
		t.clients = []client.Client{t.connect(t.target)}
		t.writeKeys(usualKeys)
		t.warmUp(t.duration / 2)
		for _, step := range t.steps {
			step.measure(t, step.Point)
		}
	},
}

func defineShared(s *settings, flags *flag.FlagSet) func([]string) error {
	flags.StringVar(&s.apiServer, "kube-apiserver", "", "also measure this kube-apiserver `binary` on each cluster")
	return func(arguments []string) error {
		if len(arguments) > 3 {
			return errors.New("the arguments are ROUNDS, SECONDS and WORKLOAD")
		}
		for i, name := range []string{"rounds", "seconds"}[:min(2, len(arguments))] {
			if flags.Set(name, arguments[i]) != nil {
				return fmt.Errorf("%q is not a number of %s", arguments[i], name)
			}
		}
		all := sharedSteps
		if s.apiServer != "" {
			all = slices.Concat(all, kubernetesSteps)
		}
		s.steps = slices.DeleteFunc(slices.Clone(all), func(step step) bool {
			return len(arguments) == 3 && !strings.HasPrefix(step.Workload, arguments[2])
		})
		if len(s.steps) == 0 {
			return fmt.Errorf("no workload begins with %q; the workloads are: %s", arguments[2], workloadNames(all))
		}
		s.parts, s.rows = []part{sharedPart}, sharedRows(s.steps)
		return nil
	}
}

// Returns the latency of a single caller or the throughput of many, and the servers' CPU time for a request.
func sharedRows(steps []step) (rows []report.Row) {
	for _, step := range steps {
		label, metric := step.Workload+", one caller", report.P50
		if step.Callers > 1 {
			label, metric = fmt.Sprintf("%s, %d callers", step.Workload, step.Callers), report.Throughput
		}
		rows = append(rows, newRow(label, step.Point, metric), newRow(label+": servers' CPU each", step.Point, report.ServerCPU))
	}
	return rows
}

func measureOwnWatch(t *trial, p report.Point) {
	ctx, cancel := context.WithTimeout(context.Background(), t.duration+process.StartTimeout)
	defer cancel()
	watch := t.watch(ctx, t.clients[0], key(0))
	operation(func(ctx context.Context, c client.Client) error {
		t.timeToDeliver(ctx, c, key(0), watch)
		return nil
	}).measure(t, p)
}
