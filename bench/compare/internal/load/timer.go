package load

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Timer sleeps with the precision of the kernel's timers. On Linux, [time.Sleep] wakes up to a millisecond late in an idle
// process and on time in a busy one, which would add an error that depends on the system under test.
//
// Only one goroutine may use a Timer at a time.
type Timer struct {
	descriptor int
	file       *os.File
}

// NewTimer creates a timer, which holds a file descriptor until it is closed.
func NewTimer() (*Timer, error) {
	descriptor, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}
	return &Timer{descriptor, os.NewFile(uintptr(descriptor), "timerfd")}, nil
}

// SleepUntil blocks until the time is due.
func (t *Timer) SleepUntil(due time.Time) error {
	left := time.Until(due)
	if left <= 0 {
		return nil
	}
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(left.Nanoseconds())}
	if err := unix.TimerfdSettime(t.descriptor, 0, &setting, nil); err != nil {
		return os.NewSyscallError("timerfd_settime", err)
	}
	var expirations [8]byte
	_, err := t.file.Read(expirations[:])
	return err
}

// Close releases the timer.
func (t *Timer) Close() error { return t.file.Close() }
