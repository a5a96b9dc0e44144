package dengine

import (
	"context"
	"iter"
	"time"
)

// ClaimOption is an option of a lock, a campaign and a scheduled job.
type ClaimOption func(*claim)

// WithHolderTTL sets the TTL after which another client can acquire the lock or the leadership if this process dies.
// Default: 10 seconds. While the process lives, the lock or leadership is renewed, however busy the process is.
func WithHolderTTL(ttl time.Duration) ClaimOption {
	// 0 would be the default.
	return func(c *claim) { c.ttl = max(milliseconds(ttl), 1) }
}

// WithLabel sets a text of up to 256 bytes that other clients see beside the host and the process ID of a lock's holder.
// It does not apply to a campaign, which has a value instead.
func WithLabel(label string) ClaimOption {
	return func(c *claim) { c.label = label }
}

// WithPermits makes a lock a semaphore with at most this many holders: see [Client.Semaphore]. It does not apply to a
// campaign.
func WithPermits(permits int) ClaimOption {
	// The library rejects 0.
	count := uint64(max(permits, 0))
	return func(c *claim) { c.permits = &count }
}

type claim struct {
	name    string
	value   []byte
	ttl     uint64
	label   string
	permits *uint64
	// Whether it does not wait for others: it fails, or has no handle, if somebody holds the lock.
	now, atOnce bool
	// Of a scheduled job.
	overlap, takeover, manual bool
	next, retention           uint64
}

func newClaim(name string, value []byte, options []ClaimOption) *claim {
	claim := &claim{name: name, value: value}
	for _, option := range options {
		option(claim)
	}
	return claim
}

func (c *claim) append(b []byte) []byte {
	return appendClaim(b, c.name, c.value, c.ttl, c.atOnce, c.now, c.permits, c.label)
}

// Lock is a lock, or a permit of a semaphore, held by this process.
type Lock struct{ held *held }

// Lock acquires a lock, and waits for it as long as the context allows. Waiters acquire it in arrival order. It waits
// through outages, unless the context has no deadline and the client has never reached the cluster.
func (c *Client) Lock(ctx context.Context, name string, options ...ClaimOption) (*Lock, error) {
	return c.lock(ctx, newClaim(name, nil, options))
}

// Semaphore acquires one of the permits (1 to 1000) of a semaphore, and waits for it as [Client.Lock] does. It fails
// with ErrFailedPrecondition if the current holders use another number of permits. To avoid waiting, call
// [Client.LockNow] with [WithPermits].
func (c *Client) Semaphore(ctx context.Context, name string, permits int, options ...ClaimOption) (*Lock, error) {
	claim := newClaim(name, nil, options)
	WithPermits(permits)(claim)
	return c.lock(ctx, claim)
}

// LockNow acquires a lock if it is free, and otherwise fails with ErrLocked and a message that names the holder. Use it
// for work that only one process is to do.
func (c *Client) LockNow(ctx context.Context, name string, options ...ClaimOption) (*Lock, error) {
	claim := newClaim(name, nil, options)
	claim.now = true
	return c.lock(ctx, claim)
}

// TryLock is like LockNow, but if another client holds the lock, it returns nil and no error.
//
// Deprecated: Use LockNow. An application that checks only the error of TryLock continues without the lock.
func (c *Client) TryLock(ctx context.Context, name string, options ...ClaimOption) (*Lock, error) {
	claim := newClaim(name, nil, options)
	claim.atOnce = true
	return c.lock(ctx, claim)
}

func (c *Client) lock(ctx context.Context, claim *claim) (*Lock, error) {
	var opened opened
	if err := c.wait(ctx, operationLock, claim, &opened); err != nil || opened.handle == 0 {
		return nil, err
	}
	held, err := c.hold(&opened)
	if err != nil {
		return nil, err
	}
	return &Lock{held}, nil
}

// Token returns the fencing token, which is greater than that of every earlier holder.
func (l *Lock) Token() Token { return l.held.token }

// Lease returns the lease behind the lock. Keys attached to it are deleted when the lock ends.
func (l *Lock) Lease() LeaseID { return l.held.lease }

// IsHeld reports whether the lock is held. It never waits, and sees an expiry even right after the process was paused.
func (l *Lock) IsHeld() bool { return l.held.state() == Held }

// State returns whether the lock is held, released or lost. It never waits.
func (l *Lock) State() HoldState { return l.held.state() }

// LossReason returns why the lock was lost, or "" if it was not.
func (l *Lock) LossReason() LossReason { return l.held.lossReason() }

// Lost returns a channel that is closed when the lock is lost or released.
func (l *Lock) Lost() <-chan struct{} { return l.held.done() }

// Context returns a context for work under the lock. It ends with its parent, or when the lock is no longer held; then
// its [context.Cause] is ErrLeaseNotFound.
func (l *Lock) Context(parent context.Context) context.Context { return l.held.context(parent) }

