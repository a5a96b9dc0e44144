// Package servers runs the programs that the tests of this module need, each found on the PATH.
package servers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// How long a server may take until it is ready: long, for a busy machine.
const patience = time.Minute

// Directory returns a directory for the data and logs of servers. It is deleted after the test, unless that has failed:
// then its name is printed.
func Directory(t testing.TB) string {
	t.Helper()
	directory, err := os.MkdirTemp("", "d-engine-kubernetes-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the data and the logs of the servers are kept in %s", directory)
		} else if err := os.RemoveAll(directory); err != nil {
			t.Error(err)
		}
	})
	return directory
}

// FreeAddress returns a free port on a random loopback address. On 127.0.0.1, any outgoing connection could take the
// port before the server starts or restarts.
func FreeAddress(t testing.TB) string {
	t.Helper()
	address := fmt.Sprintf("127.%d.%d.%d:0", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return listener.Addr().String()
}

// Process is a server, which ends with the test at the latest.
type Process struct {
	log       string
	arguments []string
	command   *exec.Cmd
}

// Run starts a program whose output goes to the file log.
func Run(t testing.TB, log string, arguments ...string) *Process {
	t.Helper()
	process := &Process{log: log, arguments: arguments}
	process.Start(t)
	t.Cleanup(process.Kill)
	return process
}

// Start restarts the program, after Kill.
func (p *Process) Start(t testing.TB) {
	t.Helper()
	output, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	p.command = exec.Command(p.arguments[0], p.arguments[1:]...)
	p.command.Stdout, p.command.Stderr = output, output
	// If the test is killed, its servers are killed, too.
	p.command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.command.Start(); err != nil {
		t.Fatal(err)
	}
}

// Kill ends the process like a crash.
func (p *Process) Kill() {
	_ = p.command.Process.Kill()
	_ = p.command.Wait()
}

// Cluster is a cluster of d-engine servers.
type Cluster struct {
	// Endpoints are their addresses, as etcd's clients take them.
	Endpoints []string
	// Nodes are their processes, in the same order.
	Nodes []*Process
}

// Start runs a cluster of count servers, and returns when it is ready.
func Start(t testing.TB, count int) *Cluster {
	t.Helper()
	directory := Directory(t)
	cluster := &Cluster{}
	var members []string
	for i := range count {
		address := FreeAddress(t)
		cluster.Endpoints = append(cluster.Endpoints, "http://"+address)
		members = append(members, fmt.Sprintf("%d=%s", i+1, address))
	}
	for i := range count {
		id := fmt.Sprint(i + 1)
		cluster.Nodes = append(cluster.Nodes, Run(t, filepath.Join(directory, id+".log"),
			"d-engine", "server", "--node-id", id, "--data-dir", filepath.Join(directory, id),
			"--listen-address", strings.TrimPrefix(cluster.Endpoints[i], "http://"),
			"--initial-cluster", strings.Join(members, ",")))
	}
	client := cluster.Client(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := client.Get(ctx, "/"); err != nil {
		t.Fatalf("the cluster does not serve: %v", err)
	}
	return cluster
}

// Client returns etcd's own client, for all servers or for those with the given indexes.
func (c *Cluster) Client(t testing.TB, nodes ...int) *clientv3.Client {
	t.Helper()
	endpoints := c.Endpoints
	if len(nodes) > 0 {
		endpoints = nil
		for _, node := range nodes {
			endpoints = append(endpoints, c.Endpoints[node])
		}
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}
