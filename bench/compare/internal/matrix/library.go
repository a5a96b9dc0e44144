// Package matrix measures rows through the client libraries of several languages, and compares each result with that
// of the best peer. bench/languages/README.md describes the programs that it runs.
package matrix

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// ErrUnsupported says that a library lacks a feature, which is not a failure.
var ErrUnsupported = errors.New("unsupported")

// Interface is one way to use d-engine, such as a language.
type Interface struct {
	Name string
	// Libraries has d-engine's library first, and then its peers.
	Libraries []*Library
}

// Library is a client of one system. It lacks the rows whose program or files are not given.
type Library struct {
	Name, System string
	// Worker and Start are the commands of its two programs, without their arguments.
	Worker, Start []string
	// Command is the binary of a command-line client.
	Command string
	// Files are the files and directories that an application must install.
	Files []string
	// JIT gives it one more round of each row, as a warm-up. JVM also gives it a warm-up before its first row.
	JIT, JVM bool

	// Nil until the first request, and after a failure.
	worker  *Program
	request Request
	lastRun time.Time
}

// ShareLibraries makes the interfaces share their equal libraries, so that a peer is measured only once.
func ShareLibraries(interfaces []Interface) {
	shared := map[string]*Library{}
	for _, each := range interfaces {
		for i, library := range each.Libraries {
			identity := fmt.Sprint(*library)
			if shared[identity] == nil {
				shared[identity] = library
			}
			each.Libraries[i] = shared[identity]
		}
	}
}

// Libraries returns each library of the interfaces once.
func Libraries(interfaces []Interface) (libraries []*Library) {
	for _, each := range interfaces {
		for _, library := range each.Libraries {
			if !slices.Contains(libraries, library) {
				libraries = append(libraries, library)
			}
		}
	}
	return libraries
}

// Request tells a worker what to measure.
type Request struct {
	Feature, Key     string
	Count, Bytes     int
	Revision         int64
	Callers, Clients int
	Duration         time.Duration
}

// Key returns the key with that number below a prefix.
func Key(prefix string, number int) string { return fmt.Sprintf("%s%07d", prefix, number) }

// Run is what a worker has done for a request.
type Run struct {
	Steps        int64
	Elapsed, CPU time.Duration
}

// Prepare sends a request to the library's worker, which it starts if needed, and waits until the worker is ready.
func (l *Library) Prepare(address string, r Request) error {
	if l.worker == nil {
		l.worker = startProgram(l.Worker, address)
	}
	l.worker.send(fmt.Sprint(r.Feature, " ", r.Key, " ", r.Count, r.Bytes, r.Revision, r.Callers, r.Clients, r.Duration.Seconds()))
	l.request = r
	return l.stopAfterFailure(l.worker.awaitReady())
}

// Run runs the prepared request. It calls started as soon as the worker has been told to begin.
func (l *Library) Run(started func()) (run Run, _ error) {
	before := l.worker.Usage().CPU
	l.worker.send("")
	started()
	line, err := l.worker.receive()
	if l.lastRun = time.Now(); err != nil {
		return run, l.stopAfterFailure(err)
	}
	var seconds float64
	if _, err := fmt.Sscan(line, &run.Steps, &seconds); err != nil || run.Steps < int64(l.request.Callers) {
		return run, l.stopAfterFailure(fmt.Errorf("the result %q lacks the time, or a step of each caller", line))
	}
	run.Elapsed, run.CPU = time.Duration(seconds*float64(time.Second)), l.worker.Usage().CPU-before
	return run, nil
}

func (l *Library) stopAfterFailure(err error) error {
	if err != nil && err != ErrUnsupported {
		l.worker.Stop()
		l.worker = nil
	}
	return err
}

// Rest waits until the worker has been idle for that long.
func (l *Library) Rest(length time.Duration) { time.Sleep(time.Until(l.lastRun.Add(length))) }

// StartApplication runs the library's start program, and waits for its first response. The caller must stop it.
func (l *Library) StartApplication(arguments []string) (*Program, error) {
	application := startProgram(l.Start, arguments...)
	if err := application.awaitReady(); err != nil {
		application.Stop()
		return nil, err
	}
	return application, nil
}
