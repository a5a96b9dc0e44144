package client

import (
	"context"

	dengine "d-engine.example/d-engine.git/go"
)

// DEngine is d-engine's own client.
type DEngine struct{ Library *dengine.Client }

// NewDEngine creates a client, whatever the target's API.
func NewDEngine(t Target) (DEngine, error) {
	c, err := dengine.New(dengine.Config{
		Endpoints: t.Endpoints, OnlyEndpoints: t.OnlyEndpoints, TLS: dengine.TLS{CAFile: t.CAFile}, User: t.User, Password: t.Password,
	})
	return DEngine{c}, err
}

func (c DEngine) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.Library.Put(ctx, key, value)
	return err
}

var dEngineLevels = [...]dengine.Consistency{Strongest: dengine.Linearizable, LeaderOnly: dengine.FromLease, Weakest: dengine.Eventual}

func (c DEngine) Get(ctx context.Context, key string, level Consistency) error {
	response, err := c.Library.Get(ctx, key, dengine.WithConsistency(dEngineLevels[level]))
	if err == nil && response.KV == nil {
		return ErrMissing
	}
	return err
}

func (c DEngine) Watch(ctx context.Context, key string) (func() ([]byte, error), error) {
	watch, err := c.Library.Watch(ctx, dengine.Key(key))
	return func() ([]byte, error) {
		update, err := watch.Next(ctx)
		if err != nil {
			return nil, err
		}
		return update.Events[len(update.Events)-1].KV.Value, nil
	}, err
}

func (c DEngine) CycleLock(ctx context.Context, name string) error {
	lock, err := c.Library.Lock(ctx, name)
	if err != nil {
		return err
	}
	return lock.Release(ctx)
}

func (c DEngine) DeletePrefix(ctx context.Context, prefix string) error {
	_, err := c.Library.DeleteRange(ctx, dengine.Prefix(prefix))
	return err
}

func (c DEngine) Close() error { return c.Library.Close() }
