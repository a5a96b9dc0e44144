package dengine

import (
	"context"
	"time"
)

// KeptLease is a lease that is renewed in the background, however busy this process is.
type KeptLease struct {
	held *held
	ttl  time.Duration
}

// KeepLease grants a lease and renews it until Revoke is called, the client is closed or the process ends. After that
// it expires within its TTL. See [Client.Grant] for a lease that the caller renews.
func (c *Client) KeepLease(ctx context.Context, ttl time.Duration) (*KeptLease, error) {
	opened, err := ask[opened](ctx, c, operationKeepLease, appending(func(b []byte) []byte {
		return appendLeaseGrantRequest(b, milliseconds(ttl), 0)
	}))
	if err != nil {
		return nil, err
	}
	held, err := c.hold(opened)
	if err != nil {
		return nil, err
	}
	return &KeptLease{held, opened.ttl}, nil
}

// ID returns the ID of the lease, for WithLease.
func (l *KeptLease) ID() LeaseID { return l.held.lease }

// TTL returns the time for which the lease lasts without a renewal.
func (l *KeptLease) TTL() time.Duration { return l.ttl }

// IsHeld reports whether the lease is held. It never waits, and sees an expiry even right after the process was paused.
func (l *KeptLease) IsHeld() bool { return l.held.state() == Held }

// State returns whether the lease is held, released or lost. It never waits.
func (l *KeptLease) State() HoldState { return l.held.state() }

// LossReason returns why the lease was lost, or "" if it was not.
func (l *KeptLease) LossReason() LossReason { return l.held.lossReason() }

// Lost returns a channel that is closed when the lease may have ended: it could not be renewed in time, or was revoked.
// A lost lease is never granted again silently.
func (l *KeptLease) Lost() <-chan struct{} { return l.held.done() }

// Context returns a context that ends with its parent, or when the lease is no longer held; then its [context.Cause] is
// ErrLeaseNotFound.
func (l *KeptLease) Context(parent context.Context) context.Context { return l.held.context(parent) }

// Revoke revokes the lease and deletes its keys, even if the context has ended or is cancelled meanwhile. If no node
// responds by its deadline, the lease expires after its TTL, unless a later call revokes it first. It fails with
// ErrLeaseNotFound if the lease had been lost.
func (l *KeptLease) Revoke(ctx context.Context) error { return l.held.release(ctx) }
