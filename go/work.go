package dengine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

// Do runs work under the lock, and then releases it, also after a panic. The context of the work ends when the lock is
// lost or the client begins to close. [Client.Shutdown] waits for the work, and the lock is never released while it runs.
//
// Do returns the error of the work. If the lock was lost, the error matches ErrLeaseNotFound, too. So does that of work
// which a closing client has interrupted, while work that finishes under its lock succeeds. Work does not begin after a
// loss.
func (l *Lock) Do(ctx context.Context, work func(context.Context) error) error {
	return l.held.do(ctx, work)
}

// Do runs work as the leader, and then resigns. See [Lock.Do]. [Election.Lead] also campaigns again.
func (l *Leadership) Do(ctx context.Context, work func(context.Context) error) error {
	return l.held.do(ctx, work)
}

// Do runs work while the lease is kept alive, and then revokes it. See [Lock.Do].
func (l *KeptLease) Do(ctx context.Context, work func(context.Context) error) error {
	return l.held.do(ctx, work)
}

// Do runs the job as [Lock.Do] does, and records its result. It returns the error of the work, or else that of
// [JobRun.Finish]. A panic abandons the run, and so does an error after [Client.Shutdown] has cancelled the work.
func (r *JobRun) Do(ctx context.Context, work func(context.Context) error) error {
	return r.held.during(ctx, func(inside context.Context) error {
		failure := work(inside)
		return cmp.Or(failure, r.Finish(ctx, failure))
	})
}

// Begin marks the job as running until Finish or Release, so that [Client.Shutdown] waits for it. Use it where a
// scheduler's hooks do not fit [JobRun.Do]. After an error, the job must not run.
func (r *JobRun) Begin() error { return r.held.beginWork() }

func (h *held) beginWork() error {
	// Counted first, so that no shutdown takes the client for idle.
	wasAwaited := h.setAwaited(true)
	err := h.native.beginWork()
	if err != nil && !wasAwaited {
		h.setAwaited(false)
	}
	return err
}

// Returns the previous value.
func (h *held) setAwaited(isAwaited bool) bool {
	q := h.client.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	was := h.isAwaited
	h.isAwaited = isAwaited
	if isAwaited && !was {
		q.count(activity{work: 1}, 1)
	} else if was && !isAwaited {
		q.count(activity{work: 1}, -1)
	}
	return was
}

func (h *held) do(ctx context.Context, work func(context.Context) error) error {
	err := h.during(ctx, work)
	return cmp.Or(err, h.native.endWork())
}

func (h *held) during(ctx context.Context, work func(context.Context) error) (failure error) {
	defer func() {
		// What cannot be released expires, so only a loss fails the work.
		if h.state() != Released {
			_ = h.release(ctx)
		}
		// Work that was told to stop usually returns only the error of its context, which looks like an orderly shutdown.
		loss := cmp.Or(h.native.endWork(), h.native.err())
		if failure != nil && loss != nil && !errors.Is(failure, ErrLeaseNotFound) {
			failure = fmt.Errorf("%w: %w", failure, loss)
		}
	}()
	if err := h.beginWork(); err != nil {
		return err
	}
	q := h.client.queue
	return work(h.context(context.WithValue(ctx, workKey{q}, append(slices.Clip(q.workOf(ctx)), h))))
}

type workKey struct{ of *queue }

// The holds of this client under which the work of a context runs.
func (q *queue) workOf(ctx context.Context) []*held {
	holds, _ := ctx.Value(workKey{q}).([]*held)
	return holds
}
