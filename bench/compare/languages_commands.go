package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"d-engine/bench/compare/internal/matrix"
	"d-engine/bench/compare/internal/process"
)

// A row that runs d-engine's CLI, and etcdctl.
type commandRow struct {
	name string
	// The arguments. Those for etcdctl are empty if it lacks the command.
	ours, theirs string
	// The arguments of a command that runs first and is not measured. Its output is in the file "input".
	oursBefore, theirsBefore string
	// Whether the command works on many keys. It then gets no extra rounds.
	large bool
	// Adds a row with the peak memory.
	withMemory bool
	secure     bool
}

func (l *languages) commandRows() (rows []matrix.Row) {
	keys := l.lists[len(l.lists)-1]
	prefix, ofKeys := sharedPrefix(keys), fmt.Sprintf(" %d keys", keys)
	for _, c := range []commandRow{
		{name: "put", ours: "kv put key value", theirs: "put key value"},
		{name: "get", ours: "kv get key", theirs: "get key", oursBefore: "kv put key value", theirsBefore: "put key value"},
		{name: "put, TLS and password", ours: "kv put " + warmUpKey + " value", theirs: "put " + warmUpKey + " value", secure: true},
		{name: "status", ours: "status", theirs: "endpoint status --cluster"},
		{name: "member list", ours: "member list", theirs: "member list"},
		{name: "lease grant", ours: "lease grant 10s", theirs: "lease grant 10"},
		{name: "lock, around `true`", ours: "lock job -- true", theirs: "lock job true"},
		{name: "elect, around `true`", ours: "elect election me -- true"},
		{name: "register, around `true`", ours: "register service me -- true"},
		{name: "once, around `true`", ours: "once job --every 1ms -- true"},
		{name: "list" + ofKeys, ours: "kv get --prefix " + prefix, theirs: "get --prefix " + prefix, large: true, withMemory: true},
		{
			name: "list" + ofKeys + " as JSON", ours: "kv get -o json --prefix " + prefix, theirs: "get -w json --prefix " + prefix,
			large: true, withMemory: true,
		},
		{name: "export" + ofKeys, ours: "kv export " + prefix, theirs: "get -w json --prefix " + prefix, large: true, withMemory: true},
		{name: "watch" + ofKeys + " from the past", ours: fmt.Sprintf("watch --prefix %s --from 1 --count %d", prefix, keys), large: true},
		{name: "snapshot save", ours: "snapshot save backup", theirs: "snapshot save backup", large: true},
		{
			name: "snapshot restore", oursBefore: "snapshot save backup", theirsBefore: "snapshot save backup", large: true,
			// The address is only written into the data directory.
			ours:   "snapshot restore backup --data-dir=restored --node-id=1 --address=127.0.0.1:1",
			theirs: "snapshot restore backup --data-dir=restored",
		},
		{name: "import" + ofKeys, oursBefore: "kv export " + prefix, ours: "kv import input --add-prefix imported/", large: true},
	} {
		row := matrix.Row{Name: "command: " + c.name, Unit: matrix.Seconds, Interfaces: l.among(commandLine), RoundsFactor: 5}
		if c.large {
			row.RoundsFactor = 1
		}
		row.Measure = l.measureCommand(c, keys, false)
		if rows = append(rows, row); c.withMemory {
			row.Name, row.Unit, row.Measure = row.Name+", peak memory", matrix.Bytes, l.measureCommand(c, keys, true)
			rows = append(rows, row)
		}
	}
	return rows
}

func (l *languages) measureCommand(c commandRow, keys int, memory bool) func(*matrix.Library) (matrix.Result, error) {
	return func(library *matrix.Library) (matrix.Result, error) {
		first, measured := c.oursBefore, c.ours
		if library.System != dEngine {
			first, measured = c.theirsBefore, c.theirs
		}
		if measured == "" {
			return matrix.Result{}, matrix.ErrUnsupported
		}
		s := l.store(storeName{library.System, c.secure})
		if c.large {
			s.ensureKeys(sharedPrefix(keys), keys, valueBytes)
		}
		directory, err := os.MkdirTemp(l.workspace, "command")
		process.Check(err)
		defer os.RemoveAll(directory)
		if first != "" {
			if _, err := runCommand(s, s.commandLine(library, first), filepath.Join(directory, "input"), false); err != nil {
				return matrix.Result{}, err
			}
		}
		return runCommand(s, s.commandLine(library, measured), filepath.Join(directory, "output"), memory)
	}
}

func (s *store) commandLine(library *matrix.Library, arguments string) *exec.Cmd {
	address, caFlag, words := s.address, "--tls-ca=", strings.Fields(arguments)
	if library.System == etcd {
		if strings.HasPrefix(arguments, "snapshot restore") {
			return exec.Command(filepath.Join(filepath.Dir(library.Command), "etcdutl"), words...)
		}
		if caFlag = "--cacert="; s.cluster.TLS {
			address = "https://" + address
		}
	}
	options := []string{"--endpoints=" + address}
	if s.cluster.TLS {
		options = append(options, caFlag+s.target.CAFile, "--user="+s.target.User+":"+s.target.Password)
	}
	return exec.Command(library.Command, append(options, words...)...)
}

// Runs a command in the directory of its output file, and returns its time or its peak memory.
func runCommand(s *store, command *exec.Cmd, outputFile string, memory bool) (matrix.Result, error) {
	output, err := os.Create(outputFile)
	process.Check(err)
	defer output.Close()
	var messages strings.Builder
	command.Dir, command.Stdout, command.Stderr, command.WaitDelay = filepath.Dir(outputFile), output, &messages, time.Second
	// The peak that the kernel reports after an exit is at least that of the parent, so it is read while the command runs.
	var sample <-chan time.Time
	if memory {
		sample = time.Tick(time.Millisecond)
	}
	var peak int64
	timeout, serversBefore, began := time.After(matrix.Timeout), s.cluster.CPUTime(), time.Now()
	running := process.Start(command, (*exec.Cmd).Start)
	defer running.Kill()
	for running.ExitStatus() == "" {
		select {
		case <-running.Exited():
		case <-timeout:
			return matrix.Result{}, fmt.Errorf("no exit within %v", matrix.Timeout)
		case <-sample:
			if usage := running.Usage(); usage.Threads > 0 {
				peak = usage.Peak
			}
		}
	}
	took, servers := time.Since(began), s.cluster.CPUTime()-serversBefore
	if !command.ProcessState.Success() {
		return matrix.Result{}, fmt.Errorf("%s: %s", running.ExitStatus(), messages.String())
	}
	if memory {
		return matrix.Result{Value: float64(peak), Took: took}, nil
	}
	return matrix.Result{Value: took.Seconds(), ClientCPU: running.Usage().CPU.Seconds(), ServerCPU: servers.Seconds(), Took: took}, nil
}
