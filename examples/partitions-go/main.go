// Command partitions-go shares 32 partitions among workers. A plan spreads them evenly, and a lock for each partition keeps
// two workers from processing it at once.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

const partitions = 32

var (
	name  = flag.String("name", rand.Text(), "unique name of this worker")
	ttl   = flag.Duration("ttl", 10*time.Second, "how long after a crash other workers take over")
	pause = flag.Duration("pause", time.Minute, "how long this worker leaves a partition to others after a failure")
	fail  = flag.Bool("fail", false, "make all work fail")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); ctx.Err() == nil {
		log.Fatal(err)
	}
}

// Joins the group, and processes this worker's share until the context ends.
func run(ctx context.Context) error {
	client, err := dengine.New(dengine.Config{CallTimeout: time.Minute})
	if err != nil {
		return err
	}
	defer client.Close() // Leaves the group, waits for the work and releases the locks.
	if _, err := client.Register(ctx, "group/workers/"+*name, nil, dengine.WithRegistrationTTL(*ttl)); err != nil {
		return err
	}
	group, err := client.LazyCache(dengine.Prefix("group/"))
	if err != nil {
		return err
	}
	_, changes, err := group.Watch(ctx)
	if err != nil {
		return err
	}
	running := map[int]context.CancelFunc{}
	for ctx.Err() == nil {
		if owners, err := agree(ctx, client, group); err != nil {
			log.Print("keeping the current share: ", err)
		} else {
			for partition, owner := range owners {
				if stop := running[partition]; owner == *name && stop == nil {
					owned, stop := context.WithCancel(ctx)
					running[partition] = stop
					go own(owned, client, partition)
				} else if owner != *name && stop != nil {
					stop()
					delete(running, partition)
				}
			}
		}
		brief, cancel := context.WithTimeout(ctx, time.Second) // Also retries after an error.
		_, _ = changes.Next(brief)
		cancel()
	}
	return ctx.Err()
}

// The worker of each partition.
type plan [partitions]string

// Returns the owners. If the stored plan does not fit the workers, the first worker to notice replaces it.
func agree(ctx context.Context, client *dengine.Client, group *dengine.Cache) (plan, error) {
	kvs, err := group.Range(dengine.AllKeys())
	var stored plan
	var revision dengine.Revision
	var workers []string
	exists := map[string]bool{}
	for _, kv := range kvs {
		exists[kv.Key] = true
		if worker, ok := strings.CutPrefix(kv.Key, "group/workers/"); ok {
			workers = append(workers, worker)
		} else if kv.Key == "group/plan" {
			revision = kv.ModRevision
			_ = json.Unmarshal(kv.Value, &stored) // A corrupt plan is replaced.
		}
	}
	if err != nil || len(workers) == 0 {
		return plan{}, err
	}
	if next := rebalance(stored, workers); next != stored {
		// The condition stops a worker with an outdated view. Whichever plan wins arrives as the next change.
		encoded, _ := json.Marshal(next)
		if _, err := client.PutIf(ctx, "group/plan", encoded, dengine.IfRevision(revision)); err != nil {
			return plan{}, err
		}
	}
	hasFailed := func(partition int, worker string) bool { return exists[failureKey(partition, worker)] }
	return avoidFailures(stored, workers, hasFailed), nil
}

// Makes the shares differ by at most one, and moves as few partitions as possible.
func rebalance(p plan, workers []string) plan {
	// The larger shares go to the workers that have the most already.
	workers = slices.Clone(workers)
	slices.SortStableFunc(workers, func(a, b string) int { return p.share(b) - p.share(a) })
	room := map[string]int{}
	for i := range partitions {
		room[workers[i%len(workers)]]++
	}
	var moving []int
	for partition, worker := range p {
		if room[worker]--; room[worker] < 0 {
			moving = append(moving, partition)
		}
	}
	for _, partition := range moving {
		p[partition] = workers[slices.IndexFunc(workers, func(worker string) bool { return room[worker] > 0 })]
		room[p[partition]]--
	}
	return p
}

// Lends each partition on which its worker has failed to the least busy worker that has not, if there is one.
func avoidFailures(p plan, workers []string, hasFailed func(partition int, worker string) bool) plan {
	for partition, owner := range p {
		able := slices.DeleteFunc(slices.Clone(workers), func(worker string) bool { return hasFailed(partition, worker) })
		if hasFailed(partition, owner) && len(able) > 0 {
			p[partition] = slices.MinFunc(able, func(a, b string) int { return p.share(a) - p.share(b) })
		}
	}
	return p
}

func (p plan) share(worker string) int {
	return len(slices.DeleteFunc(p[:], func(owner string) bool { return owner != worker }))
}

func failureKey(partition int, worker string) string {
	return fmt.Sprintf("group/failed/%d/%s", partition, worker)
}

// Processes a partition under its lock until the context ends, also after a loss or a failure.
func own(ctx context.Context, client *dengine.Client, partition int) {
	for ; ctx.Err() == nil; wait(ctx) {
		// Waits until the previous owner has stopped, or its TTL has passed.
		lock, err := client.Lock(ctx, fmt.Sprint("partitions/", partition), dengine.WithHolderTTL(*ttl), dengine.WithLabel(*name))
		if err == nil {
			err = lock.Do(ctx, func(ctx context.Context) error { return process(ctx, client, partition, lock) })
		}
		if ctx.Err() == nil && !errors.Is(err, dengine.ErrLeaseNotFound) {
			_, unreported := client.Put(ctx, failureKey(partition, *name), fmt.Append(nil, err), dengine.WithTTL(*pause))
			log.Printf("partition %d has failed: %v", partition, errors.Join(err, unreported))
		}
	}
}

// The application's work. It must return when its context ends.
func process(ctx context.Context, client *dengine.Client, partition int, lock *dengine.Lock) error {
	if *fail {
		return errors.New("this worker was started with -fail")
	}
	log.Printf("processing partition %d with the token %v", partition, lock.Token())
	for ; ctx.Err() == nil; wait(ctx) {
		// The condition rejects the write of a former owner. Send the token to other systems, so that they can do the same.
		progress := dengine.OpPut(fmt.Sprint("progress/", partition), fmt.Append(nil, *name, " ", lock.Token()))
		if _, err := client.Txn(ctx).If(lock.StillHeld()).Then(progress).Commit(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// Waits for a second, or until the context ends.
func wait(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-time.After(time.Second):
	}
}
