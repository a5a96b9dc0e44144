//go:build ignore

// Trains the C library, which Go, Kotlin and Swift share: see ../src/main.rs.
package main

// #include <stdlib.h>
import "C"

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

const phase = 2 * time.Second

func main() {
	client := must(dengine.New(dengine.Config{CallTimeout: time.Minute}))
	cache := must(client.Cache(context.Background(), dengine.Prefix("tenants/0/")))
	for _, callers := range []int{1, 64} {
		var group sync.WaitGroup
		for number := range callers {
			group.Go(func() { call(client, cache, fmt.Sprintf("tenants/%d/", number)) })
		}
		group.Wait()
	}
	client.Close()
	// Go's own exit would skip the handler that writes the profile.
	C.exit(0)
}

func call(client *dengine.Client, cache *dengine.Cache, prefix string) {
	ctx := context.Background()
	watch := must(client.Watch(ctx, dengine.Prefix(prefix)))
	defer watch.Close()
	go func() {
		for range watch.Updates(ctx) {
		}
	}()
	for round, end := 0, time.Now().Add(phase); time.Now().Before(end); round++ {
		key := fmt.Sprint(prefix, round%50)
		must(client.Put(ctx, key, make([]byte, 16<<(round%7))))
		for _, consistency := range []dengine.Consistency{dengine.Linearizable, dengine.Eventual} {
			must(client.Get(ctx, key, dengine.WithConsistency(consistency)))
		}
		must(cache.Get(fmt.Sprint("tenants/0/", round%50)))
		switch round % 11 {
		case 0:
			must(client.Range(ctx, dengine.Prefix(prefix)))
		case 1:
			must(client.Txn(ctx).If(dengine.ValueOf(key).Equal(nil)).Else(dengine.OpPut(key, nil)).Commit())
		case 2:
			must(client.Increment(ctx, prefix+"counter", 1))
		case 3:
			must(0, must(client.Lock(ctx, "locks/"+prefix)).Release(ctx))
		case 4:
			must(client.Put(ctx, key, make([]byte, 128<<10), dengine.WithTTL(time.Second)))
			must(client.Get(ctx, key))
			must(client.Delete(ctx, key))
		}
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
