package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine/bench/compare/internal/client"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The only argument of a process that hosts service instances.
const hostArgument = "host"

const (
	registrationTTL = 10 * time.Second
	// The key that every instance watches.
	settingKey = keyPrefix + "setting"
	// The prefix of the instances' own keys.
	servicePrefix = keyPrefix + "services/"
	// How long a host may take to register all its instances.
	registrationTimeout = 3 * time.Minute
)

// A service instance, with a client of its own. It keeps a key alive, and watches the setting.
type instance struct {
	// Also keeps the client from being garbage-collected.
	client io.Closer
	// Only with Register, which never reports a lost lease.
	registration *dengine.Registration
	lost         atomic.Bool
	// The revision of the latest setting that it has seen.
	seen atomic.Int64
}

// Counts the instances that have registered, that have lost their lease, and that have seen a revision.
type census struct{ Registered, Lost, Informed int }

// The main function of a host. It reads an [assignment] and registers its instances, until one fails. It responds with a
// census to the assignment, and to each revision that it reads afterwards.
func hostInstances(input io.Reader, output io.Writer) error {
	decoder, encoder := json.NewDecoder(input), json.NewEncoder(output)
	var target assignment
	if err := decoder.Decode(&target); err != nil {
		return fmt.Errorf("cannot read the assignment: %w", err)
	}
	register := (*instance).registerWithEtcd
	if target.API == client.DEngineAPI {
		register = (*instance).registerWithDEngine
	}
	ctx, cancel := context.WithTimeout(context.Background(), registrationTimeout)
	defer cancel()
	var instances []*instance
	for number := range target.Clients {
		i := &instance{}
		if err := register(i, ctx, target, fmt.Sprintf("%s%d/%d", servicePrefix, os.Getpid(), number)); err != nil {
			fmt.Fprintf(os.Stderr, "a host has registered only %d of %d instances: %v\n", number, target.Clients, err)
			break
		}
		instances = append(instances, i)
	}
	for revision := int64(0); ; {
		found := census{Registered: len(instances)}
		for _, i := range instances {
			if i.lost.Load() {
				found.Lost++
			}
			if i.seen.Load() >= revision {
				found.Informed++
			}
		}
		if err := encoder.Encode(found); err != nil {
			return err
		}
		if err := decoder.Decode(&revision); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("cannot read a revision: %w", err)
		}
	}
}

func (i *instance) registerWithDEngine(ctx context.Context, target assignment, key string) error {
	c, err := client.NewDEngine(target.Target)
	if err != nil {
		return err
	}
	client := c.Library
	i.client = client
	if target.Register {
		i.registration, err = client.Register(ctx, key, []byte("address"), dengine.WithRegistrationTTL(registrationTTL))
	} else {
		err = i.putWithKeptLease(ctx, client, key)
	}
	if err != nil {
		return err
	}
	watch, err := client.Watch(context.Background(), dengine.Prefix(settingKey))
	if err != nil {
		return err
	}
	go func() {
		for update, err := range watch.Updates(context.Background()) {
			if err == nil {
				i.seen.Store(int64(update.Revision))
			}
		}
	}()
	return nil
}

func (i *instance) putWithKeptLease(ctx context.Context, client *dengine.Client, key string) error {
	lease, err := client.KeepLease(ctx, registrationTTL)
	if err != nil {
		return err
	}
	go func() {
		<-lease.Lost()
		i.lost.Store(true)
	}()
	_, err = client.Put(ctx, key, []byte("address"), dengine.WithLease(lease.ID()))
	return err
}

func (i *instance) registerWithEtcd(ctx context.Context, target assignment, key string) error {
	c, err := client.NewEtcd(target.Target)
	if err != nil {
		return err
	}
	client := c.Library
	i.client = client
	lease, err := client.Grant(ctx, int64(registrationTTL.Seconds()))
	if err != nil {
		return err
	}
	renewals, err := client.KeepAlive(context.Background(), lease.ID)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, key, "address", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	go func() {
		for range renewals {
		}
		i.lost.Store(true)
	}()
	go func() {
		for update := range client.Watch(context.Background(), settingKey, clientv3.WithPrefix()) {
			for _, event := range update.Events {
				i.seen.Store(event.Kv.ModRevision)
			}
		}
	}()
	return nil
}
