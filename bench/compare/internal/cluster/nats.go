package cluster

import (
	"fmt"
	"os/exec"
	"strings"
)

// NATS runs NATS with JetStream, and makes it sync every write. It supports neither TLS nor relays here.
var NATS = System{name: "NATS", command: natsCommand, version: versionFlag}

func natsCommand(c *Cluster, member int) *exec.Cmd {
	var routes []string
	for _, m := range c.Members {
		routes = append(routes, "nats://"+m.Peer)
	}
	m := c.Members[member]
	// Without `advertise`, the other members would also dial the source address of this member's connections, 127.0.0.1.
	const template = `server_name: member-%d
listen: %q
jetstream: {store_dir: %q, sync_interval: always}
cluster: {name: bench, listen: %q, advertise: %q}
`
	file := writeFile(m.data, "nats.conf", fmt.Sprintf(template, member, m.Client, m.data, m.PeerListener, m.Peer))
	return exec.Command(c.Binary, "--config", file, "--routes", strings.Join(routes, ","))
}
