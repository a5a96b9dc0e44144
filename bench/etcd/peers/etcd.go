package main

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var etcdAPI = api{
	connect: func(endpoint string, _ reach) (client, error) { return connectEtcd(endpoint) },
	leads:   etcdLeads,
}

type etcdClient struct{ *clientv3.Client }

func connectEtcd(endpoint string) (etcdClient, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	return etcdClient{c}, err
}

func etcdLeads(ctx context.Context, endpoint string) (bool, error) {
	c, err := connectEtcd(endpoint)
	if err != nil {
		return false, err
	}
	defer c.close()
	status, err := c.Status(ctx, endpoint)
	return err == nil && status.Leader == status.Header.MemberId, err
}

func (c etcdClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.Put(ctx, key, string(value))
	return err
}

func (c etcdClient) get(ctx context.Context, key string, level consistency) error {
	var options []clientv3.OpOption
	if level == weakest {
		options = append(options, clientv3.WithSerializable())
	}
	response, err := c.Get(ctx, key, options...)
	if err == nil && len(response.Kvs) == 0 {
		return errMissing
	}
	return err
}

func (c etcdClient) watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	responses := c.Watch(ctx, key, clientv3.WithCreatedNotify())
	created := <-responses
	return func() ([]byte, error) {
		response := <-responses
		if len(response.Events) == 0 {
			return nil, cmp.Or(response.Err(), errWatchEnded)
		}
		return response.Events[len(response.Events)-1].Kv.Value, nil
	}, created.Err()
}

func (c etcdClient) close() { c.Close() }
