package matrix

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"d-engine/bench/compare/internal/process"
)

// Timeout is the longest wait for a line or for the exit of a program.
const Timeout = 2 * time.Minute

// Program is a child process that reads and writes lines. It shares the benchmark's standard error.
type Program struct {
	*process.Process
	input, output *os.File
	lines         *bufio.Reader
}

func startProgram(words []string, arguments ...string) *Program {
	stdin, input, err := os.Pipe()
	process.Check(err)
	defer stdin.Close()
	output, stdout, err := os.Pipe()
	process.Check(err)
	defer stdout.Close()
	command := exec.Command(words[0], slices.Concat(words[1:], arguments)...)
	command.Stdin, command.Stdout, command.Stderr = stdin, stdout, os.Stderr
	return &Program{process.Start(command, (*exec.Cmd).Start), input, output, bufio.NewReader(output)}
}

// If the program has exited, the next receive reports that.
func (p *Program) send(line string) { _, _ = fmt.Fprintln(p.input, line) }

func (p *Program) receive() (string, error) {
	process.Check(p.output.SetReadDeadline(time.Now().Add(Timeout)))
	line, err := p.lines.ReadString('\n')
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return "", fmt.Errorf("no response within %v", Timeout)
	}
	if err != nil {
		// The output ends a moment before the process does.
		select {
		case <-p.Exited():
			return "", p.Err()
		case <-time.After(Timeout):
		}
	}
	return strings.TrimSpace(line), err
}

func (p *Program) awaitReady() error {
	switch line, err := p.receive(); {
	case err != nil || line == "ready":
		return err
	case line == "unsupported":
		return ErrUnsupported
	default:
		return fmt.Errorf("unexpected output %q", line)
	}
}

// Err returns an error if the program has exited.
func (p *Program) Err() error {
	if status := p.ExitStatus(); status != "" {
		return fmt.Errorf("the program has ended (%s); its messages are on standard error", status)
	}
	return nil
}

// Stop kills the program.
func (p *Program) Stop() {
	p.Kill()
	p.input.Close()
	p.output.Close()
}
