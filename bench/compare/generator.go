package main

// A load generator is a process of its own, so that its CPU time is known and a victim shares nothing with its neighbour.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"time"

	"d-engine/bench/compare/internal/client"
	"d-engine/bench/compare/internal/load"
	"d-engine/bench/compare/internal/process"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The only argument of a load generator process.
	generatorArgument = "generator"
	// The key that each client writes once, to connect and authenticate before anything is measured.
	warmUpKey = keyPrefix + "warm-up"
)

// The operations of a job. Only etcd's client can list and compare, and their key is a prefix.
var requests = map[string]func(ctx context.Context, c client.Client, key string, value []byte) error{
	"put": func(ctx context.Context, c client.Client, key string, value []byte) error {
		return c.Put(ctx, key, value)
	},
	"get": func(ctx context.Context, c client.Client, key string, _ []byte) error {
		// The puts before may have ended a few keys earlier.
		if err := c.Get(ctx, key, client.Strongest); !errors.Is(err, client.ErrMissing) {
			return err
		}
		return nil
	},
	"lock": func(ctx context.Context, c client.Client, name string, _ []byte) error {
		return c.(client.Coordinator).CycleLock(ctx, name)
	},
	"list": func(ctx context.Context, c client.Client, prefix string, _ []byte) error {
		_, err := c.(client.Etcd).Library.Get(ctx, prefix, clientv3.WithPrefix())
		return err
	},
	"compare": func(ctx context.Context, c client.Client, prefix string, value []byte) error {
		allExist := clientv3.Compare(clientv3.Version(prefix), ">", 0).WithPrefix()
		_, err := c.(client.Etcd).Library.Txn(ctx).If(allExist).Then(clientv3.OpPut(keyPrefix+"compared", string(value))).Commit()
		return err
	},
}

// The clients that a helper process creates, each with its own connections.
type assignment struct {
	client.Target
	Clients int
	// Whether an instance with d-engine's client uses Register, instead of a lease and a put.
	Register bool
}

// One run of a loop.
type job struct {
	// A key of [requests].
	Operation string
	// Requests use the keys Prefix+"0", Prefix+"1" and so on, up to Keys. If Keys is 0, they use Prefix itself.
	Prefix string
	Keys   int
	// The size of the value, which is random.
	ValueBytes int
	// The rate of an open loop. If it is 0, the job is a closed loop with that many Callers. Callers and requests are
	// spread evenly over the clients.
	PerSecond, Callers int
	// How long each caller of a closed loop waits after a response. It counts as latency.
	Pause    time.Duration
	Duration time.Duration
}

// The benchmark's end of a load generator.
type generator struct {
	*process.Helper
	trial *trial
}

// Starts a load generator with that many clients of an API, and waits until they are connected.
func (t *trial) generator(api client.API, clients int) generator {
	g, target := generator{process.StartHelper(helper(generatorArgument)), t}, t.target
	target.API = api
	g.Call(assignment{Target: target, Clients: clients}, &load.Result{})
	return g
}

func helper(argument string) *exec.Cmd {
	self, err := os.Executable()
	process.Check(err)
	return exec.Command(self, argument)
}

func (g generator) run(j job) (result load.Result) {
	g.Call(j, &result)
	g.trial.logFailures(result)
	return result
}

// Runs the job for a tenth of its duration without measuring it.
func (g generator) warmUp(j job) {
	j.Duration /= 10
	g.run(j)
}

// The main function of a load generator. It reads an [assignment] as JSON, connects, and writes an empty result. It then
// runs each [job] that it reads and writes the job's result, until the input ends.
func generate(input io.Reader, output io.Writer) error {
	decoder, encoder := json.NewDecoder(input), json.NewEncoder(output)
	var target assignment
	if err := decoder.Decode(&target); err != nil {
		return fmt.Errorf("cannot read the assignment: %w", err)
	}
	// Each authentication costs a server a bcrypt hash, so connecting all clients at once would exceed the timeout.
	const atOnce = 8
	clients := make([]client.Client, target.Clients)
	err := load.Batch(context.Background(), atOnce, len(clients), func(ctx context.Context, i int) (err error) {
		if clients[i], err = target.Connect(); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		return clients[i].Put(ctx, warmUpKey, []byte("x"))
	})
	if err != nil {
		return fmt.Errorf("cannot connect to %v: %w", target.Endpoints, err)
	}
	for result := (load.Result{}); ; {
		if err := encoder.Encode(result); err != nil {
			return err
		}
		var next job
		if err := decoder.Decode(&next); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("cannot read a job: %w", err)
		}
		if result, err = next.run(clients); err != nil {
			return err
		}
	}
}

func (j job) run(clients []client.Client) (load.Result, error) {
	send, value := requests[j.Operation], load.RandomBytes(j.ValueBytes)
	request := func(ctx context.Context, number int) error {
		key := j.Prefix
		if j.Keys > 0 {
			key += strconv.Itoa(number % j.Keys)
		}
		return send(ctx, clients[number%len(clients)], key, value)
	}
	ctx, cancel := context.WithTimeout(context.Background(), j.Duration)
	defer cancel()
	if j.PerSecond > 0 {
		return load.OpenLoop(ctx, j.PerSecond, request)
	}
	if j.Pause > 0 {
		return load.ClosedLoopWithPauses(ctx, j.Callers, j.Pause, request)
	}
	return load.ClosedLoop(ctx, j.Callers, request), nil
}
