package denginetest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// The process `d-engine test-cluster`, which runs the nodes. docs/internals/clients.md has its protocol.
type launcher struct {
	directory string
	endpoints []string
	process   *exec.Cmd
	input     io.WriteCloser
	closed    atomic.Bool

	// Held from a command until its response.
	mu     sync.Mutex
	output *bufio.Reader
}

// Returns once every node is ready.
func launch(program string, arguments []string) (*launcher, error) {
	directory, err := os.MkdirTemp("", "d-engine-testing-")
	if err != nil {
		return nil, err
	}
	l := &launcher{directory: directory}
	l.process = exec.Command(program, append([]string{"test-cluster", "--directory", directory}, arguments...)...)
	if err := l.start(); err != nil {
		os.RemoveAll(directory)
		return nil, err
	}
	return l, nil
}

func (l *launcher) start() (err error) {
	var stderr strings.Builder
	l.process.Stderr = &stderr
	if l.input, err = l.process.StdinPipe(); err != nil {
		return err
	}
	output, err := l.process.StdoutPipe()
	if err != nil {
		return err
	}
	if err := l.process.Start(); err != nil {
		return err
	}
	l.output = bufio.NewReader(output)
	first, _ := l.output.ReadString('\n')
	if words := strings.Fields(first); len(words) >= 3 && words[0] == "ready" {
		l.endpoints = strings.Split(words[2], ",")
		return nil
	}
	l.input.Close()
	rest, _ := io.ReadAll(l.output)
	_ = l.process.Wait()
	if first == "failed\n" {
		return fmt.Errorf("the cluster did not start: %s", rest)
	}
	return fmt.Errorf("%s did not start a test cluster, which needs d-engine 0.10.0 or later. It printed:\n%s%s%s",
		l.process.Path, first, rest, &stderr)
}

// Runs a command, and returns the state of each node afterwards.
func (l *launcher) send(command string) ([]string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// If this fails, so does the read.
	_, _ = fmt.Fprintln(l.input, command)
	line, err := l.output.ReadString('\n')
	if err != nil {
		return nil, errors.New("the cluster has ended")
	}
	word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
	if word != "ok" {
		return nil, errors.New(rest)
	}
	return strings.Fields(rest), nil
}

func (l *launcher) log(node int) string {
	text, err := os.ReadFile(filepath.Join(l.directory, fmt.Sprintf("node-%d.log", node+1)))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// Ends the nodes and deletes their data, without waiting for a command in progress.
func (l *launcher) close() {
	l.closed.Store(true)
	_, _ = fmt.Fprintln(l.input, "close")
	_ = l.process.Wait()
	os.RemoveAll(l.directory)
}
