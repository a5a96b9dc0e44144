package cluster

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// ZooKeeper runs ZooKeeper, which syncs every write by default. It supports neither TLS nor relays here.
var ZooKeeper = System{
	name: "ZooKeeper", command: zooKeeperCommand, hasElectionPort: true,
	version: func(jars string) *exec.Cmd { return java(jars, "org.apache.zookeeper.version.VersionInfoMain") },
}

func zooKeeperCommand(c *Cluster, member int) *exec.Cmd {
	settings := []string{
		// These three are those of zoo_sample.cfg.
		"tickTime=2000", "initLimit=10", "syncLimit=5",
		// All clients come from one address.
		"maxClientCnxns=0",
		"admin.enableServer=false",
	}
	for i, m := range c.Members {
		settings = append(settings, fmt.Sprintf("server.%d=%s:%d;%s", i+1, m.Peer, netip.MustParseAddrPort(m.election).Port(), m.Client))
	}
	data := c.Members[member].data
	writeFile(data, "myid", strconv.Itoa(member+1))
	file := writeFile(data, "zoo.cfg", strings.Join(append(settings, "dataDir="+data), "\n"))
	return java(c.Binary, "org.apache.zookeeper.server.quorum.QuorumPeerMain", file)
}

func java(jars string, arguments ...string) *exec.Cmd {
	// The empty hosts file prevents reverse DNS lookups of the members' addresses, which can delay an election.
	options := []string{"-Xmx1000m", "-Djdk.net.hosts.file=" + os.DevNull, "-classpath", filepath.Join(jars, "*")}
	return exec.Command("java", append(options, arguments...)...)
}
