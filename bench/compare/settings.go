package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"d-engine/bench/compare/internal/report"
)

// A subcommand that starts clusters and measures them.
type benchmark struct {
	// The task of `scripts/xtask bench` that runs it, and what follows its flags.
	task, usage string
	// The systems that it can measure. By default, it measures those whose binary is given.
	systems []string
	// The defaults of -rounds and -duration.
	rounds   int
	duration time.Duration
	// Defines the benchmark's own flags. The function that it returns checks them, and sets the parts.
	define func(*settings, *flag.FlagSet) (finish func(arguments []string) error)
}

type settings struct {
	parts []part
	// The columns, and those of them that a part measures in turn.
	systems, inTurn         []system
	rounds                  int
	duration                time.Duration
	reportFile, pictureFile string
	// The flags on the command line.
	given map[string]bool
	// The command that repeats the run.
	command string
	// The directory for the clusters' data.
	workspace string

	// The steps and rows of peers or of shared, and the kube-apiserver of shared.
	steps     []step
	rows      []report.Row
	apiServer string

	peersSettings
	productionSettings
}

func parse(name string, arguments []string) (*settings, error) {
	b, s := benchmarks[name], &settings{given: map[string]bool{}}
	flags := flag.NewFlagSet(name, flag.ExitOnError)
	flags.Usage = func() {
		fmt.Fprintf(flags.Output(), "Usage: compare %s [flags] %s\n\nFlags:\n", name, b.usage)
		flags.PrintDefaults()
	}
	binaries := map[string]*string{}
	for name, help := range map[string]string{
		dEngine:   "the d-engine `binary`",
		before:    "another d-engine `binary` to compare with, such as the last release",
		plain:     "a d-engine `binary` without profile-guided optimisation, for one more column",
		etcd:      "the etcd `binary`",
		zooKeeper: "the `directory` with ZooKeeper's jars",
		natsKV:    "the nats-server `binary`",
	} {
		if slices.Contains(b.systems, name) {
			binaries[name] = flags.String(name, "", help)
		}
	}
	names := flags.String("systems", "", "some of "+strings.Join(b.systems, ",")+" (default: all with a binary)")
	flags.IntVar(&s.rounds, "rounds", b.rounds, "number of rounds; the tables show medians")
	flags.DurationVar(&s.duration, "duration", b.duration, "length of one measurement")
	flags.Var((*inSeconds)(&s.duration), "seconds", "the same as -duration, in `seconds`")
	flags.StringVar(&s.reportFile, "report", "", "JSON `file` for the results; its other tables stay")
	flags.StringVar(&s.pictureFile, "picture", "", "SVG `file` for the chart of peers, or of production's latency part")
	finish := b.define(s, flags)

	// Flags may follow the other arguments.
	var rest []string
	for _ = flags.Parse(arguments); flags.NArg() > 0; _ = flags.Parse(flags.Args()[1:]) {
		rest = append(rest, flags.Arg(0))
	}
	flags.Visit(func(f *flag.Flag) { s.given[f.Name] = true })
	s.command = taskCommand(b.task, append(repeatableFlags(flags), rest...))
	if s.given[plain] {
		s.command = "PLAIN=… " + s.command
	}

	for _, system := range systems {
		server, _, _ := strings.Cut(system.name, "/")
		if slices.Contains(b.systems, system.name) && *binaries[server] != "" {
			system.binary = *binaries[server]
			s.systems = append(s.systems, system)
		}
	}
	if s.systems == nil {
		return s, errors.New("there is no server to measure: name one with a flag such as -d-engine or -etcd")
	}
	var err error
	if *names != "" {
		if s.systems, err = choose("system", s.systems, split(*names)); err != nil {
			return s, fmt.Errorf("%w. Any other system needs the flag for its binary, or BEFORE or PLAIN with scripts/xtask", err)
		}
	}
	s.inTurn = s.systems
	if err = finish(rest); err != nil {
		return s, err
	}
	if s.rounds < 0 || s.duration < 10*time.Millisecond {
		return s, errors.New("-rounds must not be negative, and -duration must be at least 10ms")
	}
	if s.parts = slices.DeleteFunc(s.parts, func(p part) bool { return s.rounds == 0 && !p.once }); len(s.parts) == 0 {
		return s, errors.New("-rounds 0 leaves nothing to measure")
	}
	if s.reportFile != "" {
		// Fails before the first measurement instead of after it.
		_, err = report.Load(s.reportFile)
	}
	return s, err
}

// Returns the flags on the command line, without the paths, which apply only to this machine.
func repeatableFlags(flags *flag.FlagSet) (repeatable []string) {
	flags.Visit(func(f *flag.Flag) {
		if kind, _ := flag.UnquoteUsage(f); !slices.Contains([]string{"binary", "directory", "file"}, kind) {
			value := f.Value.String()
			if strings.ContainsAny(value, " |()*") {
				value = "'" + value + "'"
			}
			repeatable = append(repeatable, fmt.Sprintf("-%s=%s", f.Name, value))
		}
	})
	return repeatable
}

func taskCommand(task string, arguments []string) string {
	return strings.Join(append([]string{"scripts/xtask bench", task}, arguments...), " ")
}

// A flag for a duration without a unit.
type inSeconds time.Duration

func (d *inSeconds) String() string { return fmt.Sprint(time.Duration(*d).Seconds()) }

func (d *inSeconds) Set(text string) error {
	seconds, err := strconv.ParseFloat(text, 64)
	*d = inSeconds(seconds * float64(time.Second))
	return err
}

func (p part) String() string { return p.name }

// Returns the names of the items, separated by commas.
func list[T any](all []T) string {
	var names []string
	for _, each := range all {
		names = append(names, fmt.Sprint(each))
	}
	return strings.Join(names, ",")
}

func split(text string) []string { return strings.Split(strings.ReplaceAll(text, " ", ""), ",") }

// Returns the wanted items in their original order.
func choose[T any](kind string, all []T, wanted []string) ([]T, error) {
	for _, each := range wanted {
		if !slices.Contains(split(list(all)), each) {
			return nil, fmt.Errorf("unknown %s %q: choose from %s", kind, each, list(all))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(item T) bool { return !slices.Contains(wanted, fmt.Sprint(item)) }), nil
}

// Parses a list of numbers, and sorts it.
func numbers(what, text string, most int) ([]int, error) {
	var values []int
	for _, field := range split(text) {
		value, err := strconv.Atoi(field)
		if err != nil || value < 1 || value > most {
			return nil, fmt.Errorf("%s: %q is not a number from 1 to %d", what, field, most)
		}
		values = append(values, value)
	}
	slices.Sort(values)
	return slices.Compact(values), nil
}
