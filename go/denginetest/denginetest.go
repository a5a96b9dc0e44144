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
// all other D_ENGINE_* variables, which describe another cluster. To configure them, use [WithSetting] and
// [WithClientConfig].
package denginetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/internal/isolated"
)

// How long an election may take; generous, for busy machines.
const timeout = time.Minute

// Like dengine.New, but the client ignores the environment variables.
var newClient = isolated.New.(func(dengine.Config) (*dengine.Client, error))

// Cluster is a cluster that runs for the duration of a test. Its nodes are numbered from 0, and another number fails the
// test. No node outlives the test process.
type Cluster struct {
	// Endpoints are the addresses of its nodes, for [dengine.Config].
	Endpoints []string

	// The test that has started it, or nil in Main.
	owner        testing.TB
	launcher     *launcher
	arguments    []string
	clientConfig dengine.Config
}

// Option is an option of a cluster.
type Option func(*Cluster)

// WithSetting sets a configuration key of every node, such as "store.max_bytes". If a node rejects the key or the value, the
// start fails with its log.
func WithSetting(key, value string) Option {
	return func(c *Cluster) { c.arguments = append(c.arguments, "--setting="+key+"="+value) }
}

// WithClientConfig sets the configuration of [Cluster.Client], and of the clients with which the cluster finds its leader.
// Use it if the settings enable TLS, for example.
func WithClientConfig(config dengine.Config) Option {
	return func(c *Cluster) { c.clientConfig = config }
}

// Start runs a single-node cluster, and removes it when the test ends. It returns once the cluster is ready; otherwise
// the test fails, and shows the logs of the nodes.
func Start(t testing.TB, options ...Option) *Cluster {
	t.Helper()
	return StartNodes(t, 1, options...)
}

// StartNodes is like Start, but runs several nodes, usually three.
func StartNodes(t testing.TB, nodes int, options ...Option) *Cluster {
	t.Helper()
	cluster, err := start(nodes, options)
	if err != nil {
		t.Fatalf("denginetest: %v", err)
	}
	cluster.owner = t
	t.Cleanup(cluster.launcher.close)
	return cluster
}

// Main runs the tests and examples of a package with a single-node cluster. Clients without a configuration use it,
// through D_ENGINE_ENDPOINTS. It unsets the other D_ENGINE_* variables, except D_ENGINE_PROGRAM. For a TestMain:
//
//	func TestMain(m *testing.M) { os.Exit(denginetest.Main(m)) }
func Main(m *testing.M, options ...Option) int {
	cluster, err := start(1, options)
	if err != nil {
		fmt.Fprintf(os.Stderr, "denginetest: %v\n", err)
		return 1
	}
	defer cluster.launcher.close()
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "D_ENGINE_") && name != "D_ENGINE_PROGRAM" {
			os.Unsetenv(name)
		}
	}
	os.Setenv("D_ENGINE_ENDPOINTS", strings.Join(cluster.Endpoints, ","))
	return m.Run()
}

// Client creates a client for the cluster, which is closed when the test ends.
func (c *Cluster) Client(t testing.TB) *dengine.Client {
	t.Helper()
	return c.ClientWith(t, c.clientConfig)
}

// ClientWith is like Client, with another configuration. Its Endpoints default to those of the cluster.
func (c *Cluster) ClientWith(t testing.TB, config dengine.Config) *dengine.Client {
	t.Helper()
	if len(config.Endpoints) == 0 {
		config.Endpoints = c.Endpoints
	}
	client, err := newClient(config)
	if err != nil {
		t.Fatalf("denginetest: %v", err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Leader waits for a leader among the nodes that are neither stopped nor paused, and returns its number. The test fails if
// there is none within a minute.
func (c *Cluster) Leader(t testing.TB) int {
	t.Helper()
	leader, err := c.leader()
	if err != nil {
		t.Fatalf("denginetest: no leader was found: %v%s", err, c.logs())
	}
	return leader
}

// Kill kills a node to simulate a crash, and waits for its exit. It does nothing if the node is stopped.
func (c *Cluster) Kill(node int) {
	c.owner.Helper()
	if err := c.apply("kill", node); err != nil && !c.launcher.closed.Load() {
		// Not Fatalf, because the caller may be a subtest or another goroutine.
		c.owner.Errorf("denginetest: %v", err)
	}
}

// Stop shuts a node down gracefully with SIGTERM, also a paused one, and waits for its exit. It does nothing if the node is
// stopped.
func (c *Cluster) Stop(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, "stop", node)
}

// Pause suspends a running node with SIGSTOP, to simulate a hung machine: its connections stay open.
func (c *Cluster) Pause(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, "pause", node)
}

// Resume lets a paused node continue.
func (c *Cluster) Resume(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, "resume", node)
}

