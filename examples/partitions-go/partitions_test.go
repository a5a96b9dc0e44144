package main

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

const asWorker = "PARTITIONS_GO_AS_WORKER"

// The workers are this binary, which saves linking another.
func TestMain(m *testing.M) {
	if os.Getenv(asWorker) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A cluster and its worker processes.
type group struct {
	t       *testing.T
	cluster *denginetest.Cluster
	client  *dengine.Client
	log     *os.File
	workers map[string]*exec.Cmd
}

// The writer of a partition's progress.
type owner struct {
	name  string
	token dengine.Token
}

func ownerOf(progress *dengine.KeyValue) owner {
	name, token, _ := strings.Cut(string(progress.Value), " ")
	return owner{name, must(dengine.ParseToken(token))}
}

func newGroup(t *testing.T) *group {
	t.Parallel()
	cluster := denginetest.Start(t, denginetest.WithClientConfig(dengine.Config{CallTimeout: time.Minute}))
	log := must(os.Create(filepath.Join(t.TempDir(), "log")))
	t.Cleanup(func() { log.Close() })
	return &group{t, cluster, cluster.Client(t), log, map[string]*exec.Cmd{}}
}

// The TTL and the pause are longer than the test, so that a slow machine moves no partition.
func (g *group) start(name string, flags ...string) {
	worker := exec.CommandContext(g.t.Context(), os.Args[0], append([]string{"-name", name, "-ttl", "1h", "-pause", "1h"}, flags...)...)
	worker.Env = append(os.Environ(), asWorker+"=1", "D_ENGINE_ENDPOINTS="+g.cluster.Endpoints[0])
	worker.Stderr = g.log
	if err := worker.Start(); err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { _ = worker.Wait() })
	g.workers[name] = worker
}

func (g *group) signal(name string, signal syscall.Signal) {
	if err := g.workers[name].Process.Signal(signal); err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) waitUntil(what string, holds func() bool) {
	g.t.Helper()
	for end := time.Now().Add(3 * time.Minute); !holds(); <-time.After(50 * time.Millisecond) {
		if time.Now().After(end) {
			g.t.Fatalf("timed out waiting until %s. The log:\n%s", what, must(os.ReadFile(g.log.Name())))
		}
	}
}

// Waits until exactly these workers share the partitions evenly, and each partition is written by the only claimant of its lock.
func (g *group) settle(names ...string) (owners [partitions]owner) {
	g.t.Helper()
	g.waitUntil(fmt.Sprint(names, " share the partitions"), func() bool {
		shares := map[string]int{}
		for partition := range owners {
			progress := must(g.client.Get(g.t.Context(), fmt.Sprint("progress/", partition))).KV
			lock := must(g.client.LockStatus(g.t.Context(), fmt.Sprint("partitions/", partition)))
			if progress == nil || len(lock.Holders) != 1 || len(lock.Waiters) != 0 {
				return false
			}
			if owners[partition] = ownerOf(progress); owners[partition].token.Compare(lock.Holders[0].Token) != 0 {
				return false
			}
			shares[owners[partition].name]++
		}
		sizes := slices.Sorted(maps.Values(shares))
		return slices.Equal(slices.Sorted(maps.Keys(shares)), names) && sizes[len(sizes)-1]-sizes[0] <= 1
	})
	return owners
}

// Replays every write so far. No partition may have been written by an earlier owner after a later one.
func (g *group) checkFencing() {
	g.t.Helper()
	end := must(g.client.Put(g.t.Context(), "progress/end", []byte("test 1"))).Header.Revision
	watch := must(g.client.Watch(g.t.Context(), dengine.Prefix("progress/"), dengine.FromRevision(1)))
	defer watch.Close()
	last := map[string]owner{}
	for watch.Cursor() < end {
		for _, event := range must(watch.Next(g.t.Context())).Events {
			before, now := last[event.KV.Key], ownerOf(event.KV)
			if now != before && now.token.Compare(before.token) <= 0 {
				g.t.Errorf("%v has written %s after %v", now, event.KV.Key, before)
			}
			last[event.KV.Key] = now
		}
	}
	if len(last) != partitions+1 {
		g.t.Errorf("the history has only these keys: %v", last)
	}
}

func TestAJoinOrAnExitMovesOnlyThatWorkersShare(t *testing.T) {
	g := newGroup(t)
	g.start("a")
	g.settle("a")
	g.start("b")
	two := g.settle("a", "b")

	g.start("c")
	three := g.settle("a", "b", "c")
	for partition := range partitions {
		if three[partition] != two[partition] && three[partition].name != "c" {
			t.Errorf("a join has moved partition %d from %v to %v", partition, two[partition], three[partition])
		}
	}

	g.signal("a", syscall.SIGTERM)
	if err := g.workers["a"].Wait(); err != nil {
		t.Error(err)
	}
	rest := g.settle("b", "c")
	for partition := range partitions {
		if rest[partition] != three[partition] && three[partition].name != "a" {
			t.Errorf("an exit has moved partition %d from %v to %v", partition, three[partition], rest[partition])
		}
	}
	g.checkFencing()
}

func TestThePartitionsOfAFailingWorkerPassToOthers(t *testing.T) {
	g := newGroup(t)
	g.start("failing", "-fail")
	g.waitUntil("it has failed on every partition", func() bool {
		return must(g.client.Count(t.Context(), dengine.Prefix("group/failed/"))) == partitions
	})
	g.start("a")
	g.start("b")
	g.settle("a", "b")
	if must(g.client.Get(t.Context(), "group/workers/failing")).KV == nil {
		t.Error("the failing worker has left the group")
	}
	g.checkFencing()
}

func TestAPausedWorkerIsReplacedAndFenced(t *testing.T) {
	g := newGroup(t)
	g.start("a")
	g.start("paused", "-ttl", "5s", "-pause", "1s")
	g.settle("a", "paused")
	g.signal("paused", syscall.SIGSTOP)
	g.settle("a")
	g.signal("paused", syscall.SIGCONT)
	g.settle("a", "paused")
	g.signal("paused", syscall.SIGKILL)
	g.settle("a")
	g.checkFencing()
}

func TestRebalanceIsEvenAndMovesFewPartitions(t *testing.T) {
	var current plan
	var workers []string
	// Up to more workers than partitions, and down again.
	for step := range 79 {
		changed := fmt.Sprint(step)
		if step < 40 {
			workers = append(workers, changed)
		} else {
			changed = workers[step*7%len(workers)]
			workers = slices.DeleteFunc(workers, func(worker string) bool { return worker == changed })
		}
		next := rebalance(current, workers)
		for partition := range partitions {
			if from, to := current[partition], next[partition]; from != to && from != changed && to != changed {
				t.Fatalf("step %d: partition %d moves from %s to %s", step, partition, from, to)
			}
		}
		for _, worker := range workers {
			if extra := next.share(worker) - partitions/len(workers); extra != 0 && extra != 1 {
				t.Fatalf("step %d: the shares are uneven: %v", step, next)
			}
		}
		if current = next; rebalance(current, workers) != current {
			t.Fatalf("step %d: the plan is not stable", step)
		}
	}
}

func TestAPartitionThatFailsEverywhereMovesNoOther(t *testing.T) {
	workers := []string{"a", "b", "c"}
	even := rebalance(plan{}, workers)
	if owners := avoidFailures(even, workers, func(partition int, _ string) bool { return partition == 7 }); owners != even {
		t.Errorf("got %v, want %v", owners, even)
	}
}
