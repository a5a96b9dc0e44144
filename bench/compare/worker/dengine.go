package main

import (
	"iter"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine/bench/compare/internal/matrix"
)

func dEngine(address string) client {
	c := must(dengine.New(dengine.Config{Endpoints: []string{address}, CallTimeout: 30 * time.Second}))
	caches, scheduled := map[string]*dengine.Cache{}, time.Now().Add(-24*time.Hour)
	return func(r request, caller int) func() {
		prefix, key, value := dengine.Prefix(r.Key), matrix.Key(r.Key, caller), r.value()
		cached := func() *dengine.Cache {
			if caches[r.Key] == nil {
				caches[r.Key] = must(c.Cache(ctx, prefix))
			}
			return caches[r.Key]
		}
		watch := func() *dengine.Watch {
			return must(c.Watch(ctx, prefix, dengine.FromRevision(dengine.Revision(r.Revision))))
		}
		switch r.Feature {
		case "get":
			return func() { must(c.Get(ctx, key)) }
		case "put":
			return func() { must(c.Put(ctx, key, value)) }
		case "txn":
			keys := r.keys()
			return func() {
				puts := make([]dengine.Op, len(keys))
				for i, key := range keys {
					puts[i] = dengine.OpPut(key, value)
				}
				must(c.Txn(ctx).If(dengine.NotExists(r.Key)).Then(puts...).Commit())
			}
		case "counter":
			return func() { must(c.Increment(ctx, r.Key, 1)) }
		case "lease":
			return func() { must(c.Revoke(ctx, must(c.Grant(ctx, shortTTL)).ID)) }
		case "renew":
			lease := must(c.Grant(ctx, longTTL)).ID
			return func() { must(c.Renew(ctx, lease)) }
		case "keep":
			return func() { check(must(c.KeepLease(ctx, shortTTL)).Revoke(ctx)) }
		case "getmany":
			keys := r.keys()
			return func() { must(c.GetMany(ctx, keys)) }
		case "count":
			return func() { r.expect(int(must(c.Count(ctx, prefix)))) }
		case "list":
			return func() { r.expect(length(c.All(ctx, prefix))) }
		case "history":
			return func() { r.expect(length(c.History(ctx, dengine.Key(r.Key)).All())) }
		case "catchup":
			return func() { receive(watch(), r.Count) }
		case "watch":
			open := watch()
			return func() { receive(open, r.Count) }
		case "cacheupdate":
			cache := must(c.Cache(ctx, prefix))
			return func() { check(cache.WaitFor(ctx, dengine.Revision(r.Revision))); check(cache.Close()) }
		case "cacheload":
			return func() { check(must(c.Cache(ctx, prefix)).Close()) }
		case "cacheget":
			cache, keys := cached(), r.keys()
			return func() {
				for _, key := range keys {
					use(must(cache.Get(key)))
				}
			}
		case "cachescan":
			cache := cached()
			return func() {
				for _, kv := range must(cache.Range(dengine.AllKeys())) {
					use(kv)
				}
			}
		case "register":
			return func() { check(must(c.Register(ctx, r.Key, value)).Close()) }
		case "once":
			return func() {
				scheduled = scheduled.Add(time.Millisecond)
				check(must(c.Once(ctx, r.Key, scheduled)).Finish(ctx, nil))
			}
		case "lock":
			return func() { check(must(c.Lock(ctx, r.Key)).Release(ctx)) }
		case "elect":
			return func() { check(must(c.Election(r.Key).Campaign(ctx, value)).Resign(ctx)) }
		case "semaphore":
			return func() { check(must(c.Semaphore(ctx, r.Key, r.Count)).Release(ctx)) }
		}
		return nil
	}
}

func length[T any](items iter.Seq2[T, error]) (count int) {
	for _, err := range items {
		check(err)
		count++
	}
	return count
}

func receive(watch *dengine.Watch, events int) {
	defer watch.Close()
	for events > 0 {
		events -= len(must(watch.Next(ctx)).Events)
	}
}
