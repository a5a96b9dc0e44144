// Command web-go is an HTTP service with live settings, a registration, and work that runs on one replica at a time. It
// starts while the cluster is down, outlasts an outage, and fails no request at SIGTERM.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

const (
	// Docker kills a container 10 seconds after SIGTERM.
	drainTimeout = 8 * time.Second
	noteBytesMax = 1 << 10
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "address to listen on")
	ttl := flag.Duration("ttl", 10*time.Second, "how long after a crash another replica takes over")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, *listen, *ttl); err != nil {
		log.Fatal(err)
	}
}

// Serves until the context ends.
func serve(parent context.Context, listen string, ttl time.Duration) error {
	client, err := dengine.New(dengine.Config{})
	if err != nil {
		return err
	}
	defer client.Close()
	settings, err := client.LazyCache(dengine.Prefix("settings/"))
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	address := listener.Addr().String()
	log.Print("listening on ", address)

	ctx, fail := context.WithCancelCause(parent)
	defer fail(nil)
	service := &service{client, settings}
	server := &http.Server{Handler: service.routes()}
	go func() { fail(server.Serve(listener)) }()
	resigned := make(chan struct{})
	go func() {
		defer close(resigned)
		fail(client.Election("reporter").Lead(ctx, []byte(address), service.report, dengine.WithHolderTTL(ttl)))
	}()
	if registration, err := client.Register(ctx, "web/"+address, nil, dengine.WithRegistrationTTL(ttl)); err != nil {
		fail(err)
	} else {
		<-ctx.Done()
		// Before the port closes. In an outage, the key expires instead.
		_ = registration.Close()
	}

	drain, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	err = server.Shutdown(drain)
	<-resigned
	if parent.Err() != nil {
		return err
	}
	return errors.Join(context.Cause(ctx), err)
}

type service struct {
	client   *dengine.Client
	settings *dengine.Cache
}

func (s *service) routes() http.Handler {
	routes := http.NewServeMux()
	routes.HandleFunc("GET /greeting", s.greet)
	routes.HandleFunc("PUT /notes/{name}", s.storeNote)
	return routes
}

func (s *service) greet(w http.ResponseWriter, _ *http.Request) {
	greeting := "hello"
	// The default is harmless, so it also stands in for settings that have not loaded.
	if kv, err := s.settings.Get("settings/greeting"); err == nil && kv != nil {
		greeting = string(kv.Value)
	}
	fmt.Fprintln(w, greeting)
}

func (s *service) storeNote(w http.ResponseWriter, r *http.Request) {
	note, err := io.ReadAll(http.MaxBytesReader(w, r.Body, noteBytesMax))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	} else if _, err := s.client.Put(r.Context(), "notes/"+r.PathValue("name"), note); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// Counts the notes once a second. Only the leader does.
func (s *service) report(ctx context.Context, leadership *dengine.Leadership) error {
	log.Print("leading with the token ", leadership.Token())
	defer log.Print("stopped leading")
	for {
		count, err := s.client.Count(ctx, dengine.Prefix("notes/"))
		if err != nil {
			return err
		}
		// The condition rejects the write of a deposed leader.
		write := dengine.OpPut("report", fmt.Appendf(nil, "notes: %d", count))
		if _, err := s.client.Txn(ctx).If(leadership.StillLeads()).Then(write).Commit(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}
