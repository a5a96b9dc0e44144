package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"d-engine/bench/etcd/internal/cluster"
	"d-engine/bench/etcd/internal/inject"
	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// All keys have this prefix.
	keyPrefix = "bench/"
	// The size of values, unless a row says otherwise.
	valueBytes = 256
)

// One part, for one system, in one round.
type trial struct {
	*settings
	system    system
	round     int
	table     *table
	workspace string

	cluster  *cluster.Cluster
	injector *inject.Injector
	// How load generators reach the cluster.
	target load.Target
}

// The conditions of a cluster.
type conditions struct {
	// Whether -delay and -fsync apply.
	acrossZones bool
	tls         bool
	// Starts the members, unless -fsync applies. It may be nil.
	launch process.Launcher
}

// Measures once for each of -transports. The suffix is for the labels of the rows.
func (t *trial) withAndWithoutTLS(measure func(t *trial, tls bool, suffix string)) {
	for _, transport := range t.transports {
		if transport == "tls" {
			measure(t, true, ", TLS")
		} else {
			measure(t, false, "")
		}
	}
}

// Starts a cluster, and waits until every member is ready. The caller must call stop.
func (t *trial) start(conditions conditions) {
	options := cluster.Options{
		System: t.system.server, Binary: t.system.binary(t.settings), Directory: filepath.Join(t.workspace, "cluster"),
		TLS: conditions.tls, Relayed: conditions.acrossZones && t.delay > 0, Launch: conditions.launch,
	}
	if conditions.acrossZones && t.fsync > 0 {
		options.Launch = inject.LaunchWithSlowFsync
	}
	t.cluster = cluster.New(options)
	if conditions.acrossZones {
		routes := map[string]string{}
		for _, member := range t.cluster.Members {
			routes[member.Peer] = member.PeerListener
		}
		t.injector = inject.Start(inject.Settings{Routes: routes, Network: t.delay, Fsync: t.fsync})
	}
	t.cluster.Start()
	t.target = load.Target{API: t.system.api, Endpoints: t.cluster.Endpoints()}
	if conditions.tls {
		t.target.CAFile = t.cluster.Certificates.CA
	}
	for _, endpoint := range t.target.Endpoints {
		process.Await(t.system.name+" at "+endpoint, func(ctx context.Context) error {
			_, err := t.readMember(ctx, endpoint, load.WarmUpKey)
			return err
		})
	}
}

func (t *trial) stop() {
	if t.cluster.Relayed {
		process.Check(t.cluster.CheckRelayed())
	}
	t.cluster.Stop()
	if t.injector != nil {
		achieved := t.injector.Stop()
		if t.delay > 0 {
			t.record(row{"measured round trip between members", milliseconds, control}, inMilliseconds(achieved.RoundTrip), 0)
		}
		if t.fsync > 0 {
			t.record(row{"measured delay of each fsync", milliseconds, control}, inMilliseconds(achieved.Fsync), 0)
		}
		t.record(row{"CPU used to inject the delays", cores, control}, achieved.Cores, 0)
		t.injector = nil
	}
}

// Whether the column for etcd's client has the same server. A part in which the client makes no difference measures only
// that column.
func (t *trial) repeatsServer() bool {
	return t.system.api != etcdAPI &&
		slices.ContainsFunc(t.systems, func(s system) bool { return s.name != baseline && s.api == etcdAPI })
}

// Returns a client for setting up and inspecting the cluster, through etcd's API. The caller must close it.
func (t *trial) admin(endpoints ...string) *clientv3.Client {
	client, err := newEtcdClient(load.Target{Endpoints: endpoints, CAFile: t.target.CAFile})
	process.Check(err)
	return client
}

// Reads a key from one member. It fails immediately if the member does not listen yet, where gRPC would back off for a
// second.
func (t *trial) readMember(ctx context.Context, endpoint, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if err := cluster.Listens(endpoint); err != nil {
		return nil, err
	}
	client := t.admin(endpoint)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return client.Get(ctx, key, options...)
}

// Writes that many keys with random values of that size.
func (t *trial) fill(prefix string, keys, size int, endpoints ...string) {
	const writers, keysPerTransaction = 8, 100
	client := t.admin(endpoints...)
	defer client.Close()
	var writing sync.WaitGroup
	for writer := range writers {
		writing.Go(func() {
			for first := writer * keysPerTransaction; first < keys; first += writers * keysPerTransaction {
				var puts []clientv3.Op
				for i := first; i < min(first+keysPerTransaction, keys); i++ {
					puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%08d", prefix, i), string(load.RandomBytes(size))))
				}
				process.Await(t.system.name+" to accept a transaction", func(ctx context.Context) error {
					_, err := client.Txn(ctx).Then(puts...).Commit()
					return err
				})
			}
		})
	}
	writing.Wait()
}

// A load generator in a process of its own.
type generator struct {
	*process.Helper
	name string
}

// Starts a load generator with that many clients of an API, and waits until they are connected.
func (t *trial) generator(api string, clients int) generator {
	self, err := os.Executable()
	process.Check(err)
	g := generator{process.StartHelper(exec.Command(self, generatorArgument)), t.system.name}
	target := t.target
	target.API, target.Clients = api, clients
	g.Call(target, &load.Result{})
	return g
}

func (g generator) run(job load.Job) (result load.Result) {
	g.Call(job, &result)
	if result.Failed > 0 {
		fmt.Fprintf(os.Stderr, "%s: %d %s requests failed, the first with: %s\n", g.name, result.Failed, job.Operation, result.FirstError)
	}
	return result
}

// Runs the job for a tenth of its duration without measuring it.
func (g generator) warmUp(job load.Job) {
	job.Duration /= 10
	g.run(job)
}

func (t *trial) record(row row, value float64, failed int) {
	t.recordSample(row, sample{value: value, failed: failed})
}

func (t *trial) recordSample(row row, s sample) {
	fmt.Fprintf(os.Stderr, "round %d, %s: %s: %s\n", t.round+1, t.system.name, row.label, row.unit.format(s.value))
	t.table.add(row, t.system.name, s)
}

func inMilliseconds(duration time.Duration) float64 { return duration.Seconds() * 1000 }

// Describes the delays that apply across zones.
func (s *settings) describeZones() string {
	return fmt.Sprintf("Traffic between members is delayed by %v in each direction, and each fsync takes %v longer.", s.delay, s.fsync)
}
