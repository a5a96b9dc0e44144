// Package inject delays the traffic between members and their fsyncs, for any store alike.
//
// Short, constant delays are applied by an [Injector]: a separate process with high priority, so that they do not grow
// with the load. The injector also measures the delays that it achieves.
//
// A [Network] applies long delays and partitions to single members, and changes them while the members run.
package inject

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"sync"
	"time"

	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
)

// Argument is the only argument of an injector process. Its main function must call [Serve].
const Argument = "injector"

// Settings describes the delays. A delay of 0 is not injected.
type Settings struct {
	// Routes maps the address at which each relay listens to the address to which it forwards.
	Routes map[string]string
	// Network is the one-way delay of the relays.
	Network time.Duration
	// Fsync is added to each fsync of the processes that [LaunchWithSlowFsync] started.
	Fsync time.Duration
}

// Achieved has the median delays that an injector has measured.
type Achieved struct {
	// RoundTrip is the round-trip time of a probe through a relay.
	RoundTrip time.Duration
	// Fsync is the time for which an fsync was held.
	Fsync time.Duration
	// Cores is the injector's own CPU use, which the servers lose. It grows with the messages and fsyncs that they make.
	Cores float64
}

// Injector is a running injector process.
type Injector struct {
	helper *process.Helper
	began  time.Time
}

// Start runs an injector, and waits until its relays listen. Only one injector may run at a time.
func Start(settings Settings) *Injector {
	self, err := os.Executable()
	process.Check(err)
	// Without the privilege to raise the priority, nice prints a warning and runs the command anyway.
	command := exec.Command("nice", "-n", "-19", self, Argument)
	if settings.Fsync > 0 {
		filter, err := filteredThread()
		process.Check(err)
		command.ExtraFiles = []*os.File{filter.notifications}
	}
	injector := &Injector{process.StartHelper(command), time.Now()}
	injector.helper.Call(settings, &struct{}{})
	return injector
}

// Stop ends the injector, and returns what it measured.
func (i *Injector) Stop() (achieved Achieved) {
	// Measured first, because the injector exits after its response.
	cores := i.helper.CPUTime().Seconds() / time.Since(i.began).Seconds()
	i.helper.Call(struct{}{}, &achieved)
	achieved.Cores = cores
	i.helper.Stop()
	return achieved
}

// Serve is the main function of an injector process.
func Serve(input io.Reader, output io.Writer) error {
	// Two goroutines are always blocked in system calls, and must not keep the others waiting for a thread.
	runtime.GOMAXPROCS(runtime.NumCPU() + 2)
	// The relays copy everything that they forward, and the heap is otherwise tiny.
	debug.SetGCPercent(1000)
	decoder, encoder := json.NewDecoder(input), json.NewEncoder(output)
	var settings Settings
	if err := decoder.Decode(&settings); err != nil {
		return fmt.Errorf("cannot read the injector's settings: %w", err)
	}
	var roundTrips, fsyncs samples
	if settings.Network > 0 {
		for from, to := range settings.Routes {
			listener, err := net.Listen("tcp", from)
			if err != nil {
				return err
			}
			go func() { process.Check(relay(listener, to, settings.Network)) }()
		}
		go func() { process.Check(probe(settings.Network, &roundTrips)) }()
	}
	if settings.Fsync > 0 {
		const firstExtraFile = 3
		go func() { process.Check(holdFsyncs(firstExtraFile, settings.Fsync, &fsyncs)) }()
	}
	if err := encoder.Encode(struct{}{}); err != nil {
		return err
	}
	if err := decoder.Decode(&struct{}{}); err != nil {
		return err
	}
	return encoder.Encode(Achieved{RoundTrip: roundTrips.median(), Fsync: fsyncs.median()})
}

type samples struct {
	mutex     sync.Mutex
	durations []time.Duration
}

func (s *samples) add(duration time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.durations = append(s.durations, duration)
}

func (s *samples) median() time.Duration {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return load.Percentile(s.durations, 50)
}
