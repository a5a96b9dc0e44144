package cluster

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"d-engine/bench/compare/internal/process"
)

// The members are idle processes, and the first inherits a connection to an address of the second.
func TestOnlyConnectionsThatEvadeTheRelayAreReported(t *testing.T) {
	for name, address := range map[string]func(Member) string{
		"relay":  func(m Member) string { return m.Peer },
		"peer":   func(m Member) string { return m.PeerListener },
		"client": func(m Member) string { return m.Client },
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			c := New(Options{System: Etcd, Directory: filepath.Join(t.TempDir(), "cluster"), Relayed: true})
			listener, err := net.Listen("tcp", address(c.Members[1]))
			must(err)
			defer listener.Close()
			connection, err := net.Dial("tcp", listener.Addr().String())
			must(err)
			defer connection.Close()
			socket, err := connection.(*net.TCPConn).File()
			must(err)
			defer socket.Close()
			for i := range c.Members {
				command := exec.Command("tail", "-f", os.DevNull)
				if i == 0 {
					command.ExtraFiles = []*os.File{socket}
				}
				c.Members[i].Process = process.Start(command, c.Launch)
			}
			defer c.Stop()
			if err := c.CheckRelayed(); (err == nil) != (name == "relay") {
				t.Errorf("CheckRelayed returned %v", err)
			}
		})
	}
}
