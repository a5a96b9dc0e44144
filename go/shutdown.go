package dengine

import (
	"cmp"
	"context"
	"time"
)

// The timeout of a shutdown without a deadline. It needs one, because it may be waiting for its own caller.
const shutdownTimeoutDefault = 30 * time.Second

// Close closes the client as [Client.Shutdown] does, and gives running work and requests in flight 5 seconds. Those that
// take longer report their own errors, so Close always returns nil. It is idempotent, and does nothing on a namespace.
func (c *Client) Close() error {
	if c.parent == nil {
		c.queue.close(context.Background(), closeRequest{inside: c.queue.callersWork(context.Background())})
	}
	return nil
}

// Shutdown closes the client. It deletes registered keys, cancels the work under [Lock.Do] and its like, and waits for
// that work and then for requests in flight, as long as the context allows, or for 30 seconds if it has no deadline. Locks
// and leaderships are then lost to their holders, and released. A lock whose work is still running stays until that work
// ends, or until it expires. It also expires if a write was interrupted. The keys of a [KeptLease] stay until its TTL has
// passed.
//
// If work or a request has not finished, Shutdown returns the context's error, or else ErrClosed. Once the context has
// ended, requests in flight fail with ErrClosed, work gets a second, and deregistrations and releases get five. A cache or
// a snapshot that is loading counts as one request, but each page of an iterator is a new one.
//
// Work that shuts down its own client is not waited for. From another goroutine, it must pass its own context, or one
// derived from it. Only the deadline of that context applies. On a namespace, Shutdown does nothing.
func (c *Client) Shutdown(ctx context.Context) error {
	if c.parent != nil {
		return nil
	}
	inside := c.queue.callersWork(ctx)
	if len(inside) > 0 {
		var cancel context.CancelFunc
		ctx, cancel = onlyDeadline(ctx)
		defer cancel()
	}
	timeout := shutdownTimeoutDefault
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(time.Until(deadline), 0)
	}
	wait := ctx
	if ctx.Err() != nil {
		wait, timeout = context.Background(), 0
	}
	if c.queue.close(wait, closeRequest{&timeout, inside}) && len(inside) == 0 {
		return nil
	}
	return cmp.Or(contextError(ctx), error(ErrClosed))
}

// The error of a context. The library may notice its deadline first.
func contextError(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		return cmp.Or(ctx.Err(), context.DeadlineExceeded)
	}
	return ctx.Err()
}

// A context that ends with the deadline of ctx, but not with its cancellation.
func onlyDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithoutCancel(ctx), func() {}
}

type closeRequest struct {
	// Nil means the library's default.
	timeout *time.Duration
	// The blocks that the caller is inside.
	inside []handle
}

func (r closeRequest) append(b []byte) []byte {
	var timeoutMs *uint64
	if r.timeout != nil {
		// Rounded up, so that the library does not give up before the context.
		rounded := uint64(r.timeout.Milliseconds())
		if *r.timeout%time.Millisecond != 0 {
			rounded++
		}
		timeoutMs = &rounded
	}
	return appendClose(b, timeoutMs, r.inside)
}

type closeResponse struct{ finished bool }

func (r *closeResponse) read(b []byte) error {
	m, err := readClosed(b)
	r.finished = m.finished
	return err
}

// Closes the client and frees the library, and returns whether all work and all requests have finished. Among concurrent
// calls, the first timeout or cancellation ends the waits of all.
func (q *queue) close(ctx context.Context, request closeRequest) bool {
	var closed closeResponse
	if q.call(ctx, operation{tag: operationClose, request: request}, &closed) != nil {
		// The queue is closed or unusable, or the context has just ended.
		closed.finished = q.abort()
	}
	if !closed.finished {
		q.interrupted.Store(true)
	}
	q.free.Do(func() {
		select {
		case <-q.logged:
		case <-time.After(lastRecordTimeout):
		}
		q.mu.Lock()
		q.closed = true
		q.mu.Unlock()
		q.library.closeQueue()
		<-q.ended
		q.libraryMu.Lock()
		defer q.libraryMu.Unlock()
		q.freed = true
		q.library.free()
	})
	return !q.interrupted.Load()
}

// Closes the client without the queue, and gives requests no time. It returns false if that has interrupted any.
func (q *queue) abort() bool {
	q.libraryMu.RLock()
	defer q.libraryMu.RUnlock()
	return q.freed || q.library.abort()
}

func closeForgotten(q *queue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	// The channels of a closed client may belong to a testing/synctest bubble, and cleanups run outside of it.
	if !q.closed {
		go q.close(context.Background(), closeRequest{})
	}
}
