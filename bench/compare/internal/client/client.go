// Package client puts one interface on the Go client of each system.
package client

import (
	"context"
	"errors"
)

// Client has its own connections.
type Client interface {
	Put(ctx context.Context, key string, value []byte) error
	// Get returns [ErrMissing] or the library's own error for a missing key, so that no system is measured on empty responses.
	Get(ctx context.Context, key string, level Consistency) error
	// Watch watches an existing key until ctx ends or the client is closed. Each call of next returns the next value.
	Watch(ctx context.Context, key string) (next func() ([]byte, error), err error)
	Close() error
}

// Coordinator is a client of d-engine or etcd.
type Coordinator interface {
	Client
	// CycleLock acquires a lock and releases it.
	CycleLock(ctx context.Context, name string) error
	DeletePrefix(ctx context.Context, prefix string) error
}

// Consistency is the consistency of a read.
type Consistency int

const (
	// Strongest is linearizable in d-engine and etcd.
	Strongest Consistency = iota
	// LeaderOnly asks the leader and no quorum. Only the [DEngineAPI] and the [NATSAPI] offer it.
	LeaderOnly
	// Weakest lets any member respond from its own copy.
	Weakest
)

// API names a client library.
type API string

// The libraries. d-engine also serves etcd's API.
const (
	DEngineAPI   API = "d-engine"
	EtcdAPI      API = "etcd"
	ZooKeeperAPI API = "zookeeper"
	NATSAPI      API = "nats"
)

// Target says how to reach a cluster.
type Target struct {
	API API
	// Endpoints are the members' addresses, each host:port. The clients of ZooKeeper and NATS use only the first.
	Endpoints []string
	// OnlyEndpoints keeps d-engine's client from discovering other members, which the other clients never do.
	OnlyEndpoints bool
	// CAFile enables TLS, and User enables authentication.
	CAFile, User, Password string
}

// At returns the target with other endpoints.
func (t Target) At(endpoints ...string) Target {
	t.Endpoints = endpoints
	return t
}

// Connect creates a client.
func (t Target) Connect() (Client, error) {
	switch t.API {
	case DEngineAPI:
		return NewDEngine(t)
	case ZooKeeperAPI:
		return connectZooKeeper(t.Endpoints[0])
	case NATSAPI:
		return connectNATS(t.Endpoints[0])
	}
	return NewEtcd(t)
}

// Leads reports whether the first endpoint is the leader.
func (t Target) Leads(ctx context.Context) (bool, error) {
	switch t.API {
	case ZooKeeperAPI:
		return zooKeeperLeads(ctx, t.Endpoints[0])
	case NATSAPI:
		return natsLeads(ctx, t.Endpoints[0])
	}
	return etcdLeads(ctx, t)
}

// Prepare makes a new cluster accept keys.
func (t Target) Prepare(ctx context.Context) error {
	if t.API == NATSAPI {
		return createBucket(ctx, t.Endpoints[0])
	}
	return nil
}

var (
	// ErrMissing is the error of a read of a key that does not exist.
	ErrMissing    = errors.New("the key does not exist")
	errWatchEnded = errors.New("the watch has ended")
)
