package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/inject"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The size of values, unless a row says otherwise.
	valueBytes = 256
	// A member without a leader may hold a request for long, or drop it.
	attemptTimeout = 2 * time.Second
)

var value = load.RandomBytes(valueBytes)

// One part, for one system, in one round.
type trial struct {
	*settings
	system system
	round  int
	table  *report.Table

	cluster  *cluster.Cluster
	injector *inject.Injector
	// How clients reach the cluster.
	target client.Target
	// The clients in this process, which stop closes.
	clients []client.Client
	// Nil until a step needs it.
	kubernetes *kubernetes
}

// Creates a cluster of the trial's system, but does not start it.
func (t *trial) create(options cluster.Options) {
	options.System, options.Binary = t.system.server, t.system.binary
	options.Directory = filepath.Join(t.workspace, strings.ReplaceAll(t.system.name, "/", "-"))
	t.cluster = cluster.New(options)
	t.target = client.Target{API: t.system.api, Endpoints: t.cluster.Endpoints()}
	if options.TLS {
		t.target.CAFile = t.cluster.Certificates.CA
	}
}

// Starts a cluster, and waits until every member accepts puts. The caller must call stop.
func (t *trial) start(options cluster.Options) {
	t.create(options)
	t.launch()
}

// Like start, with the delays of -delay and -fsync.
func (t *trial) startAcrossZones(options cluster.Options) {
	if options.Relayed = t.delay > 0; t.fsync > 0 {
		options.Launch = inject.LaunchWithSlowFsync
	}
	t.create(options)
	routes := map[string]string{}
	for _, member := range t.cluster.Members {
		routes[member.Peer] = member.PeerListener
	}
	t.injector = inject.Start(inject.Settings{Routes: routes, Network: t.delay, Fsync: t.fsync})
	t.launch()
}

func (t *trial) launch() {
	t.cluster.Start()
	t.await("to be set up", t.target.Prepare)
	t.awaitMembers()
}

func (t *trial) stop() {
	t.disconnect()
	t.kubernetes.stop()
	if t.cluster.Relayed {
		process.Check(t.cluster.CheckRelayed())
	}
	t.cluster.Stop()
	if t.injector != nil {
		achieved := t.injector.Stop()
		if t.delay > 0 {
			t.recordControl("measured round trip between members", report.Milliseconds, inMilliseconds(achieved.RoundTrip), 0)
		}
		if t.fsync > 0 {
			t.recordControl("measured delay of each fsync", report.Milliseconds, inMilliseconds(achieved.Fsync), 0)
		}
		t.recordControl("CPU used to inject the delays", report.Cores, achieved.Cores, 0)
		t.injector = nil
	}
}

// Returns the target for a client that uses only one member.
func (t *trial) only(member int) client.Target {
	target := t.target.At(t.target.Endpoints[member%cluster.Size])
	target.OnlyEndpoints = true
	return target
}

func (t *trial) connect(target client.Target) client.Client {
	c, err := target.Connect()
	t.check("connect", err)
	return c
}

// Returns a client for setting up and inspecting the cluster, through etcd's API. The caller must close it.
func (t *trial) admin(endpoints ...string) *clientv3.Client {
	c, err := client.NewEtcd(client.Target{Endpoints: endpoints, CAFile: t.target.CAFile})
	t.check("connect", err)
	return c.Library
}

func (t *trial) disconnect() {
	closeAll(t.clients)
	t.clients = nil
}

func closeAll(clients []client.Client) {
	together(len(clients), func(i int) { clients[i].Close() })
}

// Runs the function concurrently for each number below n, and waits.
func together(n int, work func(int)) {
	var working sync.WaitGroup
	for i := range n {
		working.Go(func() { work(i) })
	}
	working.Wait()
}

func (t *trial) check(action string, err error) {
	if err != nil {
		process.Check(fmt.Errorf("%s: cannot %s: %w", t.system, action, err))
	}
}

// Like [process.Await], with a deadline for each attempt.
func (t *trial) await(what string, attempt func(context.Context) error) {
	process.Await(t.system.name+" "+what, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, load.Timeout)
		defer cancel()
		return attempt(ctx)
	})
}

func (t *trial) awaitMembers() {
	for member, endpoint := range t.target.Endpoints {
		t.await("to accept a put at "+endpoint, func(ctx context.Context) error { return t.probe(ctx, member) })
	}
}

// Writes a key through a new client of one member.
func (t *trial) probe(ctx context.Context, member int) error {
	// Fails immediately if the member does not listen yet, where gRPC would back off for a second.
	if err := cluster.Listens(t.target.Endpoints[member]); err != nil {
		return err
	}
	c, err := t.only(member).Connect()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	// Only closing the client interrupts a request to ZooKeeper.
	context.AfterFunc(ctx, func() { c.Close() })
	return c.Put(ctx, "probe", value)
}

func (t *trial) leader() (leader int) {
	t.await("to elect a leader", func(ctx context.Context) error {
		for member := range cluster.Size {
			if leads, err := t.only(member).Leads(ctx); leads || err != nil {
				leader = member
				return err
			}
		}
		return errors.New("no member is the leader")
	})
	return leader
}

// Adds a sample to the table, with the rows that show it.
func (t *trial) add(p report.Point, s report.Sample, rows ...report.Row) {
	for _, row := range rows {
		text := ""
		for _, metric := range row.Metrics {
			text += " " + metric.Format(s[metric], printedDigits)
		}
		t.log("%s:%s", row.Label, text)
	}
	t.table.Add(p, t.system.name, s, rows...)
}

// Adds a row with a single value.
func (t *trial) record(label string, metric report.Metric, value float64, failed int) {
	t.addRow(newRow(label, named(label), metric), report.Sample{metric: value, report.Failed: float64(failed)})
}

// Like record, for a row without ratios.
func (t *trial) recordControl(label string, metric report.Metric, value float64, failed int) {
	t.addRow(control(label, metric), report.Sample{metric: value, report.Failed: float64(failed)})
}

func (t *trial) addRow(row report.Row, s report.Sample) { t.add(row.Point, s, row) }

func named(workload string) report.Point { return report.Point{Workload: workload} }

func newRow(label string, p report.Point, metrics ...report.Metric) report.Row {
	return report.Row{Label: label, Point: p, Metrics: metrics}
}

func control(label string, metrics ...report.Metric) report.Row {
	return report.Row{Label: label, Point: named(label), Metrics: metrics, NoRatio: true}
}

var runBegan = time.Now()

func (t *trial) log(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, "%4.0f s, round %d, %s: %s\n", time.Since(runBegan).Seconds(), t.round+1, t.system, fmt.Sprintf(format, arguments...))
}

func (t *trial) logFailures(result load.Result) {
	if result.Failed > 0 {
		t.log("%d requests failed, the first with: %s", result.Failed, result.FirstError)
	}
}

func inMebibytes(bytes int64) float64               { return float64(bytes) / (1 << 20) }
func inMilliseconds(duration time.Duration) float64 { return duration.Seconds() * 1e3 }
func inMicroseconds(duration time.Duration) float64 { return duration.Seconds() * 1e6 }
