package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"d-engine/bench/compare/internal/report"
)

var peers = benchmark{
	task:    "peers",
	systems: split(list(systems)),
	rounds:  3, duration: 2 * time.Second,
	define: definePeers,
}

type peersSettings struct {
	kills, keys, watchers, roundsAtRest int
	rest, churn, jvmWarmUp              time.Duration
}

var (
	oneGet        = at("strongest get", 1)
	strongestGets = at("strongest get", connections)
	oneLeaseGet   = at("lease get", 1)
	leaseGets     = at("lease get", connections)
	weakestGets   = at("weakest get", connections)
	onePut        = at("put", 1)
	puts          = at("put", connections)
	hotKey        = at("hot key", connections)
	atRest        = at("memory at rest", connections)
	followerWatch = at("watch on a follower", 1)
	fanOut        = at("watch fan-out", 1)
	failover      = at("failover", 1)
	manyKeys      = at("many keys", connections)
	fullRestart   = at("restart", 1)
	churn         = at("churn", connections)
)

func at(workload string, callers int) report.Point {
	return report.Point{Workload: workload, Callers: callers}
}

var peersRows = []report.Row{
	newRow("puts, 64 connections", puts, report.Throughput),
	newRow("one put", onePut, report.P50),
	newRow("strongest gets, 64 connections", strongestGets, report.Throughput),
	newRow("one strongest get", oneGet, report.P50),
	newRow("leader-only gets, 64 connections", leaseGets, report.Throughput),
	newRow("one leader-only get", oneLeaseGet, report.P50),
	newRow("weakest gets, 64 connections", weakestGets, report.Throughput),
	newRow("put until a follower's watch has it", followerWatch, report.P50),
	newRow("fan-out: events delivered", fanOut, report.Throughput),
	newRow("fan-out: servers' CPU per event", fanOut, report.ServerCPU),
	newRow("client's CPU per put, 64 connections", puts, report.ClientCPU),
	newRow("servers' CPU per put, 64 connections", puts, report.ServerCPU),
	newRow("servers' CPU per strongest get, 64 connections", strongestGets, report.ServerCPU),
	newRow("servers' CPU per put, one connection", onePut, report.ServerCPU),
	newRow("servers' CPU per strongest get, one connection", oneGet, report.ServerCPU),
	newRow("servers' anonymous memory after the load", atRest, report.Anonymous),
	newRow("puts to one key, 64 connections", hotKey, report.Throughput),
	newRow("SIGKILL of the leader until the next put", failover, report.P50),
	newRow("servers' resident memory with many keys", manyKeys, report.Resident),
	newRow("restart with many keys", fullRestart, report.P50),
	newRow("servers' resident memory under churn", churn, report.Resident),
	newRow("servers' disk use under churn", churn, report.Disk),
}

var peersPart = part{
	name: "peers", title: "Separate connections", measure: (*trial).measureRound, draw: drawRatios,
	describe: func(s *settings) string {
		return fmt.Sprintf("Latencies are medians. The fan-out has %d watchers. Memory is measured %v after the load.", s.watchers, s.rest)
	},
	layout: func(*report.Table) [][]report.Row { return [][]report.Row{peersRows} },
}

func definePeers(s *settings, flags *flag.FlagSet) func([]string) error {
	only := flags.String("only", "", "measure only the workloads whose names contain one of these comma-separated `texts`")
	flags.DurationVar(&s.jvmWarmUp, "jvm-warm-up", 40*time.Second, "length of ZooKeeper's warm-up; that of the others is -duration")
	flags.Var((*inSeconds)(&s.churn), "churn-seconds", "also measure memory and disk use under steady puts, for so many `seconds` per system")
	flags.DurationVar(&s.rest, "rest", 10*time.Second, "time between the load and the measurement of memory")
	flags.IntVar(&s.roundsAtRest, "memory-rounds", 0, "measure memory only in so many rounds, which saves time (default: in all)")
	flags.IntVar(&s.kills, "kills", 1, "how often the leader is killed in each round")
	flags.IntVar(&s.watchers, "watchers", 500, "watchers in the fan-out, each with its own connection")
	flags.IntVar(&s.keys, "keys", 0, "also measure memory and restart time with this many keys, once")
	return func(arguments []string) error {
		if arguments != nil {
			return fmt.Errorf("unexpected argument %q", arguments[0])
		}
		if s.kills < 0 || s.keys < 0 || s.churn < 0 || s.roundsAtRest < 0 || s.watchers < 1 {
			return errors.New("-kills, -keys, -churn-seconds and -memory-rounds must not be negative, and -watchers must be at least 1")
		}
		if s.given[before] && !s.given["systems"] {
			s.systems = without(s.systems, dEngine+viaEtcdAPI, before+viaEtcdAPI, etcd, zooKeeper, natsKV)
			s.inTurn = s.systems
		}
		s.rows = peersRows
		s.steps = slices.DeleteFunc(slices.Clone(peersSteps), func(step step) bool {
			// The hot key runs only on request, because its puts would add to the memory at rest.
			return step.Point == hotKey && *only == "" || step.Point == failover && s.kills == 0 ||
				!slices.ContainsFunc(strings.Split(*only, ","), func(text string) bool { return strings.Contains(step.Workload, text) })
		})
		if len(s.steps) > 0 {
			s.parts = append(s.parts, peersPart)
		}
		if s.keys > 0 {
			s.parts = append(s.parts, part{name: "many-keys", title: "Many keys", measure: (*trial).measureManyKeys, once: true})
		}
		if s.churn > 0 {
			s.parts = append(s.parts, part{name: "churn", title: "Churn", measure: (*trial).measureChurn, once: true})
		}
		if s.parts == nil {
			return fmt.Errorf("-only and -kills leave nothing to measure; the workloads are: %s", workloadNames(peersSteps))
		}
		return nil
	}
}
