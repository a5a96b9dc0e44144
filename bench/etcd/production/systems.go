package main

import (
	"context"
	"fmt"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine/bench/etcd/internal/cluster"
	"d-engine/bench/etcd/internal/load"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// The only argument of a load generator process.
const generatorArgument = "generator"

// The values of [load.Target.API].
const (
	etcdAPI    = "etcd"
	dEngineAPI = "d-engine"
)

// A server and the client that calls it: one column of a table.
type system struct {
	name, heading string
	server        cluster.System
	binary        func(*settings) string
	api           string
}

// The system that ratios refer to.
const baseline = "etcd"

var systems = []system{
	{baseline, "etcd", cluster.Etcd, func(s *settings) string { return s.etcd }, etcdAPI},
	{"d-engine/etcd-api", "d-engine, etcd's client", cluster.DEngine, func(s *settings) string { return s.dEngine }, etcdAPI},
	{"d-engine", "d-engine, its own client", cluster.DEngine, func(s *settings) string { return s.dEngine }, dEngineAPI},
}

// Another d-engine binary, such as the last release. Only the stalls part measures it.
var before = system{"before", "before", cluster.DEngine, func(s *settings) string { return s.before }, etcdAPI}

// Creates one client of a load generator.
func connect(target load.Target) (load.Client, error) {
	switch target.API {
	case etcdAPI:
		return connectEtcd(target)
	case dEngineAPI:
		return connectDEngine(target)
	}
	return nil, fmt.Errorf("unknown API %q", target.API)
}

func newDEngineClient(target load.Target) (*dengine.Client, error) {
	return dengine.New(dengine.Config{
		Endpoints: target.Endpoints, TLS: dengine.TLS{CAFile: target.CAFile}, User: target.User, Password: target.Password,
	})
}

func connectDEngine(target load.Target) (load.Client, error) {
	client, err := newDEngineClient(target)
	return load.Client{
		load.Lock: dEngineLockCycle(client),
		load.Put: func(ctx context.Context, key string, value []byte) error {
			_, err := client.Put(ctx, key, value)
			return err
		},
		load.Get: func(ctx context.Context, key string, _ []byte) error {
			_, err := client.Get(ctx, key, dengine.WithConsistency(dengine.Linearizable))
			return err
		},
	}, err
}

func connectEtcd(target load.Target) (load.Client, error) {
	client, err := newEtcdClient(target)
	return load.Client{
		load.Lock: etcdLockCycle(client),
		load.Put: func(ctx context.Context, key string, value []byte) error {
			_, err := client.Put(ctx, key, string(value))
			return err
		},
		load.Get: func(ctx context.Context, key string, _ []byte) error {
			_, err := client.Get(ctx, key)
			return err
		},
		load.List: func(ctx context.Context, prefix string, _ []byte) error {
			_, err := client.Get(ctx, prefix, clientv3.WithPrefix())
			return err
		},
		load.Compare: func(ctx context.Context, prefix string, value []byte) error {
			allExist := clientv3.Compare(clientv3.Version(prefix), ">", 0).WithPrefix()
			_, err := client.Txn(ctx).If(allExist).Then(clientv3.OpPut(keyPrefix+"compared", string(value))).Commit()
			return err
		},
	}, err
}

func newEtcdClient(target load.Target) (*clientv3.Client, error) {
	config := clientv3.Config{
		Endpoints: target.Endpoints, Username: target.User, Password: target.Password, Logger: zap.NewNop(),
	}
	if target.CAFile != "" {
		var err error
		if config.TLS, err = (transport.TLSInfo{TrustedCAFile: target.CAFile}).ClientConfig(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(config)
}
