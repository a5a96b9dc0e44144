package main

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"d-engine/bench/compare/internal/matrix"
)

const (
	// Contending callers are spread over at most so many clients.
	clientsMax = 16
	// With more waiters, a round takes seconds. Their requests are not counted, which would take rounds of its own.
	fewWaitersMax = 100
	// The prefix that has a history rule.
	keptPrefix = "kept"
)

// A row that workers measure.
type feature struct {
	name string
	matrix.Request
	// The feature that peers run instead of the request's, if any.
	ofPeers string
	// The default is all libraries.
	interfaces []matrix.Interface
	// Leaves out ZooKeeper, which has no revisions and cannot list values.
	needsRevisions bool
	// A step has Count units, such as keys or events, instead of one.
	perCount bool
	// The time that a library rests before each measurement, which is then a single step.
	rest time.Duration
	// Adds a row with the requests and commits for each step.
	withTraffic bool
	// Writes what the request needs, and may change it. It may be nil.
	prepare func(*store, *matrix.Request)
	// Loads the cluster during the measurement, at whose end ctx ends. It may be nil.
	meanwhile func(context.Context, *store, matrix.Request) error
}

func (l *languages) featureRows() (rows []matrix.Row) {
	// Rows with after-effects come last: a history rule, the compaction of large values, and the expiry of many leases.
	many, _ := slices.BinarySearch(l.waiters, fewWaitersMax+1)
	for _, f := range slices.Concat(
		l.requests(), l.reads(), l.caches(), l.recipes(), l.handovers(l.waiters[:many]),
		l.histories(), l.largeValues(), l.handovers(l.waiters[many:]),
	) {
		if f.interfaces == nil {
			f.interfaces = l.librariesExcept()
		}
		row := matrix.Row{Name: f.name, Unit: matrix.Seconds, Interfaces: f.interfaces, Measure: l.measureFeature(f, false)}
		if f.rest > 0 {
			row.RoundsFactor = 3
		}
		if rows = append(rows, row); f.withTraffic {
			row.Unit, row.RoundsFactor, row.Measure = matrix.Requests, 1, l.measureFeature(f, true)
			rows = append(rows, row)
		}
	}
	return rows
}

// Returns a request that one caller repeats for the length of a measurement.
func (l *languages) request(feature string, count int) matrix.Request {
	return matrix.Request{Feature: feature, Count: count, Bytes: valueBytes, Callers: 1, Clients: 1, Duration: l.duration}
}

func oneStep(r matrix.Request) matrix.Request {
	r.Duration = 0
	return r
}

// A round is longer, because its first and last steps have less contention.
func contended(r matrix.Request, callers int) matrix.Request {
	r.Callers, r.Clients, r.Duration = callers, min(callers, clientsMax), 2*r.Duration
	return r
}

func sharedPrefix(keys int) string { return fmt.Sprintf("keys%d/", keys) }

// Gives the request a prefix with Count keys, which all libraries share.
func sharedKeys(s *store, r *matrix.Request) {
	r.Key = sharedPrefix(r.Count)
	s.ensureKeys(r.Key, r.Count, r.Bytes)
}

// Turns the request's key into a prefix with Count keys.
func ownKeys(s *store, r *matrix.Request) {
	r.Key += "/"
	s.ensureKeys(r.Key, r.Count, r.Bytes)
}

func (l *languages) requests() (features []feature) {
	for _, operation := range []string{"get", "put"} {
		for _, callers := range l.callers {
			r := l.request(operation, callers)
			r.Callers = callers
			features = append(features, feature{name: fmt.Sprintf("%s, callers: %d", operation, callers), Request: r, prepare: ownKeys})
		}
	}
	for _, puts := range []int{2, operationsMax - 1} {
		name := fmt.Sprintf("transaction, a condition and %d puts", puts)
		features = append(features, feature{name: name, Request: l.request("txn", puts), prepare: ownKeys})
	}
	return append(features,
		feature{name: "counter, callers: 1", Request: l.request("counter", 0)},
		feature{name: "counter, callers: 16", Request: contended(l.request("counter", 0), 16)},
		feature{name: "lease: grant and revoke", Request: l.request("lease", 0)},
		feature{name: "lease: renew", Request: l.request("renew", 0)},
		feature{name: "lease: keep and release", Request: l.request("keep", 0)},
	)
}

