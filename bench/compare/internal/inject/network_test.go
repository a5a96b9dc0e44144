package inject

import (
	"context"
	"errors"
	"net"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func testNetwork(t *testing.T, hosts int) *Network {
	network, err := NewNetwork(hosts)
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.ENOENT) {
		t.Skip("not run:", err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(network.Close)
	return network
}

// Nothing listens on the hosts, so a connection is refused after one round trip.
func TestLinksDelayOrDropOnlyTheirOwnPackets(t *testing.T) {
	const delay = 50 * time.Millisecond
	network := testNetwork(t, 4)
	network.SetLinks(func(from, to int) Link {
		return map[int]Link{1: {Delay: delay}, 2: {Down: true}}[max(from, to)]
	})
	dial := func(to int, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		_, err := network.Hosts[0].Dial(ctx, network.Hosts[to].IP.String()+":2379")
		return err
	}
	began := time.Now()
	if err := dial(1, time.Minute); !errors.Is(err, syscall.ECONNREFUSED) || time.Since(began) < 2*delay {
		t.Errorf("the slow link returned %v after %v", err, time.Since(began))
	}
	if err, ok := errors.AsType[net.Error](dial(2, delay)); !ok || !err.Timeout() {
		t.Errorf("the link that is down returned %v", err)
	}
	if err := dial(3, time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the healthy link returned %v", err)
	}
}

func TestFsyncIsDelayedOnlyOnItsHost(t *testing.T) {
	const delay = 100 * time.Millisecond
	network := testNetwork(t, 3)
	network.Hosts[0].SetFsyncDelay(delay)
	network.Hosts[1].SetFsyncDelay(time.Hour)
	for host, least := range map[int]time.Duration{0: delay, 2: 0} {
		command, began := exec.Command("dd", "of="+filepath.Join(t.TempDir(), "file"), "conv=fsync"), time.Now()
		if err := network.Hosts[host].Launch(command); err != nil {
			t.Fatal(err)
		}
		if err := command.Wait(); err != nil || time.Since(began) < least {
			t.Errorf("the fsync on host %d returned %v after %v", host, err, time.Since(began))
		}
	}
}
