// Command production compares d-engine with etcd under production conditions: members in different zones, slower disks,
// load that arrives at its own rate, a connection for each client, TLS, noisy neighbours, and stalls. It prints Markdown
// tables on standard output and its progress on standard error. bench/README.md describes the method.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"d-engine/bench/etcd/internal/inject"
	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
)

// A part of the benchmark, which fills one table.
type part struct {
	name, title string
	// Describes what the table shows.
	describe func(*settings) string
	// Measures one system once, on a new cluster.
	measure func(*trial)
	// Replaces measure in a part that runs all systems at the same time.
	measureTogether func(s *settings, workspace string) *table
}

var (
	defaultParts = []part{latencyPart, clientsPart, tlsPart, locksPart, catchUpPart, neighbourPart, deletionPart}
	// The stalls need root. The registry takes long, and its sizes depend on the machine.
	parts = append(slices.Clone(defaultParts), stallsPart, registryPart)
)

type settings struct {
	parts          []part
	systems        []system
	dEngine, etcd  string
	delay, fsync   time.Duration
	duration       time.Duration
	rounds         int
	rates, clients []int
	instances      []int
	register       bool
	transports     []string
	neighbours     []string
	catchUpMiB     int
	deletedKeys    int
	picture        string

	// The stalls part has a column for each server, whatever its client.
	servers      []system
	before       string
	disturbances []disturbance
	stallRounds  int
}

// The defaults that -quick changes.
var quick = map[string]string{
	"rounds": "1", "duration": "1s", "rates": "4000", "clients": "64", "neighbours": "small-puts", "mib": "100",
	"keys": "100000", "transports": "plain",
}

func main() {
	switch strings.Join(os.Args[1:], " ") {
	case generatorArgument:
		process.Check(load.Serve(os.Stdin, os.Stdout, connect))
		return
	case hostArgument:
		process.Check(hostInstances(os.Stdin, os.Stdout))
		return
	case inject.Argument:
		process.Check(inject.Serve(os.Stdin, os.Stdout))
		return
	}
	s, err := parse(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "production: %v\nRun with -help for usage.\n", err)
		os.Exit(2)
	}
	workspace := process.Workspace("bench-production-")
	fmt.Println(describeRun(s))
	for _, part := range s.parts {
		began, table := time.Now(), measure(s, part, workspace)
		_, err := fmt.Printf("\n### %s\n\n%s\n\n%s", part.title, part.describe(s), table.markdown())
		process.Check(err)
		if part.name == latencyPart.name && s.picture != "" {
			process.Check(os.WriteFile(s.picture, []byte(drawLatency(table, s.rates)), 0o644))
		}
		fmt.Fprintf(os.Stderr, "%s took %.0f s\n", part.name, time.Since(began).Seconds())
	}
	process.Exit(0)
}

func measure(s *settings, part part, workspace string) *table {
	if part.measureTogether != nil {
		return part.measureTogether(s, workspace)
	}
	table, order := newTable(s.systems), slices.Clone(s.systems)
	for round := range s.rounds {
		for _, system := range order {
			part.measure(&trial{settings: s, system: system, round: round, table: table, workspace: workspace})
		}
		// A drift in the machine's speed then favours no system.
		slices.Reverse(order)
	}
	return table
}

