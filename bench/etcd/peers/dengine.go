package main

import (
	"context"

	dengine "d-engine.example/d-engine.git/go"
)

var dEngineAPI = api{connect: connectDEngine, leads: etcdLeads}

type dEngineClient struct{ *dengine.Client }

func connectDEngine(endpoint string, reach reach) (client, error) {
	c, err := dengine.New(dengine.Config{Endpoints: []string{endpoint}, OnlyEndpoints: reach == thatMember})
	return dEngineClient{c}, err
}

func (c dEngineClient) put(ctx context.Context, key string, value []byte) error {
	_, err := c.Put(ctx, key, value)
	return err
}

func (c dEngineClient) get(ctx context.Context, key string, level consistency) error {
	wanted := dengine.Linearizable
	if level == weakest {
		wanted = dengine.Eventual
	}
	response, err := c.Get(ctx, key, dengine.WithConsistency(wanted))
	if err == nil && response.KV == nil {
		return errMissing
	}
	return err
}

func (c dEngineClient) watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	watch, err := c.Watch(ctx, dengine.Key(key))
	return func() ([]byte, error) {
		update, err := watch.Next(ctx)
		if err != nil {
			return nil, err
		}
		return update.Events[len(update.Events)-1].KV.Value, nil
	}, err
}

func (c dEngineClient) close() { c.Close() }
