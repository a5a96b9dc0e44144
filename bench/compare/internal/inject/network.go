package inject

// A relay cannot disturb a single member: it does not know which member connects, and it accepts connections to a member
// that is dead or partitioned. So a Network forwards IP packets, and the kernel's TCP reacts to a delay, a partition or an
// exit as it does between machines.

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"sync"
	"time"

	"d-engine/bench/compare/internal/process"
)

// Link is the state of the path from one host to another.
type Link struct {
	// Delay is the one-way delay.
	Delay time.Duration
	// Down drops all packets.
	Down bool
}

// Network connects hosts by links that can change at any time. It has no route to anywhere else.
type Network struct {
	Hosts []*Host

	mutex sync.Mutex
	link  func(from, to int) Link
}

const (
	// A link drops packets while it holds this many.
	packetsMax = 4096
	// The MTU of a TUN device.
	packetBytesMax = 1500
)

type packet struct {
	due  time.Time
	data []byte
}

// NewNetwork creates that many hosts, with no delay between them. It needs root, /dev/net/tun and Linux 5.19 or later.
func NewNetwork(hosts int) (*Network, error) {
	n := &Network{link: func(int, int) Link { return Link{} }}
	for number := range hosts {
		// All networks use these addresses, which are reserved for documentation.
		host, err := newHost(netip.AddrFrom4([4]byte{192, 0, 2, byte(number + 1)}))
		if err != nil {
			n.Close()
			return nil, err
		}
		n.Hosts = append(n.Hosts, host)
	}
	for from := range n.Hosts {
		go n.route(from)
	}
	return n, nil
}

// SetLinks changes all links, by the numbers of their hosts. Packets in flight are not affected.
func (n *Network) SetLinks(link func(from, to int) Link) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.link = link
}

// Close removes the hosts, and kills the processes that still run on them.
func (n *Network) Close() {
	for _, host := range n.Hosts {
		host.close()
	}
}

// Puts each packet that a host sends on the link to its destination, until the host is closed.
func (n *Network) route(from int) {
	queues := make([]chan packet, len(n.Hosts))
	for to, host := range n.Hosts {
		queues[to] = make(chan packet, packetsMax)
		defer close(queues[to])
		go deliver(queues[to], host)
	}
	for buffer := make([]byte, packetBytesMax); ; {
		size, err := n.Hosts[from].device.Read(buffer)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		process.Check(err)
		to, found := n.destination(buffer[:size])
		if !found {
			continue
		}
		n.mutex.Lock()
		link := n.link(from, to)
		n.mutex.Unlock()
		if !link.Down && len(queues[to]) < packetsMax {
			queues[to] <- packet{time.Now().Add(link.Delay), bytes.Clone(buffer[:size])}
		}
	}
}

// Returns the number of the host to which an IPv4 packet is addressed.
func (n *Network) destination(data []byte) (int, bool) {
	const start, end = 16, 20
	if len(data) >= end && data[0]>>4 == 4 {
		for number, host := range n.Hosts {
			if host.IP == netip.AddrFrom4([4]byte(data[start:end])) {
				return number, true
			}
		}
	}
	return 0, false
}

// The packets of a link keep their order.
func deliver(packets <-chan packet, to *Host) {
	for packet := range packets {
		time.Sleep(time.Until(packet.due))
		if _, err := to.device.Write(packet.data); !errors.Is(err, os.ErrClosed) {
			process.Check(err)
		}
	}
}
