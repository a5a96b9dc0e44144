// Command dns-go is an authoritative DNS server whose records are stored in d-engine. It answers from its own memory,
// which a watch keeps up to date, so it keeps working while the whole cluster is down.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	dengine "d-engine.example/d-engine.git/go"
	"github.com/miekg/dns"
)

func main() {
	origin := flag.String("zone", "example.test.", "the zone")
	listen := flag.String("listen", "127.0.0.1:5300", "address to listen on, over UDP and TCP")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "Serves a DNS zone out of d-engine, which D_ENGINE_ENDPOINTS names.")
		flag.PrintDefaults()
	}
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, *origin, *listen); err != nil {
		fmt.Fprintln(os.Stderr, "dns-go:", err)
		os.Exit(1)
	}
}

// Serves until the context ends.
func serve(parent context.Context, origin, listen string) error {
	client, err := dengine.New(dengine.Config{FollowRestore: true, Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, stop := context.WithCancelCause(parent)
	defer stop(nil)
	zone := NewZone(origin)
	known, loaded := context.WithCancel(ctx)
	defer loaded()
	go follow(ctx, client, zone, loaded)
	// Do not answer before the zone is known: an empty one would deny every name.
	<-known.Done()

	for _, network := range []string{"udp", "tcp"} {
		if ctx.Err() != nil {
			break
		}
		started := make(chan struct{})
		server := &dns.Server{Addr: listen, Net: network, Handler: zone, NotifyStartedFunc: func() { close(started) }}
		go func() { stop(server.ListenAndServe()) }()
		select {
		case <-started:
			defer server.Shutdown()
		case <-ctx.Done():
		}
	}
	if ctx.Err() == nil {
		fmt.Printf("serves %s at %s\n", zone.origin, listen)
	}
	<-ctx.Done()
	if parent.Err() != nil {
		return nil
	}
	return context.Cause(ctx)
}
