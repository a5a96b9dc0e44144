package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/matrix"
	"d-engine/bench/compare/internal/process"
)

// The run of "scripts/xtask bench languages": every row through every interface, beside the interface's peers.
type languages struct {
	sizes
	interfaces          []matrix.Interface
	only                *regexp.Regexp
	rounds              int
	duration, jvmWarmUp time.Duration
	// The servers' binaries, by system.
	binaries            map[string]*string
	reportFile, command string

	workspace string
	// Clusters start when a row first needs them.
	stores map[storeName]*store
	// The libraries that are warm, and the number of key names that have been handed out.
	warm  map[*matrix.Library]bool
	names int
}

type sizes struct {
	lists, waiters, callers, values []int
	cache, events, versions         int
	idle                            time.Duration
}

func measureLanguages(arguments []string) error {
	l, err := parseLanguages(arguments)
	if err != nil {
		return fmt.Errorf("compare languages: %w\nRun with -help for usage", err)
	}
	var rows []matrix.Row
	for _, row := range slices.Concat(l.commandRows(), l.startRows(), l.featureRows()) {
		row.Interfaces = slices.DeleteFunc(slices.Clone(row.Interfaces), func(i matrix.Interface) bool {
			return !l.only.MatchString(i.Name + ": " + row.Name)
		})
		if len(row.Interfaces) > 0 {
			rows = append(rows, row)
		}
	}
	if rows == nil {
		return fmt.Errorf(`-only %q matches no "INTERFACE: MEASUREMENT"`, l.only)
	}
	l.workspace = process.Workspace("bench-languages-")
	results := matrix.Results{Machine: describeMachine(), Command: l.command}
	for _, system := range systems {
		if binary := l.binaries[system.name]; binary != nil {
			results.Versions = append(results.Versions, system.server.Version(*binary))
		}
	}
	// Slow cells get fewer rounds, which bounds the run.
	budget := 5 * time.Duration(l.rounds) * l.duration
	for _, row := range rows {
		for _, cell := range row.Run(l.rounds, budget) {
			fmt.Fprintf(os.Stderr, "%4.0f s, %s\n", time.Since(runBegan).Seconds(), cell)
			results.Cells = append(results.Cells, cell)
		}
		if l.reportFile != "" {
			process.Check(results.Save(l.reportFile))
		}
	}
	_, err = fmt.Printf("### Every feature through every interface\n\n%s\n### Summary\n\n%s", results.Table(), results.Summary())
	process.Check(errors.Join(err, results.Err()))
	process.Exit(0)
	return nil
}

