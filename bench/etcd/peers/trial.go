package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"d-engine/bench/etcd/internal/cluster"
	"d-engine/bench/etcd/internal/load"
	"d-engine/bench/etcd/internal/process"
)

const (
	connections = 64
	usualKeys   = 10_000
	valueBytes  = 256
	// A member without a leader may hold a request for long, or drop it.
	attemptTimeout = 2 * time.Second
)

var value = load.RandomBytes(valueBytes)

func key(number int) string { return fmt.Sprintf("%08d", number) }

// One cluster of one system, with its clients.
type trial struct {
	*settings
	system  system
	report  *report
	cluster *cluster.Cluster
	// Client i connects to member i modulo the cluster's size.
	clients []client
}

// Starts a new cluster and connects the clients. The caller must call stop.
func (t *trial) start(retention time.Duration) {
	t.cluster = cluster.New(cluster.Options{System: t.system.server, Binary: t.system.binary, Directory: t.directory, Retention: retention})
	t.cluster.Start()
	if prepare := t.system.api.prepare; prepare != nil {
		t.await("to be set up", func(ctx context.Context) error { return prepare(ctx, t.cluster.Members[0].Client) })
	}
	t.awaitMembers()
	for i := range connections {
		t.clients = append(t.clients, t.connect(i%cluster.Size, anyMember))
	}
}

func (t *trial) stop() {
	t.disconnect()
	t.cluster.Stop()
}

func (t *trial) connect(member int, reach reach) client {
	c, err := t.system.api.connect(t.cluster.Members[member].Client, reach)
	t.check("connect", err)
	return c
}

func (t *trial) disconnect() {
	var closing sync.WaitGroup
	for _, c := range t.clients {
		closing.Go(c.close)
	}
	closing.Wait()
	t.clients = nil
}

func (t *trial) check(action string, err error) {
	if err != nil {
		process.Check(fmt.Errorf("%s: cannot %s: %w", t.system.name, action, err))
	}
}

func (t *trial) await(what string, attempt func(context.Context) error) {
	process.Await(t.system.name+" "+what, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		return attempt(ctx)
	})
}

func (t *trial) awaitMembers() {
	for member, endpoint := range t.cluster.Endpoints() {
		t.await("to accept a put at "+endpoint, func(ctx context.Context) error { return t.probe(ctx, member) })
	}
}

// Writes a key through a new client of one member.
func (t *trial) probe(ctx context.Context, member int) error {
	endpoint := t.cluster.Members[member].Client
	if err := cluster.Listens(endpoint); err != nil {
		return err
	}
	c, err := t.system.api.connect(endpoint, thatMember)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	// Only closing the client interrupts a request to ZooKeeper.
	context.AfterFunc(ctx, c.close)
	return c.put(ctx, "probe", value)
}

func (t *trial) leader() (leader int) {
	t.await("to elect a leader", func(ctx context.Context) error {
		for member, endpoint := range t.cluster.Endpoints() {
			if leads, err := t.system.api.leads(ctx, endpoint); leads || err != nil {
				leader = member
				return err
			}
		}
		return errors.New("no member is the leader")
	})
	return leader
}

// Writes each key once.
func (t *trial) fill(keys int) {
	var writing sync.WaitGroup
	for first, c := range t.clients {
		writing.Go(func() {
			for number := first; number < keys; number += connections {
				t.await("to accept a put", func(ctx context.Context) error { return c.put(ctx, key(number), value) })
			}
		})
	}
	writing.Wait()
}

// Adds the servers' present memory to a sample, and the sample to the report.
func (t *trial) record(p point, s sample) {
	for _, member := range t.cluster.Members {
		usage := member.Process.Usage()
		s[anonymous] += inMebibytes(usage.Anonymous)
		s[resident] += inMebibytes(usage.Anonymous + usage.File)
	}
	for _, row := range rows {
		if row.point == p {
			fmt.Fprintf(os.Stderr, "%s: %s: %s\n", t.system.name, row.label, row.metric.format(s[row.metric]))
		}
	}
	t.report.add(p, t.system.name, s)
}

func inMebibytes(bytes int64) float64 { return float64(bytes) / (1 << 20) }

func inMicroseconds(duration time.Duration) float64 { return duration.Seconds() * 1e6 }
