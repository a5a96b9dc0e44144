package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/process"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// A server is a cluster of one member, with a client.
type server struct {
	*trial
	environment []string
	// The memory limit of the next start; 0: none.
	memoryBytes int

	cgroup string
	client *clientv3.Client
}

func (s *server) remove() {
	if s.cluster != nil {
		s.cluster.Stop()
	}
	if s.cgroup != "" {
		process.Check(os.Remove(s.cgroup))
	}
	s.cluster, s.cgroup = nil, ""
}

func (s *server) process() *process.Process { return s.cluster.Members[0].Process }
func (s *server) address() string           { return s.cluster.Members[0].Client }
func (s *server) running() bool             { return s.process() != nil && s.process().ExitStatus() == "" }

func (s *server) launch(command *exec.Cmd) error {
	command.Env = append(command.Environ(), s.environment...)
	if s.memoryBytes > 0 {
		if err := s.createCgroup(); err != nil {
			return fmt.Errorf("cannot limit the server's memory with a cgroup: %w", err)
		}
		command.Path = "/bin/sh"
		command.Args = append([]string{"sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, s.cgroup}, command.Args...)
	}
	return command.Start()
}

// start returns once the server has responded to a linearizable read.
func (s *server) start(ctx context.Context) error {
	s.cluster.Start()
	retry := func(attempt func() error) error {
		for {
			if err := attempt(); err == nil || ctx.Err() != nil || !s.running() {
				return err
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	// gRPC would wait for a second after a refused connection.
	if err := retry(func() error { return cluster.Listens(s.address()) }); err != nil {
		return err
	}
	client := s.admin(s.address())
	s.client = client
	exited := s.process().Exited()
	go func() {
		<-exited
		client.Close() // Requests would wait for a dead server otherwise.
	}()
	return retry(func() error {
		_, err := client.Get(ctx, "ready")
		return err
	})
}

func (s *server) stop(how syscall.Signal) {
	if s.process() != nil {
		s.process().Terminate(how)
	}
}

func (s *server) exitError() error {
	text, _ := os.ReadFile(s.cluster.Members[0].Log())
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return fmt.Errorf("the server stopped (%s) after logging: %.400s", s.process().ExitStatus(), lines[len(lines)-1])
}

// settle waits until the server is idle, for 30 seconds at most.
func (s *server) settle() {
	for range 60 {
		before := s.process().Usage()
		time.Sleep(500 * time.Millisecond)
		if after := s.process().Usage(); after.CPU-before.CPU < 20*time.Millisecond && after.Written-before.Written < 1<<20 {
			return
		}
	}
}

// evict takes the server's files out of the page cache.
func (s *server) evict() {
	_ = filepath.WalkDir(s.cluster.Directory, func(path string, _ fs.DirEntry, _ error) error {
		if file, err := os.Open(path); err == nil {
			file.Sync()
			unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
			file.Close()
		}
		return nil
	})
}

// createCgroup creates a cgroup below the benchmark's own, so that the limits of that one still apply.
func (s *server) createCgroup() error {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}
	for _, version := range []struct{ marker, root, file string }{
		{":memory:", "/sys/fs/cgroup/memory", "memory.limit_in_bytes"},
		{"0::", "/sys/fs/cgroup", "memory.max"},
	} {
		if _, rest, found := strings.Cut(string(own), version.marker); found {
			parent, _, _ := strings.Cut(rest, "\n")
			path := filepath.Join(version.root, parent, fmt.Sprint("bench-growth-", os.Getpid()))
			if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			s.cgroup = path
			return os.WriteFile(filepath.Join(path, version.file), []byte(strconv.Itoa(s.memoryBytes)), 0)
		}
	}
	return errors.New("no memory controller")
}
