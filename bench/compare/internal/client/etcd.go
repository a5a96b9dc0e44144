package client

import (
	"cmp"
	"context"
	"sync"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// Etcd is etcd's client.
type Etcd struct {
	Library *clientv3.Client
	// One session serves all locks.
	session func() (*concurrency.Session, error)
}

// NewEtcd creates a client, whatever the target's API.
func NewEtcd(t Target) (_ Etcd, err error) {
	config := clientv3.Config{Endpoints: t.Endpoints, Username: t.User, Password: t.Password, Logger: zap.NewNop()}
	if t.CAFile != "" {
		if config.TLS, err = (transport.TLSInfo{TrustedCAFile: t.CAFile}).ClientConfig(); err != nil {
			return Etcd{}, err
		}
	}
	c, err := clientv3.New(config)
	return Etcd{c, sync.OnceValues(func() (*concurrency.Session, error) { return concurrency.NewSession(c) })}, err
}

func etcdLeads(ctx context.Context, t Target) (bool, error) {
	c, err := NewEtcd(t)
	if err != nil {
		return false, err
	}
	defer c.Close()
	status, err := c.Library.Status(ctx, t.Endpoints[0])
	return err == nil && status.Leader == status.Header.MemberId, err
}

func (c Etcd) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.Library.Put(ctx, key, string(value))
	return err
}

func (c Etcd) Get(ctx context.Context, key string, level Consistency) error {
	var options []clientv3.OpOption
	if level == Weakest {
		options = append(options, clientv3.WithSerializable())
	}
	response, err := c.Library.Get(ctx, key, options...)
	if err == nil && len(response.Kvs) == 0 {
		return ErrMissing
	}
	return err
}

func (c Etcd) Watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	responses := c.Library.Watch(ctx, key, clientv3.WithCreatedNotify())
	created := <-responses
	return func() ([]byte, error) {
		response := <-responses
		if len(response.Events) == 0 {
			return nil, cmp.Or(response.Err(), errWatchEnded)
		}
		return response.Events[len(response.Events)-1].Kv.Value, nil
	}, created.Err()
}

func (c Etcd) CycleLock(ctx context.Context, name string) error {
	session, err := c.session()
	if err != nil {
		return err
	}
	mutex := concurrency.NewMutex(session, name)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

func (c Etcd) DeletePrefix(ctx context.Context, prefix string) error {
	_, err := c.Library.Delete(ctx, prefix, clientv3.WithPrefix())
	return err
}

func (c Etcd) Close() error { return c.Library.Close() }
