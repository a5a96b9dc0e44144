package load

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"
)

// Target tells a load generator which clients to create.
type Target struct {
	// API names the client library.
	API string
	// Endpoints are the members' addresses, each host:port.
	Endpoints []string
	// Clients is the number of separate clients, each with its own connections.
	Clients int
	// CAFile enables TLS, and User enables authentication.
	CAFile, User, Password string
}

// Operation is a kind of request.
type Operation string

// The operations. Not every client supports all of them.
const (
	Put Operation = "put"
	// Get is linearizable without relying on clocks.
	Get Operation = "get"
	// List reads all keys with a prefix in one request.
	List Operation = "list"
	// Compare is a transaction that compares all keys with a prefix and then writes one key.
	Compare Operation = "compare"
	// Lock acquires the lock that the key names, and releases it.
	Lock Operation = "lock"
)

// Client has a function for each operation that it supports. For List and Compare, the key is the prefix.
type Client map[Operation]func(ctx context.Context, key string, value []byte) error

// Job is one run of a loop.
type Job struct {
	Operation Operation
	// Requests use the keys Prefix+"0", Prefix+"1" and so on, up to Keys. If Keys is 0, they use Prefix itself.
	Prefix string
	Keys   int
	// ValueBytes is the size of the value, which is random.
	ValueBytes int
	// PerSecond is the rate of an open loop. If it is 0, the job is a closed loop with that many Callers. Callers and
	// requests are spread evenly over the clients.
	PerSecond, Callers int
	// Pause is how long each caller of a closed loop waits after a response. It counts as latency.
	Pause    time.Duration
	Duration time.Duration
}

// WarmUpKey is the key that each client writes once, to connect and authenticate before anything is measured.
const WarmUpKey = "bench/warm-up"

// Serve is the main function of a load generator process. It reads a [Target] as JSON, connects, and writes an empty
// [Result]. It then runs each [Job] that it reads and writes the job's Result, until the input ends.
func Serve(input io.Reader, output io.Writer, connect func(Target) (Client, error)) error {
	decoder, encoder := json.NewDecoder(input), json.NewEncoder(output)
	var target Target
	if err := decoder.Decode(&target); err != nil {
		return fmt.Errorf("cannot read the target: %w", err)
	}
	clients, err := connectAll(target, connect)
	if err != nil {
		return fmt.Errorf("cannot connect to %v: %w", target.Endpoints, err)
	}
	for result := (Result{}); ; {
		if err := encoder.Encode(result); err != nil {
			return err
		}
		var job Job
		if err := decoder.Decode(&job); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("cannot read a job: %w", err)
		}
		if result, err = job.run(clients); err != nil {
			return err
		}
	}
}

func connectAll(target Target, connect func(Target) (Client, error)) ([]Client, error) {
	// Each authentication costs a server a bcrypt hash, so connecting all clients at once would exceed the timeout.
	const atOnce = 8
	clients, failures := make([]Client, target.Clients), make([]error, atOnce)
	var connecting sync.WaitGroup
	for lane := range atOnce {
		connecting.Go(func() {
			for i := lane; i < len(clients) && failures[lane] == nil; i += atOnce {
				if clients[i], failures[lane] = connect(target); failures[lane] == nil {
					ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
					failures[lane] = clients[i][Put](ctx, WarmUpKey, []byte("x"))
					cancel()
				}
			}
		})
	}
	connecting.Wait()
	return clients, errors.Join(failures...)
}

func (j Job) run(clients []Client) (Result, error) {
	if clients[0][j.Operation] == nil {
		return Result{}, fmt.Errorf("this client does not support the operation %q", j.Operation)
	}
	value := RandomBytes(j.ValueBytes)
	request := func(ctx context.Context, number int) error {
		key := j.Prefix
		if j.Keys > 0 {
			key += strconv.Itoa(number % j.Keys)
		}
		return clients[number%len(clients)][j.Operation](ctx, key, value)
	}
	ctx, cancel := context.WithTimeout(context.Background(), j.Duration)
	defer cancel()
	if j.PerSecond > 0 {
		return OpenLoop(ctx, j.PerSecond, request)
	}
	if j.Pause > 0 {
		return closedLoopWithPauses(ctx, j.Callers, j.Pause, request)
	}
	return ClosedLoop(ctx, j.Callers, request), nil
}

// RandomBytes returns a value that no store can compress.
func RandomBytes(size int) []byte {
	value := make([]byte, size)
	rand.Read(value)
	return value
}
