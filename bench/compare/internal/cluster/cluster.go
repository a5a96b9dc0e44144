// Package cluster runs the members of d-engine or of another store, on loopback or on simulated hosts.
package cluster

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/process"
)

// Size is the number of members, unless the cluster is [Options.Single].
const Size = 3

const (
	clientPort = 2379
	peerPort   = 2380
	relayPort  = 2381
	// Only ZooKeeper elects its leader on a separate port.
	electionPort = 2382
)

// Options describes a cluster.
type Options struct {
	System System
	// Binary is the server: a path, or a name on the PATH. For ZooKeeper, it is the directory with the jars.
	Binary string
	// Directory is created for the members' data and logs.
	Directory string
	// TLS encrypts client traffic, and makes members authenticate each other with peer certificates.
	TLS bool
	// Relayed makes members connect to each other at [Member.Peer], where the caller must run a relay.
	Relayed bool
	// Retention makes d-engine and etcd compact history of that age. If it is 0, their defaults apply.
	Retention time.Duration
	// Single makes it a cluster of one member.
	Single bool
	// MayExit lets a member exit by itself without failing the benchmark.
	MayExit bool
	// Launch starts the members. The default is (*exec.Cmd).Start.
	Launch process.Launcher
	// Hosts replaces loopback and Launch with a host for each member.
	Hosts []Host
}

// Host is a network namespace in which only one member runs.
type Host struct {
	IP     string
	Launch process.Launcher
}

// Member has the addresses of one member, each host:port, and its process.
type Member struct {
	// Client is where the member listens for clients.
	Client string
	// PeerListener is where the member listens for other members, and Peer is where they connect. The two differ only if
	// the cluster is relayed.
	PeerListener, Peer string
	// Process is nil until the member has started.
	Process *process.Process

	data, election string
}

// Log returns the path of the member's output.
func (m Member) Log() string { return m.data + ".log" }

// Cluster is a set of members.
type Cluster struct {
	Options
	Members []Member
	// Certificates is nil without TLS.
	Certificates *Certificates

	network string
}

// New creates a cluster's directory and chooses its addresses. It starts nothing.
func New(options Options) *Cluster {
	if options.Launch == nil {
		options.Launch = (*exec.Cmd).Start
	}
	process.Check(os.Mkdir(options.Directory, 0o700))
	// All of 127.0.0.0/8 is loopback, so random addresses let several benchmarks run at once.
	c := &Cluster{Options: options, network: fmt.Sprintf("127.%d.%d", 20+rand.IntN(200), 1+rand.IntN(250))}
	c.Members = make([]Member, Size)
	if c.Single {
		c.Members = c.Members[:1]
	}
	var hosts []net.IP
	for i := range c.Members {
		m := &c.Members[i]
		m.data = filepath.Join(c.Directory, strconv.Itoa(i))
		m.Client = c.FreeAddress(i, clientPort)
		m.PeerListener = m.Client
		if !c.System.sharesPort {
			m.PeerListener = c.FreeAddress(i, peerPort)
		}
		if c.System.hasElectionPort {
			m.election = c.FreeAddress(i, electionPort)
		}
		m.Peer = m.PeerListener
		if c.Relayed {
			m.Peer = c.FreeAddress(i, relayPort)
		}
		hosts = append(hosts, net.ParseIP(c.host(i)))
	}
	if c.TLS {
		c.Certificates = issueCertificates(c.Directory, hosts)
	}
	return c
}

func (c *Cluster) host(number int) string {
	if c.Hosts != nil {
		return c.Hosts[number].IP
	}
	return fmt.Sprintf("%s.%d", c.network, number+1)
}

// FreeAddress returns an address on a host of the cluster's network. Hosts from [Size] on have no member. It fails the
// benchmark if the address is in use, so that no load reaches a server that the benchmark did not start.
func (c *Cluster) FreeAddress(host, port int) string {
	address := net.JoinHostPort(c.host(host), strconv.Itoa(port))
	if c.Hosts == nil {
		listener, err := net.Listen("tcp", address)
		process.Check(err)
		process.Check(listener.Close())
	}
	return address
}

// Start starts all members. It does not wait until they are ready.
func (c *Cluster) Start() {
	for member := range c.Members {
		c.StartMember(member)
	}
}

// StartMember starts a member, or restarts a killed member with its data.
func (c *Cluster) StartMember(member int) {
	m := &c.Members[member]
	start := process.StartServer
	if c.MayExit {
		start = process.StartLogged
	}
	launch := c.Launch
	if c.Hosts != nil {
		launch = c.Hosts[member].Launch
	}
	m.Process = start(c.System.command(c, member), launch, m.Log())
}

// Stop kills all members and removes their files.
func (c *Cluster) Stop() {
	for _, member := range c.Members {
		member.Process.Kill()
	}
	process.Check(os.RemoveAll(c.Directory))
	// Otherwise the disk frees the blocks later, and stalls the fsyncs of the next system.
	syscall.Sync()
}

// Endpoints returns the members' client addresses.
func (c *Cluster) Endpoints() []string {
	var endpoints []string
	for _, member := range c.Members {
		endpoints = append(endpoints, member.Client)
	}
	return endpoints
}

// CPUTime returns the CPU time that all members have used so far.
func (c *Cluster) CPUTime() (used time.Duration) {
	for _, member := range c.Members {
		used += member.Process.CPUTime()
	}
	return used
}

// DiskBytes returns the disk space that all members take. It counts hard links once.
func (c *Cluster) DiskBytes() (total int64) {
	seen := map[uint64]bool{}
	// A member may delete files meanwhile.
	_ = filepath.WalkDir(c.Directory, func(path string, _ fs.DirEntry, _ error) error {
		var stat syscall.Stat_t
		if syscall.Stat(path, &stat) == nil && !seen[stat.Ino] {
			seen[stat.Ino] = true
			total += stat.Blocks * 512
		}
		return nil
	})
	return total
}
