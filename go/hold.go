package dengine

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// HoldState says whether a lock, a permit, a leadership or a kept lease is held.
type HoldState string

const (
	// Held means that it is held, as far as this client can know.
	Held HoldState = "held"
	// Released means that the holder has released it, or has begun to. If the release finds that it was gone already,
	// it becomes Lost.
	Released HoldState = "released"
	// Lost means that it ended before its holder released it, so another client may have it. This state is final.
	Lost HoldState = "lost"
)

// LossReason says why a lock, a permit, a leadership or a kept lease was lost. Later versions may add reasons.
type LossReason string

const (
	// LossExpired means that the TTL passed on the local clock without a confirmed renewal.
	LossExpired LossReason = "expired"
	// LossRevoked means that the cluster no longer has the lease.
	LossRevoked LossReason = "revoked"
	// LossKeyDeleted means that the holder's key was deleted.
	LossKeyDeleted LossReason = "key_deleted"
	// LossPermission means that the client may no longer renew the lease or read the holder's key.
	LossPermission LossReason = "permission_lost"
	// LossClientClosed means that the client was closed.
	LossClientClosed LossReason = "client_closed"
	// LossClusterRestored means that the cluster was restored from a backup, rolled back or replaced.
	LossClusterRestored LossReason = "cluster_restored"
)

// A lease, a lock or a leadership. Only the library knows its state: channels and contexts follow it.
type held struct {
	client *Client
	handle handle
	native *nativeHold
	lease  LeaseID
	token  Token
	// The key of the holder of a lock or a leadership, which the token's revision has created.
	key  string
	lost chan struct{}
	// Whether work is running under it, in Do or Lead.
	hasBlock atomic.Bool

	ending sync.Once
	mu     sync.Mutex
	// By the Done channel of their parents. Contexts whose parents end together share one, because they have no cancel
	// function: a leader that makes a context for each job would otherwise collect them.
	cancellations map[<-chan struct{}]cancellation
}

type cancellation struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// Waits for a lock or a leadership.
func (c *Client) acquire(ctx context.Context, tag int, request appender) (*held, error) {
	var opened opened
	if err := c.wait(ctx, tag, request, &opened); err != nil {
		return nil, err
	}
	return c.hold(&opened)
}

func (c *Client) hold(opened *opened) (*held, error) {
	native, err := c.queue.hold(opened.handle)
	if err != nil {
		return nil, err
	}
	h := &held{
		client:        c,
		handle:        opened.handle,
		native:        native,
		lease:         opened.lease,
		token:         Token{Epoch: opened.epoch, Revision: opened.revision},
		key:           opened.key,
		lost:          make(chan struct{}),
		cancellations: make(map[<-chan struct{}]cancellation),
	}
	// This also keeps it from being garbage-collected while it is held.
	go func() {
		for h.state() == Held {
			if c.wait(context.Background(), operationLost, h.handle, nothing{}) != nil && h.state() == Held {
				// A response could not be read, so no loss would be noticed.
				c.queue.close(context.Background(), closeRequest{})
			}
		}
	}()
	return h, nil
}

// Asks the library. Unless it is held, its channel and its contexts have ended when this returns.
func (h *held) ask() (HoldState, LossReason) {
	state, reason := h.native.state()
	if state != Held {
		h.ending.Do(func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			for _, shared := range h.cancellations {
				shared.cancel(ErrLeaseNotFound)
			}
			h.cancellations = nil
			close(h.lost)
		})
	}
	return state, reason
}

func (h *held) state() HoldState {
	state, _ := h.ask()
	return state
}

func (h *held) lossReason() LossReason {
	_, reason := h.ask()
	return reason
}

func (h *held) done() <-chan struct{} {
	h.ask()
	return h.lost
}

// The condition that the lock or the leadership is still held.
func (h *held) stillHeld() Condition {
	return CreateRevisionOf(h.key).Equal(h.token.Revision)
}

// Releases it. It is no longer held afterwards, even after an error; then another call tries again.
func (h *held) release(ctx context.Context) error {
	defer h.ask()
	if ctx.Err() != nil {
		// Releases are usually deferred, and the request to which the context belongs may be over. The call then has
		// its usual timeout.
		ctx = context.WithoutCancel(ctx)
	}
	err := h.client.call(ctx, operationRelease, h.handle, nothing{})
	if failed, ok := errors.AsType[*Error](err); ok && failed.Outcome == NotApplied &&
		(failed.Code == ErrClosed || failed.Code == ErrQueueFull || failed.Code == ErrCancelled || h.state() == Held) {
		// The queue has not taken the call.
		timeout := h.client.callTimeout
		if deadline, ok := ctx.Deadline(); ok {
			timeout = min(timeout, time.Until(deadline))
		}
		err = h.native.release(time.Now().Add(timeout))
	}
	return cmp.Or(h.native.endWork(), err)
}

// A context that also ends when it is no longer held.
func (h *held) context(parent context.Context) context.Context {
	// The parent is used only outside the mutex, as it may be a context of this hold.
	key := parent.Done()
	var own cancellation
	own.ctx, own.cancel = context.WithCancelCause(parent)
	if own.ctx.Err() != nil {
		// Contexts that have ended may have one channel, but different causes.
		return own.ctx
	}
	h.mu.Lock()
	shared, isShared := h.cancellations[key]
	isNew := !isShared && h.cancellations != nil
	if isNew {
		h.cancellations[key] = own
		context.AfterFunc(own.ctx, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			delete(h.cancellations, key)
		})
	}
	h.mu.Unlock()
	if !isNew {
		own.cancel(ErrLeaseNotFound)
	}
	return &holdContext{parent: parent, shared: cmp.Or(shared.ctx, own.ctx), held: h}
}

// A context that asks the library whenever it is asked, so that a process which was paused sees a loss before any other
// goroutine has run.
type holdContext struct {
	parent, shared context.Context
	held           *held
}

func (c *holdContext) Deadline() (time.Time, bool) { return c.parent.Deadline() }

func (c *holdContext) Done() <-chan struct{} {
	c.refresh()
	return c.shared.Done()
}

func (c *holdContext) Err() error {
	c.refresh()
	return c.shared.Err()
}

func (c *holdContext) refresh() {
	// The parent may be the context of another hold.
	_ = c.parent.Err()
	c.held.ask()
}

func (c *holdContext) Value(key any) any {
	// This is how the context package finds the cause, and attaches children without a goroutine.
	if value := c.shared.Value(key); value == any(c.shared) {
		return value
	}
	return c.parent.Value(key)
}
