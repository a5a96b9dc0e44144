// Command conformance is the driver of the Go client for the conformance suite of all languages, tests/conformance. It
// executes commands, each a line of JSON, in a goroutine for each, and answers each with its id.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

type line struct {
	ID        uint64    `json:"id"`
	Do        string    `json:"do"`
	Client    string    `json:"client"`
	TimeoutMS int64     `json:"timeout_ms"`
	With      arguments `json:"with"`
}

type answer map[string]any

type driver struct {
	// The running blocks, by handle.
	blocks sync.Map
	// Guards the fields below, and the output.
	mutex   sync.Mutex
	clients map[string]*dengine.Client
	cancels map[uint64]context.CancelFunc
	opened  map[uint64]any
	last    uint64
}

func main() {
	d := &driver{
		clients: map[string]*dengine.Client{},
		cancels: map[uint64]context.CancelFunc{},
		opened:  map[uint64]any{},
	}
	lines := bufio.NewReader(os.Stdin)
	for {
		text, err := lines.ReadBytes('\n')
		if err != nil {
			return
		}
		var said line
		if err := json.Unmarshal(text, &said); err != nil {
			fmt.Printf("%v: %s", err, text)
			continue
		}
		if said.Do == "exit" {
			return
		}
		// Made before the next line is read, which may cancel this one.
		ctx, cancel := context.WithCancel(context.Background())
		if said.TimeoutMS != 0 {
			ctx, cancel = context.WithTimeout(ctx, time.Duration(said.TimeoutMS)*time.Millisecond)
		}
		d.mutex.Lock()
		d.cancels[said.ID] = cancel
		d.mutex.Unlock()
		go func() {
			defer cancel()
			found, err := d.execute(ctx, &said)
			d.say(said.ID, found, err)
		}()
	}
}

func (d *driver) say(id uint64, found answer, err error) {
	said := answer{"id": id, "answer": found}
	if err != nil {
		said = answer{"id": id, "error": failure(err)}
	}
	text, err := json.Marshal(said)
	if err != nil {
		panic(err)
	}
	d.mutex.Lock()
	defer d.mutex.Unlock()
	delete(d.cancels, id)
	fmt.Printf("%s\n", text)
}

func failure(err error) answer {
	var failed *dengine.Error
	if !errors.As(err, &failed) {
		return answer{"code": 0, "outcome": 0, "revision": 0, "message": err.Error(), "retryable": false}
	}
	return answer{
		"code": failed.Code, "outcome": failed.Outcome, "revision": failed.Revision, "message": failed.Message,
		"permission_denied": errors.Is(err, dengine.ErrPermissionDenied), "retryable": failed.Retryable, "cause": failed.Cause,
	}
}

func (d *driver) client(name string) *dengine.Client {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.clients[name]
}

// Keeps an open resource, and gives it a handle.
func (d *driver) keep(resource any) uint64 {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.last++
	d.opened[d.last] = resource
	return d.last
}

func (d *driver) find(handle uint64) any {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.opened[handle]
}

func pem(text *string) []byte {
	if text == nil {
		return nil
	}
	return []byte(*text)
}

// Executes a command.
func (d *driver) execute(ctx context.Context, said *line) (answer, error) {
	with := &said.With
	switch said.Do {
	case "hello":
		can := []string{"cancel", "history", "jobs", "lead", "namespace", "readiness", "secrets", "stop", "update_key", "write_if"}
		return answer{"schema": 1, "can": can}, nil
	case "open":
		open := dengine.New
		if with.Connect {
			open = func(config dengine.Config) (*dengine.Client, error) { return dengine.Connect(ctx, config) }
		}
		client, err := open(dengine.Config{
			Endpoints:     with.Endpoints,
			OnlyEndpoints: with.OnlyEndpoints,
			FollowRestore: with.FollowRestore,
			User:          with.User,
			Password:      with.Password,
			PasswordFile:  with.PasswordFile,
			Span:          spanOf,
			CallTimeout:   time.Duration(with.CallTimeoutMS) * time.Millisecond,
			TLS: dengine.TLS{
				CAFile: with.TLS.CAFile, CertFile: with.TLS.CertFile, KeyFile: with.TLS.KeyFile,
				CAPEM: pem(with.TLS.CAPEM), CertPEM: pem(with.TLS.CertPEM), KeyPEM: pem(with.TLS.KeyPEM),
			},
		})
		if err != nil {
			return nil, err
		}
		d.mutex.Lock()
		d.clients[said.Client] = client
		d.mutex.Unlock()
	case "close":
		client := d.client(said.Client)
		if with.Namespace != nil {
			client = client.Namespace(string(*with.Namespace))
		}
		if with.WithinMS == 0 {
			return answer{}, client.Close()
		}
		if inside, ok := d.blocks.Load(with.Inside); ok {
			ctx = inside.(*block).ctx
		}
		within, cancel := context.WithTimeout(ctx, time.Duration(with.WithinMS)*time.Millisecond)
		defer cancel()
		// Calls that were cut off report that themselves.
		_ = client.Shutdown(within)
	case "cancel":
		d.mutex.Lock()
		cancel := d.cancels[with.ID]
		d.mutex.Unlock()
		if cancel != nil {
			cancel()
		}
	case "idle":
		// Blocks a thread without yielding, like a busy program.
		for begun := time.Now(); time.Since(begun) < time.Duration(with.MS)*time.Millisecond; {
		}
	default:
		return d.call(ctx, d.client(said.Client), said.Do, with)
	}
	return answer{}, nil
}
