package inject

// A seccomp filter makes the kernel pause each fsync and fdatasync, and notify the injector, which lets the call continue
// after the delay: see seccomp_unotify(2). This works for any language, and slows down no other system call. LD_PRELOAD
// misses Go's system calls, and strace's delay injection also stops threads that never sync.

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"golang.org/x/sys/unix"
)

// The kernel's struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// The kernel's struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	_     int32
	flags uint32
}

// A thread with the filter, which its child processes inherit.
type filter struct {
	notifications *os.File
	commands      chan *exec.Cmd
	results       chan error
}

// The thread never ends, because the kernel would then kill its children.
var filteredThread = sync.OnceValues(func() (*filter, error) {
	f := &filter{commands: make(chan *exec.Cmd), results: make(chan error)}
	go func() {
		runtime.LockOSThread()
		var err error
		f.notifications, err = installFilter()
		f.results <- err
		for command := range f.commands {
			f.results <- command.Start()
		}
	}()
	if err := <-f.results; err != nil {
		return nil, fmt.Errorf("cannot slow down fsync, which needs seccomp and Linux 5.19 or later: %w", err)
	}
	return f, nil
})

// LaunchWithSlowFsync is a [process.Launcher] for processes whose fsyncs the running injector delays.
func LaunchWithSlowFsync(command *exec.Cmd) error {
	filter, err := filteredThread()
	if err != nil {
		return err
	}
	filter.commands <- command
	return <-filter.results
}

// Installs the filter on the current thread only.
func installFilter() (*os.File, error) {
	const loadSystemCallNumber, jumpIfEqual = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	rules := []unix.SockFilter{
		{Code: loadSystemCallNumber},
		{Code: jumpIfEqual, K: unix.SYS_FSYNC, Jt: 2},
		{Code: jumpIfEqual, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(rules)), Filter: &rules[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, os.NewSyscallError("prctl", err)
	}
	// Without WAIT_KILLABLE_RECV, each signal would restart the delay, and Go's runtime sends many signals.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	descriptor, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return nil, os.NewSyscallError("seccomp", errno)
	}
	return os.NewFile(descriptor, "seccomp notifications"), nil
}

// Holds each fsync for the delay. Concurrent fsyncs wait concurrently.
func holdFsyncs(notifications uintptr, delay time.Duration, held *samples) error {
	timer, err := load.NewTimer()
	if err != nil {
		return err
	}
	type call struct {
		id    uint64
		began time.Time
	}
	// Each waiting call blocks a thread of a server, so there are far fewer than this.
	calls := make(chan call, 4096)
	go func() {
		for call := range calls {
			process.Check(timer.SleepUntil(call.began.Add(delay)))
			process.Check(resumeFsync(notifications, call.id))
			held.add(time.Since(call.began))
		}
	}()
	for {
		if id, err := receiveFsync(notifications); err == nil {
			calls <- call{id, time.Now()}
		} else if !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

// Waits for a paused fsync. ENOENT means that its caller was interrupted or killed.
func receiveFsync(notifications uintptr) (id uint64, err error) {
	var paused notification
	err = ioctl(notifications, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&paused))
	return paused.id, err
}

// Lets a paused fsync continue, unless its caller was killed.
func resumeFsync(notifications uintptr, id uint64) error {
	resume := response{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	if err := ioctl(notifications, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&resume)); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func ioctl(descriptor, request uintptr, argument unsafe.Pointer) error {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, descriptor, request, uintptr(argument)); errno {
		case 0:
			return nil
		case unix.EINTR:
		default:
			return os.NewSyscallError("seccomp ioctl", errno)
		}
	}
}
