package main

import (
	"context"
	"crypto/rand"
	"strconv"
	"time"

	"d-engine/bench/compare/internal/matrix"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

type etcdClient struct{ *clientv3.Client }

func etcd(address string) client {
	return etcdClient{must(clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()}))}.step
}

func (c etcdClient) step(r request, caller int) func() {
	key, value := matrix.Key(r.Key, caller), string(r.value())
	switch r.Feature {
	case "get":
		return func() { must(c.Get(ctx, key)) }
	case "put":
		return func() { must(c.Put(ctx, key, value)) }
	case "txn":
		keys := r.keys()
		return func() {
			puts := operations(keys, func(key string) clientv3.Op { return clientv3.OpPut(key, value) })
			must(c.Txn(ctx).If(absent(r.Key)).Then(puts...).Commit())
		}
	case "counter":
		return func() { c.increment(r.Key) }
	case "lease":
		return func() { must(c.Revoke(ctx, must(c.Grant(ctx, int64(shortTTL.Seconds()))).ID)) }
	case "renew":
		lease := must(c.Grant(ctx, int64(longTTL.Seconds()))).ID
		return func() { must(c.KeepAliveOnce(ctx, lease)) }
	case "keep":
		return func() { check(c.session(shortTTL).Close()) }
	case "getmany":
		keys := r.keys()
		return func() {
			gets := operations(keys, func(key string) clientv3.Op { return clientv3.OpGet(key) })
			must(c.Txn(ctx).Then(gets...).Commit())
		}
	case "count":
		return func() { r.expect(int(must(c.Get(ctx, r.Key, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)) }
	case "list":
		return func() { r.expect(len(c.list(r.Key))) }
	case "history":
		return func() { r.expect(c.readVersions(r.Key)) }
	case "catchup":
		return func() { c.watch(r)() }
	case "watch":
		return c.watch(r)
	case "cacheload":
		return func() { use(newMapCache(c.list(r.Key))) }
	case "cacheget", "cachescan", "copyget", "copyscan":
		return newMapCache(c.list(r.Key)).reads(r)
	case "register":
		return func() {
			session := c.session(shortTTL)
			must(c.Put(ctx, r.Key, value, clientv3.WithLease(session.Lease())))
			check(session.Close())
		}
	case "once":
		return func() {
			session, run := c.session(shortTTL), r.Key+"/"+rand.Text()
			must(c.Txn(ctx).If(absent(run)).Then(clientv3.OpPut(run, "running", clientv3.WithLease(session.Lease()))).Commit())
			must(c.Put(ctx, run, "done"))
			check(session.Close())
		}
	case "lock":
		mutex := concurrency.NewMutex(c.waiterSession(), r.Key)
		return func() { check(mutex.Lock(ctx)); check(mutex.Unlock(ctx)) }
	case "elect":
		election := concurrency.NewElection(c.waiterSession(), r.Key)
		return func() { check(election.Campaign(ctx, value)); check(election.Resign(ctx)) }
	}
	return nil
}

func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.Version(key), "=", 0) }

func operations(keys []string, operation func(key string) clientv3.Op) []clientv3.Op {
	all := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		all[i] = operation(key)
	}
	return all
}

func (c etcdClient) session(ttl time.Duration) *concurrency.Session {
	return must(concurrency.NewSession(c.Client, concurrency.WithTTL(int(ttl.Seconds()))))
}

// Returns a session that outlasts a measurement without renewals.
func (c etcdClient) waiterSession() *concurrency.Session {
	session := c.session(longTTL)
	session.Orphan()
	return session
}

func (c etcdClient) list(prefix string) []*mvccpb.KeyValue {
	return must(c.Get(ctx, prefix, clientv3.WithPrefix())).Kvs
}

func (c etcdClient) increment(key string) {
	must(concurrency.NewSTM(c.Client, func(txn concurrency.STM) error {
		// A missing key counts as 0.
		count, _ := strconv.Atoi(txn.Get(key))
		txn.Put(key, strconv.Itoa(count+1))
		return nil
	}))
}

// Reads the versions of a key, newest first, and returns their number.
func (c etcdClient) readVersions(key string) (count int) {
	for revision := int64(0); ; {
		kv := must(c.Get(ctx, key, clientv3.WithRev(revision))).Kvs[0]
		if count, revision = count+1, kv.ModRevision-1; kv.Version == 1 {
			return count
		}
	}
}

// Opens a watch, and returns the function that receives its events.
func (c etcdClient) watch(r request) func() {
	ctx, cancel := context.WithCancel(ctx)
	responses := c.Watch(ctx, r.Key, clientv3.WithPrefix(), clientv3.WithRev(r.Revision))
	return func() {
		defer cancel()
		events := 0
		for response := range responses {
			check(response.Err())
			if events += len(response.Events); events >= r.Count {
				break
			}
		}
		r.expect(events)
	}
}
