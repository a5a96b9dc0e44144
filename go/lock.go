package dengine

import "context"

// Lock is a lock, or a permit of a semaphore, held by this process.
type Lock struct{ held *held }

// Lock acquires a lock, and waits for it as long as the context allows, also through an outage or for a cluster that starts
// later. Waiters acquire it in arrival order. An empty name fails with ErrInvalidArgument.
func (c *Client) Lock(ctx context.Context, name string, options ...ClaimOption) (*Lock, error) {
	return c.lock(ctx, &claim{kind: lockClaim, name: name}, options)
}

// Semaphore acquires one of the permits (1 to 1000) of a semaphore, and waits for it as [Client.Lock] does. It fails
// with ErrFailedPrecondition if the current holders use another number of permits. To avoid waiting, call
// [Client.LockNow] with [WithPermits].
func (c *Client) Semaphore(ctx context.Context, name string, permits int, options ...ClaimOption) (*Lock, error) {
	claim := &claim{kind: permitClaim, name: name}
	claim.setPermits(permits)
	return c.lock(ctx, claim, options)
}

// LockNow acquires a lock if it is free, and otherwise fails with ErrLocked and a message that names the holder. Use it
// for work that only one process is to do.
func (c *Client) LockNow(ctx context.Context, name string, options ...ClaimOption) (*Lock, error) {
	return c.lock(ctx, &claim{kind: lockClaim, name: name, now: true}, options)
}

func (c *Client) lock(ctx context.Context, claim *claim, options []ClaimOption) (*Lock, error) {
	if err := claim.with(options); err != nil {
		return nil, err
	}
	held, err := c.acquire(ctx, operationLock, claim)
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
// It fails with ErrLeaseNotFound if the lock had been lost. After another error, call Release again to retry. If
// closing the client interrupts it, Release returns nil, and the lock expires.
func (l *Lock) Release(ctx context.Context) error { return l.held.release(ctx) }
