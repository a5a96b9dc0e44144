package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	"d-engine/bench/compare/internal/report"
	"golang.org/x/sys/unix"
)

// Runs a job after a warm-up, and records how much CPU its clients and the servers used. Where their sum and the CPU for
// the delays come close to the machine's cores, the result is a limit of the machine.
func (t *trial) runAndRecordCPU(label string, g generator, j job) load.Result {
	g.warmUp(j)
	clients, servers, began := g.CPUTime(), t.cluster.CPUTime(), time.Now()
	result := g.run(j)
	elapsed := time.Since(began).Seconds()
	t.recordControl(label+", CPU of the clients", report.Cores, (g.CPUTime()-clients).Seconds()/elapsed, 0)
	t.recordControl(label+", CPU of the servers", report.Cores, (t.cluster.CPUTime()-servers).Seconds()/elapsed, 0)
	return result
}

// Records the throughput if each request waited for one round trip, each put also for one fsync, and nothing queued behind
// either. The cluster has no delays, and the clients pause for that long instead.
func (t *trial) recordThroughputWithClientDelays(clients int) {
	t.start(cluster.Options{})
	defer t.stop()
	generator := t.generator(t.system.api, clients)
	defer generator.Stop()
	for _, operation := range putAndGet {
		j := t.closedLoop(operation, clients)
		j.Pause = 2 * t.delay
		if operation == "put" {
			j.Pause += t.fsync
		}
		generator.warmUp(j)
		result := generator.run(j)
		label := fmt.Sprintf("%s, %d clients, throughput with client-side delays", operation, clients)
		t.recordControl(label, report.Throughput, result.PerSecond, result.Failed)
	}
}

// Overwrites and syncs one block 100 times a second on the servers' disk. No durable put can be faster.
func (t *trial) probeDisk(duration time.Duration) load.Result {
	file, block := t.probeFile(), load.RandomBytes(4<<10)
	defer file.Close()
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	result, err := load.OpenLoop(ctx, 100, func(context.Context, int) error {
		if _, err := file.WriteAt(block, 0); err != nil {
			return err
		}
		return os.NewSyscallError("fdatasync", unix.Fdatasync(int(file.Fd())))
	})
	process.Check(err)
	return result
}

// Returns the time to write that much to a new file on the servers' disk, and to sync it once.
func (t *trial) timeToWrite(mebibytes int) time.Duration {
	file, chunk := t.probeFile(), load.RandomBytes(1<<20)
	defer file.Close()
	began := time.Now()
	for range mebibytes {
		_, err := file.Write(chunk)
		process.Check(err)
	}
	process.Check(file.Sync())
	return time.Since(began)
}

// Returns an empty file that disappears when it is closed.
func (t *trial) probeFile() *os.File {
	file, err := os.Create(filepath.Join(t.workspace, "probe"))
	process.Check(err)
	process.Check(os.Remove(file.Name()))
	return file
}
