package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"d-engine/bench/compare/internal/process"
)

// System is a store that can run as a cluster.
type System struct {
	name    string
	command func(c *Cluster, member int) *exec.Cmd
	version func(binary string) *exec.Cmd
	// Whether clients and members connect to the same port.
	sharesPort      bool
	hasElectionPort bool
}

var (
	// DEngine runs d-engine with its default settings.
	DEngine = System{name: "d-engine", command: dEngineCommand, version: versionFlag, sharesPort: true}
	// Etcd runs etcd with its default settings, except for a larger storage quota.
	Etcd = System{name: "etcd", command: etcdCommand, version: versionFlag}
)

// Version returns the system's name and the version of a binary, such as "etcd 3.7.3".
func (s System) Version(binary string) string {
	command := s.version(binary)
	output, err := command.CombinedOutput()
	if err != nil {
		process.Check(fmt.Errorf("cannot run %s: %s: %w\n%s", s.name, command, err, output))
	}
	return fmt.Sprintf("%s %s", s.name, regexp.MustCompile(`\d+\.\d+\.\d+`).Find(output))
}

func versionFlag(binary string) *exec.Cmd { return exec.Command(binary, "--version") }

func dEngineCommand(c *Cluster, member int) *exec.Cmd {
	var peers []string
	for i, m := range c.Members {
		peers = append(peers, fmt.Sprintf("%d=%s", i+1, m.Peer))
	}
	m := c.Members[member]
	command := exec.Command(c.Binary, "server", "--node-id", strconv.Itoa(member+1), "--data-dir", m.data,
		"--listen-address", m.Client, "--advertise-address", m.Client, "--initial-cluster", strings.Join(peers, ","))
	if files := c.Certificates; files != nil {
		command.Env = append(command.Environ(), "D_ENGINE__TLS__CERT_FILE="+files.certificate,
			"D_ENGINE__TLS__KEY_FILE="+files.key, "D_ENGINE__TLS__PEER_CA_FILE="+files.CA, "D_ENGINE__TLS__PEER_NAME="+peerName)
	}
	if c.Hosts != nil {
		// Like etcd's members, these serve the benchmark's other namespaces without TLS.
		command.Env = append(command.Environ(), "D_ENGINE_INSECURE=true")
	}
	if c.Retention > 0 {
		command.Env = append(command.Environ(), fmt.Sprint("D_ENGINE__RAFT__STATE_MACHINE__HISTORY__RETENTION_MS=", c.Retention.Milliseconds()))
	}
	return command
}

func etcdCommand(c *Cluster, member int) *exec.Cmd {
	scheme := "http://"
	if c.TLS {
		scheme = "https://"
	}
	var peers []string
	for i, m := range c.Members {
		peers = append(peers, fmt.Sprintf("n%d=%s", i, scheme+m.Peer))
	}
	m := c.Members[member]
	command := exec.Command(c.Binary, "--name", fmt.Sprintf("n%d", member), "--data-dir", m.data, "--log-level", "error",
		"--listen-client-urls", scheme+m.Client, "--advertise-client-urls", scheme+m.Client,
		"--listen-peer-urls", scheme+m.PeerListener, "--initial-advertise-peer-urls", scheme+m.Peer,
		"--initial-cluster", strings.Join(peers, ","),
		// Large values fill the default quota of 2 GiB within seconds. d-engine has no quota by default.
		"--quota-backend-bytes", strconv.FormatInt(8<<30, 10))
	if files := c.Certificates; files != nil {
		command.Args = append(command.Args, "--cert-file", files.certificate, "--key-file", files.key,
			"--peer-cert-file", files.certificate, "--peer-key-file", files.key,
			"--peer-trusted-ca-file", files.CA, "--peer-client-cert-auth")
	}
	if c.Retention > 0 {
		command.Args = append(command.Args, "--auto-compaction-mode", "periodic", "--auto-compaction-retention", c.Retention.String())
	}
	return command
}

// Writes a configuration file, and returns its path.
func writeFile(directory, name, text string) string {
	path := filepath.Join(directory, name)
	process.Check(os.MkdirAll(directory, 0o700))
	process.Check(os.WriteFile(path, []byte(text), 0o600))
	return path
}
