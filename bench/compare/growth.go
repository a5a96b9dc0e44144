package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
)

var growth = benchmark{
	task:    "growth",
	usage:   "[WORKLOAD[=SIZE,...]]...\n\nWorkloads: " + list(slices.Sorted(maps.Keys(workloads))),
	systems: []string{dEngine, etcd},
	rounds:  1, duration: 15 * time.Second,
	define: defineGrowth,
}

const stepTimeout = 5 * time.Minute

// A workload runs its steps against a server that has started with an empty data directory.
type workload struct {
	sizes []int
	run   func(r *run)
	// Environment variables for etcd.
	etcd []string
}

// etcd bounds the log that it keeps in memory, and replays at a start, by entries. These are its defaults divided by the
// puts in a transaction, so that loading in transactions costs it no more memory than single puts would.
var batched = []string{"ETCD_SNAPSHOT_COUNT=100", "ETCD_SNAPSHOT_CATCHUP_ENTRIES=50"}

// Like etcd, d-engine must keep old revisions until a workload compacts them.
var keepHistory = []string{"D_ENGINE__RAFT__STATE_MACHINE__HISTORY__RETENTION_MS=0"}

var workloads = map[string]workload{
	"pods":            {[]int{20_000, 200_000}, pods.lifecycle, batched},
	"records":         {[]int{100_000, 1_000_000}, records.lifecycle, batched},
	"pods-limited":    {[]int{200_000}, pods.limited, batched},
	"records-limited": {[]int{5_000_000}, records.limited, batched},
	"crowd":           {[]int{6000, 60_000}, pods.crowd, batched},
	"values":          {[]int{256}, valueSizes, batched},
	"watches":         {[]int{1000, 10_000}, watches, nil},
	"leases":          {[]int{10_000, 100_000}, leases, nil},
}

func defineGrowth(s *settings, flags *flag.FlagSet) func([]string) error {
	flags.Lookup("duration").Usage = "stop repeating a request after this time"
	flags.Var(flags.Lookup("systems").Value, "only", "the same as -systems: one `server`")
	memory := flags.Int("memory", 0, "limit each server to so many MiB of memory, with a cgroup")
	return func(arguments []string) (err error) {
		if arguments == nil {
			arguments = []string{"pods", "records", "crowd", "values", "watches", "leases"}
		}
		for _, argument := range arguments {
			name, sizes, hasSizes := strings.Cut(argument, "=")
			if _, err := choose("workload", slices.Sorted(maps.Keys(workloads)), []string{name}); err != nil {
				return err
			}
			w := workloads[name]
			if hasSizes {
				if w.sizes, err = numbers(name, sizes, math.MaxInt32); err != nil {
					return err
				}
			}
			s.parts = append(s.parts, part{
				name: "growth/" + name, title: argument, describe: describeGrowth, layout: growthLayout,
				measure: func(t *trial) { w.measure(t, *memory<<20) },
			})
		}
		return nil
	}
}

func describeGrowth(*settings) string {
	return "Each row is a step and a size. The tables show:\n\n" +
		"1. the server's CPU time for each request, or for a step that repeats none / its CPU time in all / wall time\n" +
		"2. anonymous / file-backed / peak memory\n" +
		"3. bytes of read calls / fetched from the disk / written to it / in the data directory"
}

func growthLayout(table *report.Table) (tables [][]report.Row) {
	for _, metrics := range [][]report.Metric{
		{report.ServerCPU, report.CPUSeconds, report.Seconds},
		{report.Anonymous, report.FileBacked, report.Peak},
		{report.Read, report.Fetched, report.Written, report.Disk},
	} {
		rows := slices.Clone(table.Rows)
		for i := range rows {
			rows[i].Metrics = metrics
		}
		tables = append(tables, rows)
	}
	return tables
}

func (w workload) measure(t *trial, memoryBytes int) {
	for _, size := range w.sizes {
		r := &run{server: &server{trial: t, environment: keepHistory, memoryBytes: memoryBytes}, n: size}
		if t.system.name == etcd {
			r.environment = w.etcd
		}
		r.startEmpty("start")
		w.run(r)
		r.remove()
	}
}

// A run is one workload at one size against one server.
type run struct {
	*server
	n int
}

// step measures work, unless the server has exited.
func (r *run) step(name string, work func(ctx context.Context) (note string, err error)) {
	r.measureRunning(name, func(ctx context.Context) (int, string, error) {
		note, err := work(ctx)
		return 1, note, err
	})
}

// repeat is a step that sends a request so many times, or until -duration is over.
func (r *run) repeat(name string, times int, request func(ctx context.Context, i int) error) {
	r.measureRunning(name, func(ctx context.Context) (done int, note string, err error) {
		for began := time.Now(); done < times && time.Since(began) < r.duration; done++ {
			if err = request(ctx, done); err != nil {
				break
			}
		}
		return done, fmt.Sprintf("%d of %d", done, times), err
	})
}

// restart is a step that lasts from the start of a new process until its first linearizable read.
func (r *run) restart(name string, how syscall.Signal) {
	r.stop(how)
	r.measure(name, process.Usage{}, func(ctx context.Context) (int, string, error) {
		err := r.start(ctx)
		return 1, fmt.Sprintf("%.2f s of CPU until the first read", r.process().Usage().CPU.Seconds()), err
	})
}

// startEmpty is like restart, with a new data directory.
func (r *run) startEmpty(name string) {
	r.remove()
	r.create(cluster.Options{Launch: r.launch, Single: true, MayExit: true})
	r.restart(name, syscall.SIGKILL)
}

// A task returns how many equal requests it has sent, or 1 if it does something else.
type task func(ctx context.Context) (requests int, note string, err error)

func (r *run) measureRunning(name string, work task) {
	if r.running() {
		r.process().ResetPeak()
		r.measure(name, r.process().Usage(), work)
	}
}

// measure adds a row for work, and whatever the server does afterwards until it is idle. A failure ends only this step.
func (r *run) measure(name string, before process.Usage, work task) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	began := time.Now()
	requests, note, err := work(ctx)
	wall := time.Since(began)
	r.settle()
	if !r.running() {
		err = r.exitError()
	}
	after, label := r.process().Usage(), fmt.Sprintf("%s, %d", name, r.n)
	cpu := after.CPU - before.CPU
	s := report.Sample{
		report.CPUSeconds: cpu.Seconds(), report.ServerCPU: inMicroseconds(cpu) / float64(max(requests, 1)), report.Seconds: wall.Seconds(),
	}
	for metric, bytes := range map[report.Metric]int64{
		report.Anonymous: after.Anonymous, report.FileBacked: after.File, report.Peak: after.Peak, report.Disk: r.cluster.DiskBytes(),
		report.Read: after.Read - before.Read, report.Fetched: after.Fetched - before.Fetched, report.Written: after.Written - before.Written,
	} {
		s[metric] = float64(max(bytes, 0) >> 20)
	}
	if err != nil {
		s[report.Failed], note = 1, fmt.Sprintf("FAILED %s: %v", note, err)
	}
	r.addRow(newRow(label, named(label), report.ServerCPU, report.Seconds), s)
	if note != "" {
		r.log("%s: %s", label, note)
	}
}