func parseLanguages(arguments []string) (*languages, error) {
	l := &languages{stores: map[storeName]*store{}, warm: map[*matrix.Library]bool{}, only: regexp.MustCompile("")}
	flags := flag.NewFlagSet("languages", flag.ExitOnError)
	l.binaries = map[string]*string{
		dEngine:   flags.String(dEngine, "", "the d-engine `binary`"),
		etcd:      flags.String(etcd, "", "the etcd `binary`"),
		zooKeeper: flags.String(zooKeeper, "", "the `directory` with ZooKeeper's jars"),
	}
	interfaces := flags.String("interfaces", "", "JSON `file` with the interfaces and their libraries, which xtask writes")
	only := flags.String("only", "", "measure only where \"INTERFACE: MEASUREMENT\" matches this `regexp`, in which . stands for a space")
	flags.StringVar(&l.reportFile, "report", "", "JSON `file` for the results")
	flags.IntVar(&l.rounds, "rounds", 3, "number of rounds; the table shows medians")
	flags.DurationVar(&l.duration, "duration", 100*time.Millisecond, "length of one measurement")
	flags.DurationVar(&l.jvmWarmUp, "jvm-warm-up", 4*time.Second, "warm-up of each client on the JVM; ZooKeeper's servers get three times as long")
	flags.DurationVar(&l.idle, "idle", 5*time.Second, "how long idle clients are observed")
	flags.IntVar(&l.cache, "cache", 100_000, "keys in the large cache, and in a count")
	flags.IntVar(&l.events, "events", 10_000, "events that a watch or a cache receives; a multiple of 100")
	flags.IntVar(&l.versions, "versions", 100, "versions in the history of a key")
	lists := []struct {
		to                   *[]int
		name, initial, usage string
	}{
		{&l.lists, "lists", "100,10000,200000", "keys in a list. The first, at most 128, is also for get-many and the small cache, and the last for the CLI"},
		{&l.waiters, "waiters", "2,16,1000", "waiters for one lock"},
		{&l.callers, "callers", "1,64", "callers that share a client for gets and puts"},
		{&l.values, "values", "65536,1000000", "bytes in a large value; ZooKeeper rejects 1 MiB"},
	}
	for _, list := range lists {
		flags.String(list.name, list.initial, list.usage)
	}
	if _ = flags.Parse(arguments); flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	l.command = taskCommand("languages", repeatableFlags(flags))
	for _, variable := range []string{"LANGUAGES", "PGO", "PROFILE"} {
		if value := os.Getenv(variable); value != "" {
			l.command = fmt.Sprintf("%s=%q %s", variable, value, l.command)
		}
	}

	var err error
	for _, list := range lists {
		if *list.to, err = numbers("-"+list.name, flags.Lookup(list.name).Value.String(), 9_999_999); err != nil {
			return nil, err
		}
	}
	if l.only, err = regexp.Compile(*only); err != nil {
		return nil, fmt.Errorf("-only: %w", err)
	}
	switch {
	case min(l.rounds, l.cache, l.versions, l.events) < 1 || min(l.duration, l.idle) <= 0:
		return nil, errors.New("-rounds, -cache, -versions, -events, -duration and -idle must be positive")
	case l.events%keysPerTransaction != 0:
		return nil, fmt.Errorf("-events must be a multiple of %d", keysPerTransaction)
	case l.lists[0] > operationsMax:
		return nil, fmt.Errorf("the first of -lists must be at most %d, the most operations in a transaction", operationsMax)
	}
	text, err := os.ReadFile(*interfaces)
	if err == nil {
		err = json.Unmarshal(text, &l.interfaces)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read -interfaces: %w", err)
	}
	matrix.ShareLibraries(l.interfaces)
	return l, nil
}

// The interfaces that some rows single out.
const (
	commandLine = "CLI"
	goClient    = "Go"
	etcdAPI     = "etcd API (Go)"
	asyncio     = "asyncio"
	nodeClient  = "Node.js"
)

func (l *languages) among(names ...string) []matrix.Interface {
	return slices.DeleteFunc(slices.Clone(l.interfaces), func(i matrix.Interface) bool { return !slices.Contains(names, i.Name) })
}

// Returns the interfaces that are libraries, without those of these names.
func (l *languages) librariesExcept(names ...string) []matrix.Interface {
	return slices.DeleteFunc(slices.Clone(l.interfaces), func(i matrix.Interface) bool {
		return i.Name == commandLine || slices.Contains(names, i.Name)
	})
}

// Returns a key that no other measurement uses.
func (l *languages) newName() string {
	l.names++
	return fmt.Sprint("name", l.names)
}

type storeName struct {
	system string
	// A secure store is one node with TLS and authentication. Any other has three members.
	secure bool
}

func (l *languages) store(name storeName) *store {
	if l.stores[name] == nil {
		system := systems[slices.IndexFunc(systems, func(s system) bool { return s.name == name.system })]
		system.binary = *l.binaries[name.system]
		directory, err := os.MkdirTemp(l.workspace, name.system)
		process.Check(err)
		// No compaction may remove the revisions that a row reads.
		options := cluster.Options{Retention: 24 * time.Hour, TLS: name.secure, Single: name.secure}
		l.stores[name] = startStore(&trial{settings: &settings{workspace: directory}, system: system}, options)
	}
	return l.stores[name]
}
