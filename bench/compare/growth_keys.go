package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"d-engine/bench/compare/internal/load"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	batchMax   = 100 // puts in a transaction
	batchBytes = 1 << 20
	pageKeys   = 500
	narrow     = 100 // prefixes that hardly ever change
)

// A shape is a kind of key. Keys are written in no particular order.
type shape struct {
	prefix, format string
	valueBytes     int
	// So many updates are more than the 32 MiB of recent changes that d-engine keeps in memory.
	churn int
}

var (
	pods    = shape{"/registry/pods/", "namespace-%03d/web-7d4b9c8f6d-%08x", 4096, 5000}
	records = shape{"/records/", "%03d/%08x", 100, 80_000}
)

func (s shape) key(i int) string {
	scattered := uint32(i) * 2654435761
	return s.prefix + fmt.Sprintf(s.format, scattered%500, scattered)
}

// put writes the keys with numbers from first to first+count, modulo the size of the run.
func (s shape) put(ctx context.Context, r *run, first, count int, options ...clientv3.OpOption) (string, error) {
	var done atomic.Int64
	batch := min(batchMax, batchBytes/s.valueBytes, r.n)
	err := load.Batch(ctx, 4, (count+batch-1)/batch, func(ctx context.Context, b int) error {
		var puts []clientv3.Op
		value := make([]byte, s.valueBytes)
		for i := b * batch; i < min(count, (b+1)*batch); i++ {
			rand.Read(value)
			puts = append(puts, clientv3.OpPut(s.key((first+i)%r.n), string(value), options...))
		}
		_, err := r.client.Txn(ctx).Then(puts...).Commit()
		if err == nil {
			done.Add(int64(len(puts)))
		}
		return err
	})
	return fmt.Sprintf("%d puts", done.Load()), err
}

// lifecycle loads keys, reads them in every way, and deletes them.
func (s shape) lifecycle(r *run) {
	var first, old int64
	r.step("load", func(ctx context.Context) (note string, err error) {
		if first, err = touchNarrow(ctx, r); err != nil {
			return "", err
		}
		return s.put(ctx, r, 0, r.n)
	})
	r.restart("restart after kill", syscall.SIGKILL)
	r.restart("restart", syscall.SIGTERM)
	s.reads(r, "now", 0)
	s.list(r, "list, pinned at its start", 0)

	r.step("update, a part", func(ctx context.Context) (note string, err error) {
		if old, err = touchNarrow(ctx, r); err != nil {
			return "", err
		}
		return s.put(ctx, r, 0, s.churn/2)
	})
	s.gets(r, "get, recent revision", old)
	r.step("update, the rest", func(ctx context.Context) (string, error) {
		return s.put(ctx, r, s.churn/2, s.churn/2)
	})
	s.reads(r, "old revision", old)
	s.list(r, "list, old revision", old)

	watchBack(r, "1 narrow watch from far back", 1, first)
	watchBack(r, "100 narrow watches from far back", narrow, first)
	snapshot(r)
	compact(r, "compact the updates")
	r.step("delete the prefix", func(ctx context.Context) (string, error) {
		deleted, err := r.client.Delete(ctx, s.prefix, clientv3.WithPrefix())
		if err != nil {
			return "", err
		}
		return fmt.Sprintf("%d keys", deleted.Deleted), nil
	})
	r.restart("restart after the delete", syscall.SIGTERM)
	compact(r, "compact the delete")
	r.repeat("defragment", 1, func(ctx context.Context, _ int) error {
		_, err := r.client.Defragment(ctx, r.address())
		return err
	})
}

// limited gives the server half as much memory as its keys and values take: first with the data, then from scratch.
func (s shape) limited(r *run) {
	fill := func(ctx context.Context) (string, error) { return s.put(ctx, r, 0, r.n) }
	coldRestart := func(name string) {
		r.stop(syscall.SIGTERM)
		r.evict()
		r.restart(name, syscall.SIGTERM)
	}
	r.step("load, no limit", fill)
	coldRestart("cold restart, no limit")
	r.memoryBytes = r.n * (len(s.key(0)) + s.valueBytes) / 2
	coldRestart("cold restart")
	s.gets(r, "get", 0)
	s.list(r, "list", 0)
	r.step("update", func(ctx context.Context) (string, error) { return s.put(ctx, r, 0, s.churn) })
	r.startEmpty("start empty")
	r.step("load", fill)
	r.restart("restart after the load", syscall.SIGKILL)
}

// valueSizes measures the memory of a store with values of different sizes. The run's size is that of the store in MiB,
// as d-engine's storage quota counts it.
func valueSizes(r *run) {
	const keyOverheadBytes = 100
	for _, valueBytes := range []int{100, 512, 1024, 3000, 4096, 16 << 10, 64 << 10, 1 << 20} {
		s, keys, name := records, *r, fmt.Sprintf("%d B: ", valueBytes)
		s.valueBytes, keys.n = valueBytes, r.n<<20/(len(s.key(0))+valueBytes+keyOverheadBytes)
		fill := func(ctx context.Context) (string, error) { return s.put(ctx, &keys, 0, keys.n) }
		r.startEmpty(name + "start")
		r.step(name+"load", fill)
		r.step(name+"overwrite", fill)
		r.restart(name+"restart", syscall.SIGTERM)
	}
}

