package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"d-engine/bench/etcd/internal/cluster"
)

// The names in -systems.
const (
	dEngine   = "d-engine"
	before    = "before"
	etcd      = "etcd"
	zooKeeper = "zookeeper"
	natsKV    = "nats"
	// A suffix for the first two.
	viaEtcdAPI = "/etcd-api"
)

// A server and the client that calls it: one column of a table.
type system struct {
	name, binary, version string
	server                cluster.System
	api                   api
	warmUp                time.Duration
}

// Columns of d-engine go by their names, since they may all have one version.
func (s system) heading() string {
	if strings.HasPrefix(s.version, dEngine) {
		return s.name
	}
	return s.version
}

func named(systems []system, names ...string) []system {
	return slices.DeleteFunc(slices.Clone(systems), func(s system) bool { return !slices.Contains(names, s.name) })
}

type settings struct {
	systems                 []system
	steps                   []step
	rounds, kills, keys     int
	duration, rest, churn   time.Duration
	reportFile, pictureFile string
	// Where each cluster keeps its data.
	directory string
}

func parse(arguments []string) (*settings, error) {
	var s settings
	flags := flag.NewFlagSet("peers", flag.ExitOnError)
	dEngineBinary := flags.String(dEngine, "", "the d-engine `binary`")
	beforeBinary := flags.String(before, "", "another d-engine `binary`, to compare with instead of the peers")
	etcdBinary := flags.String(etcd, "", "the etcd `binary`")
	jars := flags.String(zooKeeper, "", "the `directory` with ZooKeeper's jars")
	natsBinary := flags.String(natsKV, "", "the nats-server `binary`")
	names := flags.String("systems", "", "some of d-engine,d-engine/etcd-api,etcd,zookeeper,nats,before,before/etcd-api (default: all with a binary)")
	only := flags.String("only", "", "measure only the workloads whose names contain one of these comma-separated `texts`")
	seconds := flags.Float64("seconds", 2, "length of one measurement, and of the warm-up")
	jvmWarmUp := flags.Duration("jvm-warm-up", 40*time.Second, "length of ZooKeeper's warm-up")
	churnSeconds := flags.Int("churn-seconds", 0, "also measure memory and disk use under steady puts, this long for each system")
	flags.DurationVar(&s.rest, "rest", 10*time.Second, "time between the load and the measurement of memory")
	flags.IntVar(&s.rounds, "rounds", 3, "number of rounds; the tables show medians")
	flags.IntVar(&s.kills, "kills", 1, "how often the leader is killed in each round")
	flags.IntVar(&s.keys, "keys", 0, "also measure memory and restart time with this many keys, once")
	flags.StringVar(&s.reportFile, "report", "", "JSON `file` for the results")
	flags.StringVar(&s.pictureFile, "picture", "", "SVG `file` for a chart of the ratios")
	if _ = flags.Parse(arguments); flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	s.duration, s.churn = time.Duration(*seconds*float64(time.Second)), time.Duration(*churnSeconds)*time.Second
	if s.rounds < 0 || s.kills < 0 || s.keys < 0 || s.churn < 0 || s.duration < 10*time.Millisecond {
		return nil, errors.New("-rounds, -kills, -keys and -churn-seconds must not be negative, and -seconds must be at least 0.01")
	}
	// Systems that are compared run close to each other in time.
	s.systems = slices.DeleteFunc([]system{
		{name: dEngine, binary: *dEngineBinary, server: cluster.DEngine, api: dEngineAPI, warmUp: s.duration},
		{name: before, binary: *beforeBinary, server: cluster.DEngine, api: dEngineAPI, warmUp: s.duration},
		{name: dEngine + viaEtcdAPI, binary: *dEngineBinary, server: cluster.DEngine, api: etcdAPI, warmUp: s.duration},
		{name: before + viaEtcdAPI, binary: *beforeBinary, server: cluster.DEngine, api: etcdAPI, warmUp: s.duration},
		{name: etcd, binary: *etcdBinary, server: cluster.Etcd, api: etcdAPI, warmUp: s.duration},
		{name: zooKeeper, binary: *jars, server: cluster.ZooKeeper, api: zooKeeperAPI, warmUp: *jvmWarmUp},
		{name: natsKV, binary: *natsBinary, server: cluster.NATS, api: natsAPI, warmUp: s.duration},
	}, func(s system) bool { return s.binary == "" })
	if *names == "" && *beforeBinary != "" {
		*names = dEngine + "," + before
	}
	return &s, errors.Join(s.chooseSystems(*names), s.chooseSteps(*only))
}

func (s *settings) chooseSystems(list string) error {
	if len(s.systems) == 0 {
		return errors.New("there is no server to measure: name one with -d-engine, -etcd, -zookeeper or -nats")
	}
	if list == "" {
		return nil
	}
	names := strings.Split(list, ",")
	for _, name := range names {
		if len(named(s.systems, name)) == 0 {
			return fmt.Errorf("the system %q is unknown, or no flag names its binary", name)
		}
	}
	s.systems = named(s.systems, names...)
	return nil
}

func (s *settings) chooseSteps(only string) error {
	var workloads []string
	for _, step := range steps {
		workloads = append(workloads, step.workload)
		// The hot key runs only on request, because its puts would add to the memory at rest.
		if step.point == hotKey && only == "" || step.point == failover && s.kills == 0 {
			continue
		}
		if slices.ContainsFunc(strings.Split(only, ","), func(text string) bool {
			return strings.Contains(step.workload, text) || strings.Contains(step.formerly, text)
		}) {
			s.steps = append(s.steps, step)
		}
	}
	if s.steps == nil {
		s.rounds = 0
	}
	if s.rounds == 0 && s.keys == 0 && s.churn == 0 {
		return fmt.Errorf("-only, -kills and -rounds leave nothing to measure; the workloads are: %s", strings.Join(slices.Compact(workloads), ", "))
	}
	return nil
}
