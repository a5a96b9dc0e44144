// Command growth shows how the costs of one d-engine node and one etcd node grow with their data: see bench/README.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"d-engine/bench/etcd/internal/cluster"
	"d-engine/bench/etcd/internal/process"
)

const stepTimeout = 5 * time.Minute

var (
	dEngineBinary = flag.String("d-engine", "d-engine", "the d-engine binary")
	etcdBinary    = flag.String("etcd", "etcd", "the etcd binary")
	only          = flag.String("only", "", "run only this server: d-engine or etcd")
	repeatFor     = flag.Duration("duration", 15*time.Second, "stop repeating a request after this time")
	memory        = flag.Int("memory", 0, "limit each server to so many MiB of memory, with a cgroup")
)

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

func main() {
	log.SetFlags(log.Ltime)
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: growth [flags] [WORKLOAD[=SIZE,...]]...\nworkloads:",
			strings.Join(slices.Sorted(maps.Keys(workloads)), ", "))
		flag.PrintDefaults()
	}
	flag.Parse()
	arguments := flag.Args()
	if len(arguments) == 0 {
		arguments = []string{"pods", "records", "crowd", "values", "watches", "leases"}
	}
	if !slices.Contains([]string{"", "d-engine", "etcd"}, *only) {
		usageError("unknown server", *only)
	}
	var chosen []workload
	for _, argument := range arguments {
		chosen = append(chosen, parse(argument))
	}
	directory := filepath.Join(process.Workspace("bench-growth-"), "server")
	for i, workload := range chosen {
		results := table{rows: map[string][]string{}}
		for _, size := range workload.sizes {
			for _, s := range []*server{
				{name: "d-engine", system: cluster.DEngine, binary: *dEngineBinary, environment: keepHistory},
				{name: "etcd", system: cluster.Etcd, binary: *etcdBinary, environment: workload.etcd},
			} {
				if *only == "" || *only == s.name {
					s.directory, s.memoryBytes = directory, *memory<<20
					r := &run{server: s, n: size, table: &results}
					r.startEmpty("start")
					workload.run(r)
					r.remove()
				}
			}
		}
		results.print(arguments[i])
	}
	process.Exit(0)
}

// parse reads an argument such as "pods" or "pods=20000,200000".
func parse(argument string) workload {
	name, sizes, hasSizes := strings.Cut(argument, "=")
	chosen, known := workloads[name]
	if !known {
		usageError("unknown workload", name)
	}
	if hasSizes {
		chosen.sizes = nil
		for text := range strings.SplitSeq(sizes, ",") {
			size, err := strconv.Atoi(text)
			if err != nil || size < 1 {
				usageError("invalid size", text)
			}
			chosen.sizes = append(chosen.sizes, size)
		}
	}
	return chosen
}

func usageError(problem, argument string) {
	fmt.Fprintf(os.Stderr, "%s %q\n", problem, argument)
	flag.Usage()
	os.Exit(2)
}

// A run is one workload at one size against one server.
type run struct {
	*server
	n     int
	table *table
}

// step measures work, unless the server has exited.
func (r *run) step(name string, work func(ctx context.Context) (note string, err error)) {
	r.measureRunning(name, func(ctx context.Context) (int, string, error) {
		note, err := work(ctx)
		return 0, note, err
	})
}

// repeat is a step that sends a request so many times, or until -duration is over.
func (r *run) repeat(name string, times int, request func(ctx context.Context, i int) error) {
	r.measureRunning(name, func(ctx context.Context) (done int, note string, err error) {
		for began := time.Now(); done < times && time.Since(began) < *repeatFor; done++ {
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
		return 0, fmt.Sprintf("%.2f s of CPU until the first read", r.process().Usage().CPU.Seconds()), err
	})
}

// startEmpty is like restart, with a new data directory.
func (r *run) startEmpty(name string) {
	r.remove()
	r.create()
	r.restart(name, syscall.SIGKILL)
}

// A task returns how many equal requests it has sent, or 0 if it does something else.
type task func(ctx context.Context) (requests int, note string, err error)

func (r *run) measureRunning(name string, work task) {
	if r.running() {
		r.process().ResetPeak()
		r.measure(name, r.process().Usage(), work)
	}
}

// measure adds a row for work, and whatever the server does afterwards until it is idle. A failure becomes its note.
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
	if err != nil {
		note = fmt.Sprintf("FAILED %s: %v", note, err)
	}
	after, each := r.process().Usage(), "-"
	cpu := (after.CPU - before.CPU).Seconds()
	if requests > 0 {
		each = fmt.Sprintf("%.2f", 1000*cpu/float64(requests))
	}
	row := fmt.Sprintf("%s\t%d\t%s\t%.2f\t%s\t%.2f", name, r.n, r.name, cpu, each, wall.Seconds())
	for _, bytes := range []int64{after.Anonymous, after.File, after.Peak, after.Read - before.Read,
		after.Fetched - before.Fetched, after.Written - before.Written, r.diskBytes()} {
		row += fmt.Sprintf("\t%d", max(bytes, 0)>>20)
	}
	r.table.add(name, row+"\t"+note)
}

// A table keeps the rows of one step together.
type table struct {
	steps []string
	rows  map[string][]string
}

func (t *table) add(step, row string) {
	log.Print(row)
	if t.rows[step] == nil {
		t.steps = append(t.steps, step)
	}
	t.rows[step] = append(t.rows[step], row)
}

func (t *table) print(title string) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\n%s\tsize\tserver\tCPU s\tCPU ms each\twall s\tanon\tfile\tpeak\tread\tfetched\twritten\tdisk\tnote\n", title)
	for _, step := range t.steps {
		for _, row := range t.rows[step] {
			fmt.Fprintln(w, row)
		}
	}
	process.Check(w.Flush())
}
