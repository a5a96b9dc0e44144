package process

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Usage is what a process has used so far. Sizes are in bytes.
type Usage struct {
	// CPU is user and system time.
	CPU time.Duration
	// Anonymous and File are the resident memory. Peak is the maximum of their sum since [Process.ResetPeak].
	Anonymous, File, Peak int64
	// Read counts read calls, and Fetched what came from the disk, for mapped files too. Written counts the whole folio
	// of the page cache that a write dirties, which may be far more than the disk gets.
	Read, Fetched, Written int64
	Threads                int64
}

// Usage measures the process. Once it has exited, only CPU and Peak are known.
func (p *Process) Usage() Usage {
	cpu, err := p.cpuTime()
	memory, io := p.numbers("status"), p.numbers("io")
	if err != nil || memory["VmHWM"] == 0 {
		<-p.exited
		total := p.command.ProcessState.SysUsage().(*syscall.Rusage)
		return Usage{CPU: time.Duration(total.Utime.Nano() + total.Stime.Nano()), Peak: total.Maxrss << 10}
	}
	return Usage{
		CPU:       cpu,
		Anonymous: memory["RssAnon"] << 10, File: memory["RssFile"] << 10, Peak: memory["VmHWM"] << 10,
		Read: io["rchar"], Fetched: io["read_bytes"], Written: io["write_bytes"],
		Threads: memory["Threads"],
	}
}

// ResetPeak sets the peak of resident memory to the current value.
func (p *Process) ResetPeak() {
	if p.ExitStatus() == "" {
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.ID()), []byte("5"), 0)
	}
}

// numbers reads lines such as "RssAnon: 12 kB" from a file in /proc.
func (p *Process) numbers(file string) map[string]int64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.ID(), file))
	found := map[string]int64{}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) >= 2 {
			found[strings.TrimSuffix(fields[0], ":")], _ = strconv.ParseInt(fields[1], 10, 64)
		}
	}
	return found
}

// OwnCPUTime returns the user and system time that the benchmark itself has used so far.
func OwnCPUTime() time.Duration {
	var used syscall.Rusage
	Check(syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
