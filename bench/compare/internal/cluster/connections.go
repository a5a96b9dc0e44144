package cluster

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
)

// Listens returns nil if the address accepts connections.
func Listens(address string) error {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	return connection.Close()
}

// CheckRelayed returns an error if a member has a direct connection to another member, which would evade the delay of the
// relays. A store could open one if it forwarded requests to the leader's client address, for example.
func (c *Cluster) CheckRelayed() error {
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return err
	}
	// The remote address of each socket, by the socket's name in /proc/PID/fd.
	remotes := map[string]string{}
	for line := range strings.Lines(string(table)) {
		const remote, inode = 2, 9
		if fields := strings.Fields(line); len(fields) > inode {
			remotes["socket:["+fields[inode]+"]"] = fields[remote]
		}
	}
	for i, member := range c.Members {
		descriptors, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", member.Process.ID()))
		if err != nil {
			return err
		}
		for _, descriptor := range descriptors {
			// A descriptor that was closed meanwhile has no name.
			name, _ := os.Readlink(descriptor)
			for j, other := range c.Members {
				for _, address := range []string{other.Client, other.PeerListener} {
					if i != j && remotes[name] == kernelNotation(address) {
						return fmt.Errorf("the comparison is invalid: member %d of %s connects to %s without delay", i+1, c.Binary, address)
					}
				}
			}
		}
	}
	return nil
}

// Formats an IPv4 address and port as in /proc/net/tcp.
func kernelNotation(address string) string {
	parsed := netip.MustParseAddrPort(address)
	return fmt.Sprintf("%08X:%04X", binary.NativeEndian.Uint32(parsed.Addr().AsSlice()), parsed.Port())
}
