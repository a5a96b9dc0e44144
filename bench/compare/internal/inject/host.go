package inject

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"d-engine/bench/compare/internal/process"
	"golang.org/x/sys/unix"
)

// Host is a simulated machine in a [Network]: a thread with a network namespace and an fsync filter of its own, which its
// processes inherit.
type Host struct {
	IP netip.Addr

	// The TUN device through which all packets leave and enter.
	device     *os.File
	fsyncDelay atomic.Int64
	// What the thread is to do.
	tasks  chan func()
	closed chan struct{}
}

func newHost(ip netip.Addr) (*Host, error) {
	h, result := &Host{IP: ip, tasks: make(chan func()), closed: make(chan struct{})}, make(chan error)
	onDisposableThread(func() {
		err := h.isolateThread()
		result <- err
		for err == nil {
			select {
			case task := <-h.tasks:
				task()
			case <-h.closed:
				return
			}
		}
	})
	if err := <-result; err != nil {
		return nil, fmt.Errorf("cannot simulate a host, which needs root, /dev/net/tun and Linux 5.19 or later: %w", err)
	}
	return h, nil
}

// Launch is a [process.Launcher] for processes on this host.
func (h *Host) Launch(command *exec.Cmd) error {
	// Go uses the environment's HTTP proxy for all addresses but loopback.
	command.Env = append(command.Environ(), "NO_PROXY=*")
	return h.run(command.Start)
}

// Dial opens a TCP connection from this host to an IP address and port. The host does nothing else meanwhile.
func (h *Host) Dial(ctx context.Context, address string) (connection net.Conn, err error) {
	err = h.run(func() (err error) {
		connection, err = new(net.Dialer).DialContext(ctx, "tcp4", address)
		return err
	})
	return connection, err
}

// SetFsyncDelay sets the time that is added to each later fsync on this host.
func (h *Host) SetFsyncDelay(delay time.Duration) { h.fsyncDelay.Store(int64(delay)) }

// Runs a function on the host's thread.
func (h *Host) run(task func() error) error {
	result := make(chan error)
	select {
	case h.tasks <- func() { result <- task() }:
		return <-result
	case <-h.closed:
		return net.ErrClosed
	}
}

func (h *Host) close() {
	close(h.closed)
	h.device.Close()
}

// Runs a function on a thread that ends with it.
func onDisposableThread(work func()) {
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			work()
			return
		}
		// The main thread never ends, and /proc/net shows its namespace. It stays locked until another thread is found.
		found := make(chan struct{})
		onDisposableThread(func() {
			close(found)
			work()
		})
		<-found
		runtime.UnlockOSThread()
	}()
}

func (h *Host) isolateThread() (err error) {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if h.device, err = openDevice(h.IP); err != nil {
		return err
	}
	notifications, err := installFilter()
	if err != nil {
		h.device.Close()
		return err
	}
	go func() {
		defer notifications.Close()
		process.Check(h.holdFsyncs(notifications.Fd()))
	}()
	return nil
}

// Holds each fsync for the current delay, until the thread and all its processes have ended.
func (h *Host) holdFsyncs(notifications uintptr) error {
	var holding sync.WaitGroup
	defer holding.Wait()
	for {
		events := []unix.PollFd{{Fd: int32(notifications), Events: unix.POLLIN}}
		if _, err := unix.Poll(events, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("poll", err)
		}
		if events[0].Revents&unix.POLLHUP != 0 {
			return nil
		}
		if events[0].Revents&unix.POLLIN == 0 {
			continue
		}
		if id, err := receiveFsync(notifications); err == nil {
			holding.Go(func() {
				time.Sleep(time.Duration(h.fsyncDelay.Load()))
				process.Check(resumeFsync(notifications, id))
			})
		} else if !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

// Creates a TUN device with that address in a /24 network, in the namespace of the current thread.
func openDevice(ip netip.Addr) (*os.File, error) {
	const path, name = "/dev/net/tun", "tun0"
	device, err := unix.Open(path, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		unix.Close(device)
		return nil, os.NewSyscallError("socket", err)
	}
	defer unix.Close(socket)
	for _, step := range []struct {
		descriptor int
		request    uint
		name       string
		flags      uint16
		address    []byte
	}{
		{device, unix.TUNSETIFF, name, unix.IFF_TUN | unix.IFF_NO_PI, nil},
		{socket, unix.SIOCSIFADDR, name, 0, ip.AsSlice()},
		{socket, unix.SIOCSIFNETMASK, name, 0, net.CIDRMask(24, 32)},
		{socket, unix.SIOCSIFFLAGS, name, unix.IFF_UP, nil},
		{socket, unix.SIOCSIFFLAGS, "lo", unix.IFF_UP, nil},
	} {
		// These calls fail only for a long name, or for an address that is not IPv4.
		argument, _ := unix.NewIfreq(step.name)
		if argument.SetUint16(step.flags); step.address != nil {
			_ = argument.SetInet4Addr(step.address)
		}
		if err := unix.IoctlIfreq(step.descriptor, step.request, argument); err != nil {
			unix.Close(device)
			return nil, fmt.Errorf("cannot configure the device %s: %w", step.name, err)
		}
	}
	return os.NewFile(uintptr(device), path), nil
}
