package dengine_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

func ExampleClient_All() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	client.Put(ctx, "services/mail/1", []byte("10.0.0.1:25"))
	client.Put(ctx, "services/mail/2", []byte("10.0.0.2:25"))
	for kv, err := range client.All(ctx, dengine.Prefix("services/mail/")) {
		if err != nil {
			fmt.Println(err)
			return
		}
		fmt.Printf("%s = %s\n", kv.Key, kv.Value)
	}
	// Output:
	// services/mail/1 = 10.0.0.1:25
	// services/mail/2 = 10.0.0.2:25
}

func ExampleClient_CompareAndSwap() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	client.Delete(ctx, "counter")
	first, _ := client.CompareAndSwap(ctx, "counter", dengine.Missing(), []byte("1"))
	again, _ := client.CompareAndSwap(ctx, "counter", dengine.Missing(), []byte("1"))
	fmt.Println(first.Succeeded, again.Succeeded, string(again.Current.Value))
	// Output: true false 1
}

func ExampleClient_Txn() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	client.Put(ctx, "alice", []byte("10"))
	client.Delete(ctx, "bob")
	answer, err := client.Txn(ctx).
		If(dengine.ValueOf("alice").Equal([]byte("10")), dengine.NotExists("bob")).
		Then(dengine.OpPut("alice", []byte("7")), dengine.OpPut("bob", []byte("3"))).
		Else(dengine.OpGet("alice")).
		Commit()
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(answer.Succeeded, len(answer.Results))
	// Output: true 2
}

func ExampleClient_Watch() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	watch, err := client.Watch(ctx, dengine.Prefix("config/"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer watch.Close()
	client.Put(ctx, "config/color", []byte("blue"))
	client.Delete(ctx, "config/color")

	changes := 0
	for update, err := range watch.Updates(ctx) {
		if err != nil {
			fmt.Println(err)
			return
		}
		for _, event := range update.Events {
			switch event.Type {
			case dengine.EventPut:
				fmt.Printf("%s is %s\n", event.KV.Key, event.KV.Value)
			case dengine.EventDelete:
				fmt.Printf("%s is gone\n", event.KV.Key)
			}
			changes++
		}
		if changes == 2 {
			break
		}
	}
	// Output:
	// config/color is blue
	// config/color is gone
}

func ExampleClient_Lock() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	lock, err := client.Lock(ctx, "nightly-report")
	if err != nil {
		fmt.Println(err)
		return
	}
	// The work ends when the lock is lost. Send lock.Token() along with writes to other systems.
	work := lock.Context(ctx)
	written, err := client.Txn(work).If(lock.StillHeld()).Then(dengine.OpPut("report", []byte("complete"))).Commit()
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(written.Succeeded)
	fmt.Println(lock.Release(ctx))
	// Output:
	// true
	// <nil>
}

// A job that is started on several machines, and done by one of them.
func ExampleClient_LockNow() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	for _, machine := range []string{"a", "b"} {
		lock, err := client.LockNow(ctx, "nightly-backup")
		if errors.Is(err, dengine.ErrLocked) {
			fmt.Println(machine, "leaves the backup to the other")
			continue
		} else if err != nil {
			fmt.Println(err)
			return
		}
		defer lock.Release(ctx)
		fmt.Println(machine, "makes the backup")
	}
	// Output:
	// a makes the backup
	// b leaves the backup to the other
}

func ExampleElection() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	election := client.Election("scheduler")
	leadership, err := election.Campaign(ctx, []byte("10.0.0.1"))
	if err != nil {
		fmt.Println(err)
		return
	}
	leader, _ := election.Leader(ctx)
	fmt.Printf("%s leads\n", leader.Value)
	fmt.Println(leadership.Resign(ctx))
	// Output:
	// 10.0.0.1 leads
	// <nil>
}

func ExampleElection_Lead() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()

	err := client.Election("migrator").Lead(context.Background(), nil, func(ctx context.Context, term *dengine.Leadership) error {
		_, err := client.Txn(ctx).If(term.StillLeads()).Then(dengine.OpPut("schema", []byte("2"))).Commit()
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleClient_KeepLease() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	lease, err := client.KeepLease(ctx, 10*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	// The key exists as long as this process lives, and for ten seconds more at most.
	client.Put(ctx, "workers/7", []byte("10.0.0.7"), dengine.WithLease(lease.ID()))
	lease.Revoke(ctx)
	answer, _ := client.Get(ctx, "workers/7")
	fmt.Println(answer.KV == nil)
	// Output: true
}

func ExampleClient_Cache() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	cache, err := client.Cache(ctx, dengine.Prefix("flags/"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cache.Close()
	written, err := client.Put(ctx, "flags/dark-mode", []byte("on"))
	if err != nil {
		fmt.Println(err)
		return
	}
	// Changes arrive by themselves. To see your own write for certain, wait for it.
	if err := cache.WaitFor(ctx, written.Header.Revision); err != nil {
		fmt.Println(err)
		return
	}
	flag, err := cache.Get("flags/dark-mode")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("%s, %v\n", flag.Value, cache.State())
	// Output: on, fresh
}

func ExampleClient_WatchFromSnapshot() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	client.Put(ctx, "routes/a", []byte("10.0.0.1"))
	kvs, watch, err := client.WatchFromSnapshot(ctx, dengine.Prefix("routes/"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer watch.Close()
	routes := make(map[string]string)
	for _, kv := range kvs {
		routes[kv.Key] = string(kv.Value)
	}
	client.Put(ctx, "routes/b", []byte("10.0.0.2"))
	client.Delete(ctx, "routes/a")
	for routes["routes/a"] != "" {
		update, err := watch.Next(ctx)
		if err != nil {
			fmt.Println(err)
			return
		}
		for _, event := range update.Events {
			if event.Type == dengine.EventDelete {
				delete(routes, event.KV.Key)
			} else {
				routes[event.KV.Key] = string(event.KV.Value)
			}
		}
	}
	fmt.Println(routes)
	// Output: map[routes/b:10.0.0.2]
}

func ExampleClient_Namespace() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	tenant := client.Namespace("tenants/7/")
	tenant.Put(ctx, "color", []byte("blue"))
	answer, err := client.Get(ctx, "tenants/7/color")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Printf("%s\n", answer.KV.Value)
	// Output: blue
}

func ExampleClient_Members() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	members, err := client.Members(ctx)
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, member := range members.Members {
		// A node can be unready for a moment, such as during an election.
		poll := time.Tick(100 * time.Millisecond)
		for range 600 {
			status, err := client.Status(ctx, member.ClientAddress)
			if err == nil && status.Ready {
				fmt.Println("node", member.ID, "is ready")
				break
			}
			<-poll
		}
	}
	// Output: node 1 is ready
}

func ExampleClient_Grant() {
	client, _ := dengine.New(dengine.Config{})
	defer client.Close()
	ctx := context.Background()

	lease, err := client.Grant(ctx, time.Minute)
	if err != nil {
		fmt.Println(err)
		return
	}
	client.Put(ctx, "sessions/1", nil, dengine.WithLease(lease.ID))
	client.Put(ctx, "sessions/1/cart", []byte("3 apples"), dengine.WithLease(lease.ID))
	ended, err := client.Revoke(ctx, lease.ID)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(ended.Deleted, "keys went with the lease")
	// Output: 2 keys went with the lease
}
