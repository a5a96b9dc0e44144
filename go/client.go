package dengine

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"time"

	"d-engine.example/d-engine.git/go/internal/isolated"
)

// Client is a client for a d-engine cluster. It is safe for concurrent use. All requests share its connections and
// cluster metadata, so an application needs only one Client.
type Client struct {
	queue       *queue
	callTimeout time.Duration
	// The prefix that all keys leave out, or nil.
	namespace *string
	// The client that this one was derived from, or nil. It is kept here, as its garbage collection would close both.
	parent *Client
}

// New creates a client without waiting for a connection; the first request waits. It fails if the configuration is
// invalid. To fail early if the cluster cannot be reached, use [Connect].
func New(config Config) (*Client, error) {
	return newClient(config, readEnvironment)
}

func init() {
	isolated.New = func(config Config) (*Client, error) { return newClient(config, ignoreEnvironment) }
}

// Whether the environment variables supply what a Config leaves unset.
type environmentUse bool

const (
	readEnvironment   environmentUse = true
	ignoreEnvironment environmentUse = false
)

func newClient(config Config, environment environmentUse) (*Client, error) {
	// Such as from an unset variable. It must not count as none given.
	if slices.ContainsFunc(config.Endpoints, func(one string) bool { return strings.TrimSpace(one) == "" }) {
		return nil, notSent(ErrInvalidArgument, "an endpoint is empty: write host:port, or name no endpoint at all to use D_ENGINE_ENDPOINTS")
	}
	library, err := openLibrary(config.encode(environment))
	if err != nil {
		return nil, err
	}
	queue, err := openQueue(library, config.Span)
	if err != nil {
		library.free()
		return nil, err
	}
	client := &Client{queue: queue, callTimeout: config.CallTimeout}
	if client.callTimeout <= 0 {
		client.callTimeout = defaultCallTimeout
	}
	go queue.log(config.Logger)
	// A client that was not closed is closed by the garbage collector.
	runtime.AddCleanup(client, closeForgotten, queue)
	return client, nil
}

// Connect creates a client as [New] does, and waits until a node responds. It fails if none does by the deadline of the
// context or within [Config.CallTimeout], so that a wrong address shows at the start.
func Connect(ctx context.Context, config Config) (*Client, error) {
	client, err := New(config)
	if err != nil {
		return nil, err
	}
	if _, err := client.Members(ctx); err != nil {
		client.queue.close(context.Background(), closeRequest{timeout: new(time.Duration)})
		return nil, err
	}
	return client, nil
}

// Namespace returns a client that is confined to the keys under prefix. The prefix is added to every key and range of a
// request, and stripped from every key of a response. It also applies to the names of locks and elections. Leases are
// not namespaced. The returned client is cheap, shares everything else with this one, and is closed with it. Its own Close
// and Shutdown do nothing.
func (c *Client) Namespace(prefix string) *Client {
	if c.namespace != nil {
		prefix = *c.namespace + prefix
	}
	return &Client{queue: c.queue, callTimeout: c.callTimeout, namespace: &prefix, parent: c}
}

// WithTimeout returns a client whose [Config.CallTimeout] is timeout. Use it for a request that needs longer than the
// others, because a context can only shorten the timeout. Zero or less keeps the timeout of this client. Methods that wait
// as long as their context allows, such as Lock and Cache, are not affected.
//
// Like a namespace, the returned client is cheap, and is closed with this one. Its own Close and Shutdown do nothing.
func (c *Client) WithTimeout(timeout time.Duration) *Client {
	if timeout <= 0 {
		timeout = c.callTimeout
	}
	// The library counts in microseconds, and 0 would stand for none.
	return &Client{queue: c.queue, callTimeout: max(timeout, time.Microsecond), namespace: c.namespace, parent: c}
}

// Stats holds the counters of a client since it was created.
type Stats struct {
	// Calls counts the requests started, InFlight those that have not ended yet, Failures those that ended with an
	// error, and UnknownOutcomes failures whose outcome is unknown.
	Calls, InFlight, Failures, UnknownOutcomes uint64
	// Retries counts the attempts after the first one of a request. Redirects counts the NotLeader responses that
	// redirected a request to another node.
	Retries, Redirects uint64
	// LeaderChanges counts leaders of a newer term, and WatchResumes how often a watch resumed on a new stream.
	LeaderChanges, WatchResumes uint64
}

// Stats returns the client's counters, which are all zero once it is closed.
func (c *Client) Stats() Stats {
	return c.queue.stats()
}

func (c *Client) call(ctx context.Context, tag int, request appender, answer message) error {
	err := c.queue.call(ctx, operation{tag, request, c.namespace, c.callTimeout}, answer)
	runtime.KeepAlive(c)
	return err
}
