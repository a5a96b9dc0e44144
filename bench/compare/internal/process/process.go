// Package process runs a benchmark's child processes, and makes sure that neither they nor their files outlive it.
package process

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// StartTimeout is how long [Await] waits.
const StartTimeout = time.Minute

// What Exit cleans up. Exit never releases the mutex, so nothing starts once the cleanup has begun.
var (
	mutex     sync.Mutex
	running   = map[*Process]struct{}{}
	workspace string
)

// Workspace creates the temporary directory that [Exit] removes, and makes signals call Exit. Call it once.
func Workspace(prefix string) string {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE)
	go func() {
		for received := range signals {
			// Writing to a closed socket raises SIGPIPE too. It is caught so that a closed output does not skip Exit.
			if received != syscall.SIGPIPE {
				Exit(128 + int(received.(syscall.Signal)))
			}
		}
	}()
	mutex.Lock()
	directory, err := os.MkdirTemp("", prefix)
	workspace = directory
	mutex.Unlock()
	Check(err)
	return directory
}

// Exit kills all child processes, removes the workspace, and exits.
func Exit(code int) {
	mutex.Lock()
	cleanUpAndExit(code)
}

// Check prints the error and exits like [Exit], unless the error is nil.
func Check(err error) {
	if err != nil {
		// Locking first hides the errors that a cleanup in progress causes.
		mutex.Lock()
		fmt.Fprintln(os.Stderr, err)
		cleanUpAndExit(1)
	}
}

func cleanUpAndExit(code int) {
	for process := range running {
		process.kill()
	}
	if err := os.RemoveAll(workspace); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

// Process is a child process.
type Process struct {
	command *exec.Cmd
	exited  chan struct{}
}

// Launcher starts a command. The plain launcher is (*exec.Cmd).Start.
type Launcher func(*exec.Cmd) error

// Start runs a command until [Process.Kill] or [Exit].
func Start(command *exec.Cmd, launch Launcher) *Process {
	// A separate process group keeps Ctrl-C from reaching the child before the cleanup does. Pdeathsig covers a SIGKILL
	// of the benchmark.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	process := &Process{command, make(chan struct{})}
	mutex.Lock()
	err := launch(command)
	if err == nil {
		running[process] = struct{}{}
		go func() {
			_ = command.Wait()
			close(process.exited)
		}()
	}
	mutex.Unlock()
	Check(err)
	return process
}

// StartLogged is like [Start], and appends the command's output to the log file.
func StartLogged(command *exec.Cmd, launch Launcher, log string) *Process {
	output, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	Check(err)
	defer output.Close()
	command.Stdout, command.Stderr = output, output
	return Start(command, launch)
}

// StartServer is like [StartLogged]. If the server exits by itself, the benchmark fails with the end of the log.
func StartServer(command *exec.Cmd, launch Launcher, log string) *Process {
	process := StartLogged(command, launch, log)
	go func() {
		<-process.exited
		mutex.Lock()
		_, unexpected := running[process]
		mutex.Unlock()
		if unexpected {
			text, _ := os.ReadFile(log)
			const shownBytes = 3000
			Check(fmt.Errorf("%s stopped (%s). Its log ends with:\n%s", command.Path, command.ProcessState,
				text[max(0, len(text)-shownBytes):]))
		}
	}()
	return process
}

// ID returns the process ID.
func (p *Process) ID() int { return p.command.Process.Pid }

// Exited returns a channel that is closed when the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// ExitStatus describes how the process has exited. It is empty while the process runs.
func (p *Process) ExitStatus() string {
	select {
	case <-p.exited:
		return p.command.ProcessState.String()
	default:
		return ""
	}
}

// Signal sends a signal, and does not wait for its effect.
func (p *Process) Signal(signal syscall.Signal) { Check(p.command.Process.Signal(signal)) }

// Terminate sends a signal and waits until the process has exited. After 30 seconds, it kills the process.
func (p *Process) Terminate(signal syscall.Signal) {
	mutex.Lock()
	defer mutex.Unlock()
	_ = p.command.Process.Signal(signal)
	select {
	case <-p.exited:
	case <-time.After(30 * time.Second):
	}
	p.kill()
}

// Kill sends SIGKILL and waits until the process has exited.
func (p *Process) Kill() {
	mutex.Lock()
	defer mutex.Unlock()
	p.kill()
}

func (p *Process) kill() {
	_ = p.command.Process.Kill()
	<-p.exited
	delete(running, p)
}

// CPUTime returns the user and system time that the process has used so far.
func (p *Process) CPUTime() time.Duration {
	used, err := p.cpuTime()
	Check(err)
	return used
}

func (p *Process) cpuTime() (time.Duration, error) {
	// The clock that clock_getcpuclockid(3) returns. /proc counts only in steps of 10 ms.
	const schedulerClock = 2
	var used unix.Timespec
	if err := unix.ClockGettime(int32(^p.ID()<<3|schedulerClock), &used); err != nil {
		return 0, fmt.Errorf("reading the CPU time of %s: %w", p.command.Path, err)
	}
	return time.Duration(used.Nano()), nil
}

// Await calls ready until it succeeds, and fails the benchmark after [StartTimeout].
func Await(what string, ready func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), StartTimeout)
	defer cancel()
	for {
		err := ready(ctx)
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			Check(fmt.Errorf("timed out waiting for %s: %w", what, err))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