// StillHeld returns the condition that the lock is still held, for a transaction of a client with the same namespace.
// The store then rejects the writes of a former holder.
func (l *Lock) StillHeld() Condition { return l.held.stillHeld() }

// Release releases the lock, and returns once other clients can acquire it. It does so even if the context has ended.
// It fails with ErrLeaseNotFound if the lock had been lost. After another error, call Release again to retry.
func (l *Lock) Release(ctx context.Context) error { return l.held.release(ctx) }

// Election is an election, in which at most one candidate leads at a time.
type Election struct {
	client *Client
	name   string
}

// Election returns the election with this name. It sends no request.
func (c *Client) Election(name string) *Election {
	return &Election{c, name}
}

// Leader is the leader of an election.
type Leader struct {
	// Value is what the leader has published, such as its address.
	Value []byte
	Token Token
}

// Leadership is a leadership held by this process.
type Leadership struct{ held *held }

// Campaign waits until this candidate is elected, as long as the context allows. Other clients can see its value. It
// waits through outages as [Client.Lock] does. For work that must always run on one replica, use [Election.Lead].
func (e *Election) Campaign(ctx context.Context, value []byte, options ...ClaimOption) (*Leadership, error) {
	var opened opened
	if err := e.client.wait(ctx, operationCampaign, newClaim(e.name, value, options), &opened); err != nil {
		return nil, err
	}
	held, err := e.client.hold(&opened)
	if err != nil {
		return nil, err
	}
	return &Leadership{held}, nil
}

// Token returns the fencing token, which is greater than that of every earlier leader.
func (l *Leadership) Token() Token { return l.held.token }

// Lease returns the lease behind the leadership. Keys attached to it are deleted when the leadership ends.
func (l *Leadership) Lease() LeaseID { return l.held.lease }

// IsLeader reports whether the leadership is held. It never waits, and sees an expiry even right after the process was paused.
func (l *Leadership) IsLeader() bool { return l.held.state() == Held }

// State returns whether the leadership is held, released or lost. It never waits.
func (l *Leadership) State() HoldState { return l.held.state() }

// LossReason returns why the leadership was lost, or "" if it was not.
func (l *Leadership) LossReason() LossReason { return l.held.lossReason() }

// Lost returns a channel that is closed when the leadership is lost, or this process has resigned.
func (l *Leadership) Lost() <-chan struct{} { return l.held.done() }

// Context returns a context for the work of the leader. It ends with its parent, or when this process no longer leads;
// then its [context.Cause] is ErrLeaseNotFound.
func (l *Leadership) Context(parent context.Context) context.Context { return l.held.context(parent) }

// StillLeads returns the condition that this process still leads, for a transaction of a client with the same
// namespace. The store then rejects the writes of a deposed leader.
func (l *Leadership) StillLeads() Condition { return l.held.stillHeld() }

// Proclaim publishes a new value to the observers.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	request := appending(func(b []byte) []byte { return appendProclaim(b, uint64(l.held.handle), value) })
	defer l.held.ask()
	// A closed client would not pass the request on.
	if err := l.held.native.err(); err != nil {
		return err
	}
	return l.held.client.call(ctx, operationProclaim, request, nothing{})
}

// Resign ends the leadership, and returns once another candidate can be elected. It does so even if the context has
// ended. It fails with ErrLeaseNotFound if the leadership had been lost. After another error, call
// Resign again to retry.
func (l *Leadership) Resign(ctx context.Context) error { return l.held.release(ctx) }

// Leader returns the current leader, or nil if there is no leader.
func (e *Election) Leader(ctx context.Context) (*Leader, error) {
	var answer leaderResponse
	if err := e.client.call(ctx, operationAskLeader, newClaim(e.name, nil, nil), &answer); err != nil {
		return nil, err
	}
	return answer.leader(), nil
}

// Observe yields the current leader and then each new one, or nil while there is no leader. A leader that was replaced
// quickly may be skipped. Iteration stops after an error.
func (e *Election) Observe(ctx context.Context) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		opened, err := ask[opened](ctx, e.client, operationObserve, newClaim(e.name, nil, nil))
		if err != nil {
			yield(nil, err)
			return
		}
		defer e.client.forget(opened.handle)
		for {
			var answer leaderResponse
			err := e.client.wait(ctx, operationNextLeader, opened.handle, &answer)
			if !yield(answer.leader(), err) || err != nil {
				return
			}
		}
	}
}

type leaderResponse struct {
	present bool
	found   Leader
}

func (r *leaderResponse) leader() *Leader {
	if !r.present {
		return nil
	}
	return &r.found
}

func (r *leaderResponse) read(b []byte) error {
	m, err := readLeader(b)
	r.present = m.present
	r.found = Leader{
		Value: append([]byte(nil), m.value...),
		Token: Token{Epoch: m.epoch, Revision: Revision(m.revision)},
	}
	return err
}
