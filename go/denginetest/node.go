package denginetest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// Kills the process $0 when standard input ends, which happens if the test process is killed. It outlasts a signal to the
// whole process group, to which a paused node would not react.
const watchdogScript = `trap '' HUP INT QUIT TERM; read _; kill -9 $0`

// A member of a cluster, with at most one process at a time.
type node struct {
	arguments, environment []string
	logFile                string

	mu sync.Mutex
	// The last process, or nil before the first start. The channel is closed once it has exited.
	process *os.Process
	exited  chan struct{}
	paused  bool
}

// Starts a process, after killing one that is running.
func (n *node) start() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.end(syscall.SIGKILL); err != nil {
		return err
	}
	log, err := os.OpenFile(n.logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	server := exec.Command(n.arguments[0], n.arguments[1:]...)
	server.Env, server.Stdout, server.Stderr = n.environment, log, log
	if err := server.Start(); err != nil {
		return err
	}
	watchdog := exec.Command("/bin/sh", "-c", watchdogScript, strconv.Itoa(server.Process.Pid))
	if _, err = watchdog.StdinPipe(); err == nil {
		err = watchdog.Start()
	}
	if err != nil {
		_ = server.Process.Kill()
		_ = server.Wait()
		return err
	}
	exited := make(chan struct{})
	n.process, n.exited, n.paused = server.Process, exited, false
	go func() {
		defer close(exited)
		_ = server.Wait()
		// Before Wait closes its input, because another process may get the server's ID.
		_ = watchdog.Process.Kill()
		_ = watchdog.Wait()
	}()
	return nil
}

// Sends a signal unless the node is stopped, and waits for its exit.
func (n *node) stop(signal syscall.Signal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.end(signal)
}

// The same as stop, with the mutex held.
func (n *node) end(signal syscall.Signal) error {
	if !n.isRunning() {
		return nil
	}
	// Both fail only if the process has just exited.
	_ = n.process.Signal(signal)
	_ = n.process.Signal(syscall.SIGCONT)
	select {
	case <-n.exited:
		return nil
	case <-time.After(timeout):
		return fmt.Errorf("it has not exited within %v. Its log:\n%s", timeout, n.log())
	}
}

// Sends SIGSTOP or SIGCONT.
func (n *node) suspend(signal syscall.Signal) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.isRunning() {
		return errors.New("it is stopped: call Restart first")
	}
	n.paused = signal == syscall.SIGSTOP
	return n.process.Signal(signal)
}

// Whether the node is neither stopped nor paused.
func (n *node) isActive() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.isRunning() && !n.paused
}

// The mutex is held.
func (n *node) isRunning() bool {
	select {
	case <-n.exited:
		return false
	default:
		return n.process != nil
	}
}

func (n *node) log() string {
	text, err := os.ReadFile(n.logFile)
	if err != nil {
		return err.Error()
	}
	return string(text)
}
