package dengine

import (
	"context"
	"iter"
)

// Election is an election, in which at most one candidate leads at a time.
type Election struct {
	client *Client
	name   string
}

// Election returns the election with this name. It sends no request. If the name is empty, the methods of the election
// fail with ErrInvalidArgument.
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
	claim := &claim{kind: campaignClaim, name: e.name, value: value}
	if err := claim.with(options); err != nil {
		return nil, err
	}
	held, err := e.client.acquire(ctx, operationCampaign, claim)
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
	if err := e.client.call(ctx, operationAskLeader, &claim{name: e.name}, &answer); err != nil {
		return nil, err
	}
	return answer.leader(), nil
}

// Observe yields the current leader and then each new one, or nil while there is no leader. A leader that was replaced
// quickly may be skipped. Iteration stops after an error.
func (e *Election) Observe(ctx context.Context) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		opened, err := ask[opened](ctx, e.client, operationObserve, &claim{name: e.name})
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
