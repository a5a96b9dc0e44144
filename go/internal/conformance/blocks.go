package main

import (
	"context"
	"errors"
	"fmt"

	dengine "d-engine.example/d-engine.git/go"
)

// Work that runs in Do until the runner ends it, even if its context is cancelled.
type block struct {
	ctx         context.Context
	end, result chan error
}

type doer interface {
	Do(context.Context, func(context.Context) error) error
}

// Makes a call that may begin or end a block.
func (d *driver) useBlocks(ctx context.Context, client *dengine.Client, operation string, with *arguments) (answer, error) {
	if running, ok := d.blocks.Load(with.Handle); ok && operation == "stopped" {
		<-running.(*block).ctx.Done()
		return answer{}, nil
	}
	if operation == "release" || operation == "finish" {
		if running, ok := d.blocks.LoadAndDelete(with.Handle); ok {
			var failure error
			if with.Failed {
				failure = errors.New(with.Error)
			}
			running.(*block).end <- failure
			if err := <-running.(*block).result; err != failure {
				return nil, err
			}
			return answer{}, nil
		}
	}
	found, err := d.use(ctx, client, operation, with)
	handle, isOpened := found["handle"].(uint64)
	if !isOpened || !with.Block {
		return found, err
	}
	entered, end, result := make(chan context.Context), make(chan error), make(chan error)
	go func() {
		result <- d.find(handle).(doer).Do(context.Background(), func(ctx context.Context) error {
			entered <- ctx
			return <-end
		})
	}()
	select {
	case inside := <-entered:
		d.blocks.Store(handle, &block{inside, end, result})
		return found, nil
	case err := <-result:
		return nil, err
	}
}

func lead(ctx context.Context, client *dengine.Client, with *arguments) (answer, error) {
	terms := 0
	work := func(ctx context.Context, leadership *dengine.Leadership) error {
		terms++
		if _, err := client.Put(ctx, string(with.Key), fmt.Append(nil, terms), dengine.WithLease(leadership.Lease())); err != nil {
			return err
		}
		switch with.Work[min(terms, len(with.Work))-1] {
		case "wait":
			<-ctx.Done()
		case "fail":
			return errors.New("planned failure")
		}
		return nil
	}
	err := client.Election(string(with.Name)).Lead(ctx, []byte(with.Value), work, with.claimOptions()...)
	if err != nil && err != context.Canceled && !errors.Is(err, dengine.ErrClosed) {
		return nil, err
	}
	return answer{"terms": terms, "finished": err == nil}, nil
}

func updateKey(ctx context.Context, client *dengine.Client, with *arguments) (answer, error) {
	var options []dengine.UpdateOption
	if with.TTLMS != 0 {
		options = append(options, dengine.WithInitialTTL(with.ttl()))
	}
	key, calls, planned := string(with.Key), 0, errors.New("planned failure")
	found, err := client.Update(ctx, key, func(current *dengine.KeyValue) (dengine.Change, error) {
		if calls++; calls <= with.Interfere {
			if _, err := client.Put(ctx, key, []byte("x")); err != nil {
				return dengine.Keep(), err
			}
		}
		switch with.Work[0] {
		case "delete":
			return dengine.Remove(), nil
		case "keep":
			return dengine.Keep(), nil
		case "fail":
			return dengine.Remove(), planned
		}
		var value []byte
		if current != nil {
			value = current.Value
		}
		return dengine.Set(append(value, with.Value...)), nil
	}, options...)
	if err == planned {
		found = new(dengine.UpdateResponse)
	} else if err != nil {
		return nil, err
	}
	return answer{"revision": found.Header.Revision, "changed": found.Changed, "kv": keyValue(found.KV), "calls": calls}, nil
}