func (l *languages) largeValues() (features []feature) {
	for _, operation := range []string{"get", "put"} {
		for _, bytes := range l.values {
			r := l.request(operation, 1)
			r.Bytes = bytes
			features = append(features, feature{name: fmt.Sprintf("%s %d bytes", operation, bytes), Request: r, prepare: ownKeys})
		}
	}
	return features
}

func (l *languages) reads() []feature {
	features := []feature{
		{name: fmt.Sprintf("get-many, %d keys", l.lists[0]), Request: l.request("getmany", l.lists[0]), prepare: sharedKeys},
		{name: fmt.Sprintf("count %d keys", l.cache), Request: l.request("count", l.cache), prepare: sharedKeys},
	}
	for _, keys := range l.lists {
		features = append(features, feature{name: fmt.Sprintf("list %d keys", keys), Request: l.request("list", keys), prepare: sharedKeys, needsRevisions: true})
	}
	return append(features, feature{
		name: fmt.Sprintf("watch: catch up %d revisions, per event", l.events), Request: oneStep(l.request("catchup", l.events)),
		needsRevisions: true, perCount: true,
		prepare: func(s *store, r *matrix.Request) {
			r.Key = "past/"
			r.Revision = s.ensureRevisions(r.Key, r.Count, r.Bytes)
		},
	}, feature{
		name: "watch: live, per event", Request: oneStep(l.request("watch", l.events)),
		needsRevisions: true, perCount: true, prepare: beforeFeed, meanwhile: feed,
	})
}

// Sets the revision of the feed's first write for a watch, and that of its last write for a cache.
func beforeFeed(s *store, r *matrix.Request) {
	r.Key, r.Revision = r.Key+"/", s.nextRevision()
	if r.Feature == "cacheupdate" {
		r.Revision += int64(r.Count/keysPerTransaction - 1)
	}
}

func feed(ctx context.Context, s *store, r matrix.Request) error {
	return s.writeInTransactions(context.WithoutCancel(ctx), r.Key, r.Count, fedKeys)
}

func (l *languages) caches() []feature {
	// asyncio reads a cache with the code of the blocking client, and etcd's API has no cache.
	readers, copying := l.librariesExcept(etcdAPI, asyncio), l.among(goClient, nodeClient)
	features := []feature{
		{
			name: "cache: update, per event", Request: oneStep(l.request("cacheupdate", l.events)), ofPeers: "watch", interfaces: readers,
			needsRevisions: true, perCount: true, prepare: beforeFeed, meanwhile: feed,
		},
		{name: fmt.Sprintf("cache: load %d keys", l.cache), Request: oneStep(l.request("cacheload", l.cache)), prepare: sharedKeys},
	}
	for _, read := range []struct{ name, feature, copyingFeature string }{{"get", "cacheget", "copyget"}, {"iterate, per key", "cachescan", "copyscan"}} {
		for _, keys := range slices.Compact([]int{l.lists[0], l.cache}) {
			plain := feature{
				name: fmt.Sprintf("cache of %d keys: %s", keys, read.name), Request: l.request(read.feature, keys),
				interfaces: readers, perCount: true, prepare: sharedKeys,
			}
			copied := plain
			copied.name, copied.ofPeers, copied.interfaces = plain.name+", beside a map that copies", read.copyingFeature, copying
			features = append(features, plain, copied)
		}
		features = append(features, feature{
			name: fmt.Sprintf("changing cache of %d keys: %s", l.lists[0], read.name), Request: l.request(read.feature, l.lists[0]),
			interfaces: readers, perCount: true, prepare: ownKeys,
			meanwhile: func(ctx context.Context, s *store, r matrix.Request) error {
				return s.keepChanging(ctx, r.Key, r.Count)
			},
		})
	}
	return features
}

func (l *languages) histories() []feature {
	addRule := func(s *store) {
		if s.system.name == dEngine {
			s.once(keptPrefix, func(ctx context.Context) error {
				command := exec.CommandContext(ctx, s.system.binary, "--endpoints="+s.address, "history", "keep", keptPrefix, "--for=1d")
				if output, err := command.CombinedOutput(); err != nil {
					return fmt.Errorf("%w: %s", err, output)
				}
				return nil
			})
		}
	}
	return []feature{{
		name: "put under a history rule", Request: l.request("put", 1), needsRevisions: true,
		prepare: func(s *store, r *matrix.Request) {
			addRule(s)
			r.Key = keptPrefix + r.Key + "/"
		},
	}, {
		name: fmt.Sprintf("history of a key, %d versions", l.versions), Request: l.request("history", l.versions), needsRevisions: true,
		prepare: func(s *store, r *matrix.Request) {
			addRule(s)
			r.Key = keptPrefix + "-versions"
			s.ensureVersions(r.Key, r.Count)
		},
	}}
}