// Restart starts a node with its data, and does not wait for it. A node that is running is killed first.
func (c *Cluster) Restart(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, "restart", node)
}

// Log returns what a node has logged since the cluster started.
func (c *Cluster) Log(t testing.TB, number int) (log string) {
	t.Helper()
	if err := c.check(number); err != nil {
		t.Fatalf("denginetest: %v", err)
	}
	return c.launcher.log(number)
}

func (c *Cluster) mustApply(t testing.TB, command string, node int) {
	t.Helper()
	if err := c.apply(command, node); err != nil {
		t.Fatalf("denginetest: %v", err)
	}
}

func (c *Cluster) apply(command string, node int) error {
	if err := c.check(node); err != nil {
		return err
	}
	states, err := c.launcher.send(fmt.Sprint(command, " ", node))
	if err == nil && (command == "pause" || command == "resume") && states[node] != "paused" && states[node] != "running" {
		err = errors.New("it is stopped: call Restart first")
	}
	if err != nil {
		return fmt.Errorf("node %d: %w\nIts log:\n%s", node, err, c.launcher.log(node))
	}
	return nil
}

func (c *Cluster) check(node int) error {
	if count := len(c.launcher.endpoints); node < 0 || node >= count {
		return fmt.Errorf("there is no node %d: the nodes are numbered from 0 to %d", node, count-1)
	}
	return nil
}

func start(nodes int, options []Option) (*Cluster, error) {
	if nodes < 1 {
		return nil, fmt.Errorf("a cluster needs at least one node, not %d", nodes)
	}
	program := os.Getenv("D_ENGINE_PROGRAM")
	if program == "" {
		found, err := exec.LookPath("d-engine")
		if err != nil {
			return nil, errors.New("the d-engine binary is not on the PATH: run `make demo` in a checkout and add its target/bin, or set D_ENGINE_PROGRAM")
		}
		program = found
	}
	cluster := &Cluster{arguments: []string{fmt.Sprint("--nodes=", nodes)}}
	for _, option := range options {
		option(cluster)
	}
	var err error
	if cluster.launcher, err = launch(program, cluster.arguments); err != nil {
		return nil, err
	}
	cluster.Endpoints = slices.Clone(cluster.launcher.endpoints)
	return cluster, nil
}

func (c *Cluster) leader() (int, error) {
	states, err := c.launcher.send("status")
	if err != nil {
		return 0, err
	}
	config := c.clientConfig
	config.Endpoints, config.OnlyEndpoints, config.CallTimeout = nil, false, timeout
	for node, state := range states {
		if state == "running" {
			config.Endpoints = append(config.Endpoints, c.launcher.endpoints[node])
		}
	}
	if len(config.Endpoints) == 0 {
		return 0, errors.New("every node is stopped or paused")
	}
	client, err := newClient(config)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	// Only the leader serves a lease read.
	found, err := client.Get(context.Background(), "denginetest", dengine.WithConsistency(dengine.FromLease))
	if err != nil {
		return 0, err
	}
	return int(found.Header.NodeID) - 1, nil
}

func (c *Cluster) logs() (all string) {
	for node := range c.launcher.endpoints {
		all += fmt.Sprintf("\nlog of node %d:\n%s", node, c.launcher.log(node))
	}
	return all
}
