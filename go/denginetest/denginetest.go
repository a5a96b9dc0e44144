// Package denginetest runs d-engine servers for tests.
//
//	func TestGreeting(t *testing.T) {
//		cluster := denginetest.Start(t)
//		client := cluster.Client(t)
//		if _, err := client.Put(t.Context(), "greeting", []byte("hello")); err != nil {
//			t.Fatal(err)
//		}
//	}
//
// It needs the d-engine binary, at the path in D_ENGINE_PROGRAM or on the PATH. The servers and their clients ignore
// all other D_ENGINE_* variables, which describe another cluster.
package denginetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/internal/isolated"
)

// Time that a cluster may take until it serves; generous, for busy machines.
const patience = time.Minute

// Like dengine.New, but the client ignores the environment variables.
var newClient = isolated.New.(func(dengine.Config) (*dengine.Client, error))

// Cluster is a cluster that runs for the duration of a test.
type Cluster struct {
	// Endpoints are the addresses of its nodes, for [dengine.Config].
	Endpoints []string

	directory string
	nodes     []*node
}

type node struct {
	arguments []string
	log       log
	process   *exec.Cmd
}

// Start runs a single-node cluster, and removes it when the test ends. It returns once the cluster is ready; otherwise
// the test fails, and shows the output of the servers.
func Start(t testing.TB) *Cluster {
	t.Helper()
	return StartNodes(t, 1)
}

// StartNodes is like Start, but runs several nodes, usually three.
func StartNodes(t testing.TB, nodes int) *Cluster {
	t.Helper()
	cluster, err := start(nodes)
	if err != nil {
		t.Fatalf("denginetest: %v", err)
	}
	t.Cleanup(cluster.remove)
	return cluster
}

// Main runs the tests and examples of a package with a single-node cluster. Clients without a configuration use it,
// through D_ENGINE_ENDPOINTS. It unsets the other D_ENGINE_* variables, except D_ENGINE_PROGRAM. For a TestMain:
//
//	func TestMain(m *testing.M) { os.Exit(denginetest.Main(m)) }
func Main(m *testing.M) int {
	cluster, err := start(1)
	if err != nil {
		fmt.Fprintf(os.Stderr, "denginetest: %v\n", err)
		return 1
	}
	defer cluster.remove()
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); isOurs(name) && name != "D_ENGINE_PROGRAM" {
			os.Unsetenv(name)
		}
	}
	os.Setenv("D_ENGINE_ENDPOINTS", strings.Join(cluster.Endpoints, ","))
	return m.Run()
}

func isOurs(variable string) bool {
	return strings.HasPrefix(variable, "D_ENGINE_")
}

// Client creates a client for the cluster, which is closed when the test ends.
func (c *Cluster) Client(t testing.TB) *dengine.Client {
	t.Helper()
	client, err := newClient(dengine.Config{Endpoints: c.Endpoints})
	if err != nil {
		t.Fatalf("denginetest: %v", err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Kill kills a node (numbered from 0) to simulate a crash.
func (c *Cluster) Kill(node int) {
	c.nodes[node].kill()
}

// Restart restarts a killed node with its data.
func (c *Cluster) Restart(t testing.TB, node int) {
	t.Helper()
	if err := c.nodes[node].start(); err != nil {
		t.Fatalf("denginetest: %v", err)
	}
}

func start(nodes int) (*Cluster, error) {
	program := os.Getenv("D_ENGINE_PROGRAM")
	if program == "" {
		found, err := exec.LookPath("d-engine")
		if err != nil {
			return nil, errors.New("the d-engine binary is not on the PATH: run `make install` in a checkout, or set D_ENGINE_PROGRAM")
		}
		program = found
	}
	directory, err := os.MkdirTemp("", "denginetest-")
	if err != nil {
		return nil, err
	}
	cluster := &Cluster{directory: directory}
	members := make([]string, nodes)
	for i := range nodes {
		address, err := freeAddress()
		if err != nil {
			cluster.remove()
			return nil, err
		}
		cluster.Endpoints = append(cluster.Endpoints, address)
		members[i] = fmt.Sprintf("%d=%s", i+1, address)
	}
	for i, address := range cluster.Endpoints {
		cluster.nodes = append(cluster.nodes, &node{arguments: []string{
			program, "server",
			"--node-id", fmt.Sprint(i + 1),
			"--listen-address", address,
			"--initial-cluster", strings.Join(members, ","),
			"--data-dir", filepath.Join(directory, fmt.Sprint(i+1)),
		}})
	}
	for _, node := range cluster.nodes {
		if err := node.start(); err != nil {
			cluster.remove()
			return nil, err
		}
	}
	if err := cluster.serves(); err != nil {
		for i, node := range cluster.nodes {
			err = fmt.Errorf("%w\nnode %d said:\n%s", err, i+1, node.log.text())
		}
		cluster.remove()
		return nil, err
	}
	return cluster, nil
}

// A loopback address with a port that was free a moment ago. On Linux, each node has its own loopback address, so that
// no other process takes the port before the node starts, or while it is stopped.
func freeAddress() (string, error) {
	host := "127.0.0.1"
	if runtime.GOOS == "linux" {
		host = fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	}
	listener, err := net.Listen("tcp", host+":0")
	if err != nil {
		return "", err
	}
	defer listener.Close()
	return listener.Addr().String(), nil
}

// Waits until a linearizable read succeeds.
func (c *Cluster) serves() error {
	client, err := newClient(dengine.Config{Endpoints: c.Endpoints, CallTimeout: patience})
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(context.Background(), "denginetest", dengine.WithConsistency(dengine.Linearizable))
	return err
}

func (c *Cluster) remove() {
	for _, node := range c.nodes {
		node.kill()
	}
	os.RemoveAll(c.directory)
}

func (n *node) start() error {
	n.process = exec.Command(n.arguments[0], n.arguments[1:]...)
	n.process.Env = slices.DeleteFunc(os.Environ(), isOurs)
	n.process.Stdout, n.process.Stderr = &n.log, &n.log
	n.process.SysProcAttr = endsWithTest()
	return n.process.Start()
}

func (n *node) kill() {
	if n.process != nil && n.process.Process != nil {
		_ = n.process.Process.Signal(syscall.SIGKILL)
		_ = n.process.Wait()
	}
}

// The output of a running server.
type log struct {
	mu   sync.Mutex
	said bytes.Buffer
}

func (l *log) Write(text []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.said.Write(text)
}

func (l *log) text() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.said.String()
}
