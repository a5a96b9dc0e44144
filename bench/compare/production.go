package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var production = benchmark{
	task:    "production",
	usage:   "[part...]\n\nParts (default: all but registry; stalls only as root and without -quick): " + list(productionParts),
	systems: []string{dEngine, dEngine + viaEtcdAPI, before, etcd},
	rounds:  3, duration: 3 * time.Second,
	define: defineProduction,
}

var (
	defaultParts = []part{latencyPart, clientsPart, tlsPart, locksPart, catchUpPart, neighbourPart, deletionPart}
	// The stalls need root. The registry takes long, and its sizes depend on the machine.
	productionParts = append(slices.Clone(defaultParts), stallsPart, registryPart)
)

// All keys of these parts have this prefix.
const keyPrefix = "bench/"

type productionSettings struct {
	delay, fsync                   time.Duration
	rates, clientCounts, instances []int
	register                       bool
	transports                     []string
	neighbours                     []neighbour
	catchUpMiB, deletedKeys        int

	// The stalls part has a column for each server, whatever its client.
	servers      []system
	disturbances []disturbance
	stallRounds  int
}

// The defaults that -quick changes.
var quick = map[string]string{
	"rounds": "1", "duration": "1s", "rates": "4000", "clients": "64", "neighbours": "small-puts", "mib": "100",
	"keys": "100000", "transports": "plain",
}

func defineProduction(s *settings, flags *flag.FlagSet) func([]string) error {
	flags.Lookup(before).Usage += "; only the stalls part measures it"
	flags.Lookup("duration").Usage += "; twice that for each neighbour"
	flags.Lookup("rounds").Usage += "; without this flag, the stalls part has one"
	flags.DurationVar(&s.delay, "delay", time.Millisecond, "one-way delay between members; the neighbour, deletion, stalls and registry parts have none")
	flags.DurationVar(&s.fsync, "fsync", 2*time.Millisecond, "time added to each fsync; the neighbour, deletion, stalls and registry parts add none")
	flags.IntVar(&s.catchUpMiB, "mib", 400, "data that a member misses in the catch-up part, in MiB")
	flags.IntVar(&s.deletedKeys, "keys", 490_000, "keys that one request deletes in the deletion part")
	flags.BoolVar(&s.register, "register", false, "in the registry part, use Register with d-engine's client, and count deleted keys instead of lost leases")
	disturbanceNames := flags.String("disturbances", list(disturbances), "rows of the stalls part")
	neighbourNames := flags.String("neighbours", list(neighbours), "neighbours in the neighbour part")
	rates := flags.String("rates", "100,1000,2000,4000", "offered loads of the latency part, in requests/s")
	clients := flags.String("clients", "1,64,500", "numbers of clients in the clients part")
	instances := flags.String("instances", "1000", "sizes of the fleet in the registry part")
	transports := flags.String("transports", "plain,tls", "connections in the locks and registry parts")
	isQuick := flags.Bool("quick", false, "change the defaults to one short round with one setting of each part")
	return func(partNames []string) error {
		if s.stallRounds = 1; s.given["rounds"] {
			s.stallRounds = s.rounds
		}
		for name, value := range quick {
			if *isQuick && !s.given[name] && !(name == "duration" && s.given["seconds"]) {
				_ = flags.Set(name, value)
			}
		}
		const most = 100_000
		var errs [9]error
		if s.parts = slices.Clone(defaultParts); partNames != nil {
			s.parts, errs[0] = choose("part", productionParts, partNames)
		} else if os.Geteuid() == 0 && !*isQuick {
			s.parts = append(s.parts, stallsPart)
		}
		s.disturbances, errs[1] = choose("disturbance", disturbances, split(*disturbanceNames))
		s.neighbours, errs[2] = choose("neighbour", neighbours, split(*neighbourNames))
		s.transports, errs[3] = choose("transport", []string{"plain", "tls"}, split(*transports))
		s.rates, errs[4] = numbers("-rates", *rates, most)
		s.clientCounts, errs[5] = numbers("-clients", *clients, most)
		s.instances, errs[6] = numbers("-instances", *instances, most)
		if s.catchUpMiB < 1 || s.deletedKeys < 1 || s.duration < 100*time.Millisecond || s.delay < 0 || s.fsync < 0 {
			errs[7] = errors.New("-mib and -keys must be at least 1, -duration at least 100ms, and -delay and -fsync must not be negative")
		}
		if s.inTurn, s.servers = without(s.systems, before), s.systems; includes(s.systems, dEngine) {
			s.servers = without(s.systems, dEngine+viaEtcdAPI)
		}
		if len(s.inTurn) == 0 && list(s.parts) != stallsPart.name {
			errs[8] = errors.New("the system before is measured only in the stalls part")
		}
		return errors.Join(errs[:]...)
	}
}

// Describes the delays that apply across zones.
func (s *settings) describeZones() string {
	return fmt.Sprintf("Traffic between members is delayed by %v in each direction, and each fsync takes %v longer.", s.delay, s.fsync)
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

// Reads a key from one member. It fails immediately if the member does not listen yet, where gRPC would back off for a
// second.
func (t *trial) readMember(ctx context.Context, endpoint, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	if err := cluster.Listens(endpoint); err != nil {
		return nil, err
	}
	admin := t.admin(endpoint)
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return admin.Get(ctx, key, options...)
}

// Writes that many keys with random values of that size.
func (t *trial) fill(prefix string, keys, size int, endpoints ...string) {
	const writers, keysPerTransaction = 8, 100
	admin := t.admin(endpoints...)
	defer admin.Close()
	together(writers, func(writer int) {
		for first := writer * keysPerTransaction; first < keys; first += writers * keysPerTransaction {
			var puts []clientv3.Op
			for i := first; i < min(first+keysPerTransaction, keys); i++ {
				puts = append(puts, clientv3.OpPut(prefix+key(i), string(load.RandomBytes(size))))
			}
			process.Await(t.system.name+" to accept a transaction", func(ctx context.Context) error {
				_, err := admin.Txn(ctx).Then(puts...).Commit()
				return err
			})
		}
	})
}