func (l *languages) recipes() []feature {
	lock := l.request("lock", 0)
	return []feature{
		{name: "register and close", Request: l.request("register", 0), withTraffic: true},
		{name: "once: claim and finish", Request: l.request("once", 0)},
		{name: "lock and release, once a second", Request: oneStep(lock), rest: time.Second, withTraffic: true},
		{name: "lock and release, uncontended", Request: contended(lock, 1), withTraffic: true},
		{name: "election handover, 2 candidates", Request: contended(l.request("elect", 0), 2)},
		{name: "semaphore, 4 permits, 16 callers", Request: contended(l.request("semaphore", 4), 16)},
	}
}

func (l *languages) handovers(counts []int) (features []feature) {
	for _, waiters := range counts {
		name, r := fmt.Sprintf("lock handover, %d waiters", waiters), contended(l.request("lock", 0), waiters)
		features = append(features, feature{name: name, Request: r, withTraffic: waiters <= fewWaitersMax})
	}
	return features
}

// Returns the function that measures the feature's time, or its traffic. Reading the metrics would disturb the time.
func (l *languages) measureFeature(f feature, traffic bool) func(*matrix.Library) (matrix.Result, error) {
	keys := map[*matrix.Library]string{}
	return func(library *matrix.Library) (matrix.Result, error) {
		isPeer := library.System != dEngine
		if traffic && isPeer || f.needsRevisions && library.System == zooKeeper {
			return matrix.Result{}, matrix.ErrUnsupported
		}
		s, r := l.store(storeName{system: library.System}), f.Request
		if err := l.warmUp(s, library); err != nil {
			return matrix.Result{}, fmt.Errorf("in the warm-up: %w", err)
		}
		if keys[library] == "" {
			keys[library] = l.newName()
		}
		if r.Key = keys[library]; isPeer {
			r.Feature = cmp.Or(f.ofPeers, r.Feature)
		}
		if f.prepare != nil {
			f.prepare(s, &r)
		}
		library.Rest(f.rest)
		if err := library.Prepare(s.address, r); err != nil {
			return matrix.Result{}, err
		}
		if traffic {
			return matrix.CountTraffic(s.address, library)
		}
		return f.time(s, library, r)
	}
}

func (f feature) time(s *store, library *matrix.Library, r matrix.Request) (matrix.Result, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	loaded, serversBefore := make(chan error, 1), s.cluster.CPUTime()
	run, err := library.Run(func() {
		if f.meanwhile == nil {
			loaded <- nil
		} else {
			go func() { loaded <- f.meanwhile(ctx, s, r) }()
		}
	})
	servers, units := s.cluster.CPUTime()-serversBefore, float64(run.Steps)
	if cancel(); f.perCount {
		units *= float64(r.Count)
	}
	return matrix.Result{
		Value: run.Elapsed.Seconds() / units, ClientCPU: run.CPU.Seconds() / units, ServerCPU: servers.Seconds() / units, Took: run.Elapsed,
	}, cmp.Or(<-loaded, err)
}

// Opens a library's connection, and gives its JVM and those of its servers time to compile their code. It does so once.
func (l *languages) warmUp(s *store, library *matrix.Library) error {
	if l.warm[library] {
		return nil
	}
	l.warm[library] = true
	var length time.Duration
	if library.JVM {
		length = l.jvmWarmUp
	}
	if library.System == zooKeeper && !s.isWarm {
		length, s.isWarm = 3*l.jvmWarmUp, true
	}
	features := []string{"get", "put", "txn", "register", "lock"}
	for _, feature := range features {
		r := l.request(feature, 8)
		r.Key, r.Duration = l.newName(), length/time.Duration(len(features))
		switch feature {
		case "get", "put", "txn":
			ownKeys(s, &r)
		}
		if feature != "register" && length > 0 {
			r.Callers = r.Count
		}
		err := library.Prepare(s.address, r)
		if err == nil {
			_, err = library.Run(func() {})
		}
		if err != nil && err != matrix.ErrUnsupported {
			return err
		}
	}
	return nil
}