func parse(arguments []string) (*settings, error) {
	var s settings
	partName, systemName := func(p part) string { return p.name }, func(s system) string { return s.name }
	neighbourName, disturbanceName := func(n neighbour) string { return n.name }, func(d disturbance) string { return d.name }
	flags := flag.NewFlagSet("production", flag.ExitOnError)
	flags.Usage = func() {
		fmt.Fprintf(flags.Output(), "Usage: production [flags] [part...]\n\nParts (default: all but registry; stalls only as root and without -quick): %s\n\nFlags:\n", list(parts, partName))
		flags.PrintDefaults()
	}
	flags.StringVar(&s.dEngine, "d-engine", "d-engine", "the d-engine `binary`")
	flags.StringVar(&s.etcd, "etcd", "etcd", "the etcd `binary`")
	flags.StringVar(&s.before, "before", "", "another d-engine `binary` for the stalls part, such as the last release")
	flags.DurationVar(&s.delay, "delay", time.Millisecond, "one-way delay between members; the neighbour, deletion, stalls and registry parts have none")
	flags.DurationVar(&s.fsync, "fsync", 2*time.Millisecond, "time added to each fsync; the neighbour, deletion, stalls and registry parts add none")
	flags.DurationVar(&s.duration, "duration", 3*time.Second, "length of one measurement; twice that for each neighbour")
	flags.IntVar(&s.rounds, "rounds", 3, "number of rounds; the tables show medians; without this flag, the stalls part has one")
	flags.IntVar(&s.catchUpMiB, "mib", 400, "data that a member misses in the catch-up part, in MiB")
	flags.IntVar(&s.deletedKeys, "keys", 490_000, "keys that one request deletes in the deletion part")
	flags.StringVar(&s.picture, "picture", "", "SVG `file` for the chart of the latency part")
	flags.BoolVar(&s.register, "register", false, "in the registry part, use Register with d-engine's client, and count deleted keys instead of lost leases")
	systemNames := flags.String("systems", list(systems, systemName), "systems to measure; -before adds the system before")
	disturbanceNames := flags.String("disturbances", list(disturbances, disturbanceName), "rows of the stalls part")
	neighbourNames := flags.String("neighbours", list(neighbours, neighbourName), "neighbours in the neighbour part")
	rates := flags.String("rates", "100,1000,2000,4000", "offered loads of the latency part, in requests/s")
	clients := flags.String("clients", "1,64,500", "numbers of clients in the clients part")
	instances := flags.String("instances", "1000", "sizes of the fleet in the registry part")
	transports := flags.String("transports", "plain,tls", "connections in the locks and registry parts")
	isQuick := flags.Bool("quick", false, "change the defaults to one short round with one setting of each part")

	// Flags may follow parts.
	var partNames []string
	for _ = flags.Parse(arguments); flags.NArg() > 0; _ = flags.Parse(flags.Args()[1:]) {
		partNames = append(partNames, flags.Arg(0))
	}
	given := map[string]bool{}
	flags.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if s.stallRounds = 1; given["rounds"] {
		s.stallRounds = s.rounds
	}
	if s.before != "" && !given["systems"] {
		*systemNames += "," + before.name
	}
	if *isQuick {
		for name, value := range quick {
			if !given[name] {
				_ = flags.Set(name, value)
			}
		}
	}

	var partsErr, disturbancesErr, neighboursErr, ratesErr, clientsErr, instancesErr, transportsErr error
	if s.parts = defaultParts; partNames != nil {
		s.parts, partsErr = choose("part", parts, partName, partNames)
	} else if os.Geteuid() == 0 && !*isQuick {
		s.parts = append(slices.Clone(defaultParts), stallsPart)
	}
	systemsErr := s.chooseSystems(split(*systemNames))
	s.disturbances, disturbancesErr = choose("disturbance", disturbances, disturbanceName, split(*disturbanceNames))
	s.neighbours = split(*neighbourNames)
	_, neighboursErr = choose("neighbour", neighbours, neighbourName, s.neighbours)
	s.rates, ratesErr = numbers("rates", *rates)
	s.clients, clientsErr = numbers("clients", *clients)
	s.instances, instancesErr = numbers("instances", *instances)
	s.transports, transportsErr = choose("transport", []string{"plain", "tls"}, func(name string) string { return name }, split(*transports))
	return &s, errors.Join(partsErr, systemsErr, disturbancesErr, neighboursErr, ratesErr, clientsErr, instancesErr, transportsErr, s.validate())
}

func (s *settings) chooseSystems(names []string) error {
	chosen, err := choose("system", slices.Insert(slices.Clone(systems), 1, before), func(s system) string { return s.name }, names)
	if err != nil {
		return err
	}
	if slices.Contains(names, before.name) && s.before == "" {
		return errors.New("the system before needs -before, or BEFORE with make")
	}
	s.systems = slices.DeleteFunc(slices.Clone(chosen), func(each system) bool { return each.name == before.name })
	s.servers = slices.DeleteFunc(chosen, func(each system) bool {
		return each.name == "d-engine/etcd-api" && slices.Contains(names, "d-engine")
	})
	if len(s.systems) == 0 && !s.runsOnlyStalls() {
		return errors.New("the system before is measured only in the stalls part")
	}
	return nil
}

func (s *settings) runsOnlyStalls() bool {
	return len(s.parts) == 1 && s.parts[0].name == stallsPart.name
}

func (s *settings) validate() error {
	if s.rounds < 1 || s.catchUpMiB < 1 || s.deletedKeys < 1 || s.duration < 100*time.Millisecond {
		return errors.New("-rounds, -mib and -keys must be at least 1, and -duration at least 100ms")
	}
	if s.delay < 0 || s.fsync < 0 {
		return errors.New("-delay and -fsync must not be negative")
	}
	for _, system := range s.servers {
		if _, err := exec.LookPath(system.binary(s)); err != nil {
			return fmt.Errorf("cannot run %s: %w", system.name, err)
		}
	}
	return nil
}

func list[T any](all []T, name func(T) string) string {
	var names []string
	for _, each := range all {
		names = append(names, name(each))
	}
	return strings.Join(names, ",")
}

func split(text string) []string { return strings.Split(strings.ReplaceAll(text, " ", ""), ",") }

// Returns the wanted items in their original order.
func choose[T any](kind string, all []T, name func(T) string, wanted []string) ([]T, error) {
	for _, each := range wanted {
		if !slices.ContainsFunc(all, func(item T) bool { return name(item) == each }) {
			return nil, fmt.Errorf("unknown %s %q: choose from %s", kind, each, list(all, name))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return !slices.Contains(wanted, name(item)) }), nil
}

// Parses a list of numbers, and sorts it.
func numbers(flag, text string) ([]int, error) {
	const most = 100_000
	var values []int
	for _, field := range split(text) {
		value, err := strconv.Atoi(field)
		if err != nil || value < 1 || value > most {
			return nil, fmt.Errorf("-%s: %q is not a number from 1 to %d", flag, field, most)
		}
		values = append(values, value)
	}
	slices.Sort(values)
	return slices.Compact(values), nil
}
