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
	"cmp"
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
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/internal/isolated"
)

// How long an election or a shutdown may take; generous, for busy machines.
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
	directory    string
	nodes        []*node
	settings     []string
	clientConfig dengine.Config
}

// Option is an option of a cluster.
type Option func(*Cluster)

// WithSetting sets a configuration key of every node, such as "store.max_bytes". If a node rejects the key or the value, the
// start fails with its log.
func WithSetting(key, value string) Option {
	variable := "D_ENGINE__" + strings.ToUpper(strings.ReplaceAll(key, ".", "__"))
	return func(c *Cluster) { c.settings = append(c.settings, variable+"="+value) }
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
	t.Cleanup(cluster.remove)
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

// A node also reads variables that applications often set for themselves.
func configuresNode(variable string) bool {
	return isOurs(variable) || strings.HasPrefix(variable, "ETCD_") || strings.HasPrefix(variable, "CONFIG_PATH=")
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
	leader, err := c.leader(context.Background())
	if err != nil {
		t.Fatalf("denginetest: no leader was found: %v%s", err, c.logs())
	}
	return leader
}

// Kill kills a node to simulate a crash, and waits for its exit. It does nothing if the node is stopped.
func (c *Cluster) Kill(node int) {
	c.owner.Helper()
	if err := c.apply(node, kill); err != nil {
		// Not Fatalf, because the caller may be a subtest or another goroutine.
		c.owner.Errorf("denginetest: %v", err)
	}
}

// Stop shuts a node down gracefully with SIGTERM, also a paused one, and waits for its exit. It does nothing if the node is
// stopped.
func (c *Cluster) Stop(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, node, terminate)
}

// Pause suspends a running node with SIGSTOP, to simulate a hung machine: its connections stay open.
func (c *Cluster) Pause(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, node, pause)
}

// Resume lets a paused node continue.
func (c *Cluster) Resume(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, node, resume)
}

// Restart starts a node with its data, and does not wait for it. A node that is running is killed first.
func (c *Cluster) Restart(t testing.TB, node int) {
	t.Helper()
	c.mustApply(t, node, restart)
}

// Log returns what a node has logged since the cluster started.
func (c *Cluster) Log(t testing.TB, number int) (log string) {
	t.Helper()
	c.mustApply(t, number, func(n *node) error {
		log = n.log()
		return nil
	})
	return log
}

func kill(n *node) error      { return n.stop(syscall.SIGKILL) }
func terminate(n *node) error { return n.stop(syscall.SIGTERM) }
func pause(n *node) error     { return n.suspend(syscall.SIGSTOP) }
func resume(n *node) error    { return n.suspend(syscall.SIGCONT) }
func restart(n *node) error   { return n.start() }

func (c *Cluster) mustApply(t testing.TB, number int, action func(*node) error) {
	t.Helper()
	if err := c.apply(number, action); err != nil {
		t.Fatalf("denginetest: %v", err)
	}
}

func (c *Cluster) apply(number int, action func(*node) error) error {
	if number < 0 || number >= len(c.nodes) {
		return fmt.Errorf("there is no node %d: the nodes are numbered from 0 to %d", number, len(c.nodes)-1)
	}
	if err := action(c.nodes[number]); err != nil {
		return fmt.Errorf("node %d: %w", number, err)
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
	directory, err := os.MkdirTemp("", "denginetest-")
	if err != nil {
		return nil, err
	}
	cluster := &Cluster{directory: directory}
	for _, option := range options {
		option(cluster)
	}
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
	environment := append(slices.DeleteFunc(os.Environ(), configuresNode), cluster.settings...)
	for i, address := range cluster.Endpoints {
		logFile := filepath.Join(directory, fmt.Sprint(i+1, ".log"))
		cluster.nodes = append(cluster.nodes, &node{environment: environment, logFile: logFile, arguments: []string{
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
	if err := cluster.waitUntilReady(); err != nil {
		defer cluster.remove()
		return nil, fmt.Errorf("the cluster did not start: %w%s", err, cluster.logs())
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

// Waits for a leader and for every node, unless a node exits first.
func (c *Cluster) waitUntilReady() error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	for number, node := range c.nodes {
		exited := node.exited
		go func() {
			select {
			case <-exited:
				cancel(fmt.Errorf("node %d has exited", number))
			case <-ctx.Done():
			}
		}()
	}
	_, err := c.leader(ctx)
	if err == nil && len(c.nodes) > 1 {
		err = c.waitForNodes(ctx)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// A node that has not joined yet could not take part in a failover.
func (c *Cluster) waitForNodes(ctx context.Context) error {
	config := c.clientConfig
	config.Endpoints, config.CallTimeout = c.Endpoints, timeout
	client, err := newClient(config)
	if err != nil {
		return err
	}
	defer client.Close()
	deadline := time.Now().Add(timeout)
	for number, address := range c.Endpoints {
		for {
			status, err := client.Status(ctx, address)
			if err != nil {
				return err
			} else if status.Ready {
				break
			} else if time.Now().After(deadline) {
				return fmt.Errorf("node %d is not ready: %s", number, status.Problem)
			}
			<-time.After(10 * time.Millisecond)
		}
	}
	return nil
}

func (c *Cluster) leader(ctx context.Context) (int, error) {
	config := c.clientConfig
	config.Endpoints, config.OnlyEndpoints, config.CallTimeout = nil, false, timeout
	for number, node := range c.nodes {
		if node.isActive() {
			config.Endpoints = append(config.Endpoints, c.Endpoints[number])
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
	for {
		// Only the leader serves a lease read.
		found, err := client.Get(ctx, "denginetest", dengine.WithConsistency(dengine.FromLease))
		if err != nil {
			return 0, err
		}
		// A node that was just paused may still respond.
		if number := int(found.Header.NodeID) - 1; number >= len(c.nodes) || c.nodes[number].isActive() {
			return number, nil
		}
	}
}

func (c *Cluster) logs() (all string) {
	for number, node := range c.nodes {
		all += fmt.Sprintf("\nlog of node %d:\n%s", number, node.log())
	}
	return all
}

func (c *Cluster) remove() {
	for _, node := range c.nodes {
		_ = kill(node)
	}
	os.RemoveAll(c.directory)
}
