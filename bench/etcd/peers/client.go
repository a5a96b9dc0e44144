package main

import (
	"context"
	"errors"
)

// A client has its own connections. Reading a missing key is an error, so that no system is measured on empty responses.
type client interface {
	put(ctx context.Context, key string, value []byte) error
	get(ctx context.Context, key string, level consistency) error
	// Watches an existing key until ctx ends or the client is closed. Each call of next returns the next value.
	watch(ctx context.Context, key string) (next func() ([]byte, error), err error)
	close()
}

// The ends of the range of read consistency that a system offers.
type consistency int

const (
	strongest consistency = iota
	weakest
)

// Which members a client may use. Only d-engine's own client would use others than the given one.
type reach int

const (
	anyMember reach = iota
	thatMember
)

// A client library.
type api struct {
	connect func(endpoint string, reach reach) (client, error)
	leads   func(ctx context.Context, endpoint string) (bool, error)
	// Makes a new cluster accept keys. It may be nil.
	prepare func(ctx context.Context, endpoint string) error
}

var (
	errMissing    = errors.New("the key does not exist")
	errWatchEnded = errors.New("the watch has ended")
)
