// Command worker measures a Go client library: worker LIBRARY ADDRESS. bench/languages/README.md has the protocol.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"d-engine/bench/compare/internal/matrix"
)

// A client returns the step of a caller, or nil if its library lacks the feature. Any error panics.
type client func(r request, caller int) (step func())

var libraries = map[string]func(address string) client{"d-engine": dEngine, "clientv3": etcd, "go-zookeeper": zooKeeper}

const shortTTL, longTTL = 10 * time.Second, time.Minute

var ctx = context.Background()

type request struct{ matrix.Request }

func (r request) value() []byte { return make([]byte, r.Bytes) }

// Returns the keys below the prefix, in a scattered order.
func (r request) keys() (keys []string) {
	const prime = 7919
	for i := range r.Count {
		keys = append(keys, matrix.Key(r.Key, i*prime%r.Count))
	}
	return keys
}

func (r request) expect(found int) {
	if found != r.Count {
		panic(fmt.Sprintf("%s found %d instead of %d", r.Feature, found, r.Count))
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func main() {
	connect, address := libraries[os.Args[1]], os.Args[2]
	var clients []client
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var r request
		var seconds float64
		must(fmt.Sscan(lines.Text(), &r.Feature, &r.Key, &r.Count, &r.Bytes, &r.Revision, &r.Callers, &r.Clients, &seconds))
		for len(clients) < r.Clients {
			clients = append(clients, connect(address))
		}
		var steps []func()
		for caller := range r.Callers {
			steps = append(steps, clients[caller%r.Clients](r, caller))
		}
		if steps[0] == nil {
			fmt.Println("unsupported")
			continue
		}
		fmt.Println("ready")
		lines.Scan()
		fmt.Println(repeat(steps, time.Duration(seconds*float64(time.Second))))
	}
}

func repeat(steps []func(), duration time.Duration) (count int64, seconds float64) {
	var total atomic.Int64
	var callers sync.WaitGroup
	began := time.Now()
	for _, step := range steps {
		callers.Go(func() {
			var done int64
			for ; done == 0 || time.Since(began) < duration; done++ {
				step()
			}
			total.Add(done)
		})
	}
	callers.Wait()
	return total.Load(), time.Since(began).Seconds()
}