// crowd has eight clients at once ask for small responses at an old revision.
func (s shape) crowd(r *run) {
	var old int64
	r.step("load and update", func(ctx context.Context) (note string, err error) {
		if _, err = s.put(ctx, r, 0, r.n); err != nil {
			return "", err
		}
		if old, err = touchNarrow(ctx, r); err != nil {
			return "", err
		}
		return s.put(ctx, r, 0, s.churn)
	})
	for _, read := range []struct {
		name    string
		options []clientv3.OpOption
	}{
		{"keys only", []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithKeysOnly()}},
		{"last key", clientv3.WithLastKey()},
	} {
		r.step("8 at once, old revision, "+read.name, func(ctx context.Context) (string, error) {
			return "", load.Batch(ctx, 8, 8, func(ctx context.Context, _ int) error {
				_, err := r.client.Get(ctx, s.prefix, slices.Concat(read.options, []clientv3.OpOption{clientv3.WithRev(old)})...)
				return err
			})
		})
	}
}

func (s shape) gets(r *run, name string, revision int64) {
	r.repeat(name, 3000, func(ctx context.Context, i int) error {
		got, err := r.client.Get(ctx, s.key(i*7919%r.n), clientv3.WithRev(revision))
		if err == nil && len(got.Kvs) != 1 {
			err = fmt.Errorf("found %d keys", len(got.Kvs))
		}
		return err
	})
}

func (s shape) reads(r *run, when string, revision int64) {
	s.gets(r, "get, "+when, revision)
	for _, read := range []struct {
		name   string
		times  int
		option clientv3.OpOption
	}{
		{"count only", 10, clientv3.WithCountOnly()},
		{"limit 1", 10, clientv3.WithLimit(1)},
		{"keys only", 2, clientv3.WithKeysOnly()},
	} {
		r.repeat(read.name+", "+when, read.times, func(ctx context.Context, _ int) error {
			got, err := r.client.Get(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(revision), read.option)
			if err == nil && got.Count != int64(r.n) {
				err = fmt.Errorf("counted %d keys", got.Count)
			}
			return err
		})
	}
}

// list reads pages as kube-apiserver does, all at one revision; 0 is that of the first page. Five keys are updated after
// each page.
func (s shape) list(r *run, name string, revision int64) {
	from, end := s.prefix, clientv3.GetPrefixRangeEnd(s.prefix)
	r.repeat(name, r.n/pageKeys, func(ctx context.Context, i int) error {
		got, err := r.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if len(got.Kvs) != pageKeys || got.Count != int64(r.n-i*pageKeys) {
			return fmt.Errorf("page of %d keys, count %d", len(got.Kvs), got.Count)
		}
		if revision == 0 {
			revision = got.Header.Revision
		}
		from = string(got.Kvs[pageKeys-1].Key) + "\x00"
		_, err = s.put(ctx, r, 5*i, 5)
		return err
	})
}

func narrowPrefix(i int) string { return fmt.Sprintf("/narrow/%03d/", i) }

// touchNarrow changes one key of each narrow prefix, and returns the revision.
func touchNarrow(ctx context.Context, r *run) (int64, error) {
	var puts []clientv3.Op
	for i := range narrow {
		puts = append(puts, clientv3.OpPut(narrowPrefix(i)+"key", "value"))
	}
	done, err := r.client.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return 0, err
	}
	return done.Header.Revision, nil
}

// watchBack starts watches at a revision, as clients do that reconnect, and waits until all have caught up.
func watchBack(r *run, name string, count int, revision int64) {
	r.step(name, func(ctx context.Context) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		last, err := touchNarrow(ctx, r)
		if err != nil {
			return "", err
		}
		return "", load.Batch(ctx, count, count, func(ctx context.Context, i int) error {
			for got := range r.client.Watch(ctx, narrowPrefix(i), clientv3.WithPrefix(), clientv3.WithRev(revision)) {
				if n := len(got.Events); got.Err() != nil || n > 0 && got.Events[n-1].Kv.ModRevision == last {
					return got.Err()
				}
			}
			return fmt.Errorf("the watch ended: %v", ctx.Err())
		})
	})
}

func snapshot(r *run) {
	r.step("snapshot", func(ctx context.Context) (string, error) {
		saved, err := r.client.SnapshotWithVersion(ctx)
		if err != nil {
			return "", err
		}
		defer saved.Snapshot.Close()
		bytes, err := io.Copy(io.Discard, saved.Snapshot)
		return fmt.Sprintf("%d MiB", bytes>>20), err
	})
}

func compact(r *run, name string) {
	r.step(name, func(ctx context.Context) (string, error) {
		revision, err := touchNarrow(ctx, r)
		if err == nil {
			_, err = r.client.Compact(ctx, revision, clientv3.WithCompactPhysical())
		}
		return "", err
	})
}
