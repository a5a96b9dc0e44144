package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/cluster"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/matrix"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The most operations in a transaction of etcd or d-engine.
	operationsMax      = 128
	keysPerTransaction = 100
	// The keys that a feed of events overwrites in turn.
	fedKeys = 1000
)

// A running cluster, and the keys that rows have asked for.
type store struct {
	*trial
	// The leader's, which every client gets.
	address string
	writer  client.Client
	// It is nil for ZooKeeper.
	kv *clientv3.Client
	// The revision of the first write below each prefix that has been written.
	written map[string]int64
	// Whether the servers have had their warm-up.
	isWarm bool
}

func startStore(t *trial, options cluster.Options) *store {
	t.start(options)
	leader := t.leader()
	s := &store{trial: t, address: t.target.Endpoints[leader], written: map[string]int64{}}
	if options.TLS {
		enableAuthentication(t)
		return s
	}
	if s.writer = t.connect(t.only(leader)); t.system.name != zooKeeper {
		s.kv = t.admin(s.address)
	}
	return s
}

// Returns the revision of the next write.
func (s *store) nextRevision() int64 {
	if s.kv == nil {
		return 0
	}
	response, err := s.kv.Get(context.Background(), warmUpKey)
	s.check("read the revision", err)
	return response.Header.Revision + 1
}

// Calls write unless it has been called for that name, and returns the revision of its first write.
func (s *store) once(name string, write func(context.Context) error) int64 {
	if _, done := s.written[name]; !done {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
		defer cancel()
		s.written[name] = s.nextRevision()
		s.check("write "+name, write(ctx))
	}
	return s.written[name]
}

// Makes sure that the prefix has that many keys, with values of that size.
func (s *store) ensureKeys(prefix string, keys, bytes int) {
	if s.kv == nil || bytes > valueBytes {
		s.ensureRevisions(prefix, keys, bytes)
		return
	}
	s.once(prefix, func(ctx context.Context) error { return s.writeInTransactions(ctx, prefix, keys, keys) })
}

// Like ensureKeys, with a revision for each key. It returns the first of them.
func (s *store) ensureRevisions(prefix string, keys, bytes int) int64 {
	const writers = 500
	return s.once(prefix, func(ctx context.Context) error {
		if s.system.name == zooKeeper {
			s.check("create the parent node", s.writer.Put(ctx, strings.TrimSuffix(prefix, "/"), nil))
		}
		value := load.RandomBytes(bytes)
		return load.Batch(ctx, writers, keys, func(ctx context.Context, i int) error { return s.writer.Put(ctx, matrix.Key(prefix, i), value) })
	})
}

// Makes sure that the key has that many versions.
func (s *store) ensureVersions(key string, versions int) {
	s.once(key, func(ctx context.Context) error {
		return load.Batch(ctx, 1, versions, func(ctx context.Context, _ int) error { return s.writer.Put(ctx, key, value) })
	})
}

// Makes that many puts, to the first keys of the prefix in turn.
func (s *store) writeInTransactions(ctx context.Context, prefix string, puts, keys int) error {
	const writers = 8
	transactions := (puts + keysPerTransaction - 1) / keysPerTransaction
	return load.Batch(ctx, writers, transactions, func(ctx context.Context, number int) error {
		var operations []clientv3.Op
		for i := number * keysPerTransaction; i < min(puts, (number+1)*keysPerTransaction); i++ {
			operations = append(operations, clientv3.OpPut(matrix.Key(prefix, i%keys), string(value)))
		}
		_, err := s.kv.Txn(ctx).Then(operations...).Commit()
		return err
	})
}

// Overwrites the keys of the prefix in turn, one every millisecond if the cluster keeps up, until ctx ends.
func (s *store) keepChanging(ctx context.Context, prefix string, keys int) error {
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for i := 0; ; i++ {
		if err := s.writer.Put(context.WithoutCancel(ctx), matrix.Key(prefix, i%keys), value); err != nil {
			return fmt.Errorf("cannot change the cached keys: %w", err)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}
