package dengine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"
)

// Do runs work under the lock, and then releases it, also after a panic. The context of the work ends when the lock is
// lost or the client begins to close. Closing the client waits for the work, and the lock is never released while it runs.
//
// Do returns the error of the work. If the lock was lost, the error matches ErrLeaseNotFound, too. Do also fails with
// that error if a closing client has cancelled the work, even if the work returns nil, unless the work itself has closed
// the client. Work does not begin after a loss. While the work runs, another call of Do fails with ErrFailedPrecondition:
// acquire the lock for each piece of work.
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

// Do runs the job as [Lock.Do] does, and records its result. It also fails if a success cannot be recorded. A panic
// abandons the run. So does work that returns the cancellation of ctx, and work that a closing client has cancelled.
//
// With [WithTakeover], Do waits up to an hour for the cluster to record the result, but only for [Config.CallTimeout] once
// ctx has ended. The client then keeps trying until it is closed.
func (r *JobRun) Do(ctx context.Context, work func(context.Context) error) error {
	return r.held.do(ctx, work)
}

// Begin marks the job as running until Finish or Abandon, so that closing the client waits for it. Use it where a
// scheduler's hooks do not fit [JobRun.Do]. After an error, the job must not run.
func (r *JobRun) Begin() error { return r.held.native.beginWork() }

func (h *held) do(ctx context.Context, work func(context.Context) error) error {
	verdict, failure := h.runBlock(ctx, 0, func(inside context.Context) (workEnd, error) {
		failure := work(inside)
		if failure == nil && h.state() != Held {
			return workEndStopped, nil
		}
		if ctx.Err() != nil && errors.Is(failure, context.Canceled) {
			return workEndCancelled, failure
		}
		return endOf(failure), failure
	})
	// Work that was told to stop usually returns only the error of its context, which looks like an orderly shutdown.
	if failure != nil && verdict.err != nil && !errors.Is(failure, ErrLeaseNotFound) {
		return fmt.Errorf("%w: %w", failure, verdict.err)
	}
	return cmp.Or(failure, verdict.err)
}

// Runs work, and tells the library how it has ended. The library releases, and decides what the block reports. The
// candidate is 0 unless the block is one of its terms.
func (h *held) runBlock(ctx context.Context, candidate handle, work func(context.Context) (workEnd, error)) (decided verdict, failure error) {
	// Two blocks would not exclude each other, and the first to end would release the lock under the other.
	if h.hasBlock.Swap(true) {
		return verdict{}, notSent(ErrFailedPrecondition,
			"work is already running under this lock, leadership, lease or run, and releases it at its end: acquire one for each call of Do")
	}
	defer h.hasBlock.Store(false)
	request := endBlockRequest{block: h.handle, end: workEndCancelled, candidate: candidate}
	defer func() { decided = h.endBlock(ctx, request) }()
	if failure = h.native.beginWork(); failure != nil {
		return
	}
	q := h.client.queue
	q.workers.Store(h.handle, goroutine())
	defer q.workers.Delete(h.handle)
	inside := context.WithValue(ctx, workKey{q}, append(slices.Clip(q.workOf(ctx)), h.handle))
	if request.end, failure = work(h.context(inside)); failure != nil {
		request.failure = failure.Error()
	}
	return
}

// Waits for the verdict. Once ctx has ended, the release gets the call timeout, and then continues in the background.
func (h *held) endBlock(ctx context.Context, request endBlockRequest) (decided verdict) {
	defer h.ask()
	waiting, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(h.client.callTimeout):
			stop()
		case <-waiting.Done():
		}
	})()
	if h.client.wait(waiting, operationEndBlock, request, &decided) != nil {
		// The work has outlived its client.
		return h.native.endBlock(request)
	}
	return decided
}

// How the work of a block has ended.
type workEnd int32

func endOf(failure error) workEnd {
	if failure != nil {
		return workEndFailed
	}
	return workEndReturned
}

type endBlockRequest struct {
	block, candidate handle
	end              workEnd
	failure          string
}

func (r endBlockRequest) append(b []byte) []byte {
	return appendEndBlock(b, uint64(r.block), uint64(r.end), r.failure, uint64(r.candidate))
}

// What a block reports, as the library has decided.
type verdict struct {
	// The error with which the block fails, whatever its work has returned.
	err           error
	campaignAgain bool
}

func (v *verdict) read(b []byte) error {
	m, err := readVerdict(b)
	v.campaignAgain = m.campaignAgain
	if m.error != nil {
		v.err = readError(m.error)
	}
	return err
}

type workKey struct{ of *queue }

// The holds of this client under which the work of a context runs.
func (q *queue) workOf(ctx context.Context) []handle {
	holds, _ := ctx.Value(workKey{q}).([]handle)
	return holds
}

// The holds of this client whose work is the caller: by its context, or by its goroutine, as Close has no context.
func (q *queue) callersWork(ctx context.Context) []handle {
	holds, caller := slices.Clip(q.workOf(ctx)), goroutine()
	for hold, worker := range q.workers.Range {
		if worker == caller && !slices.Contains(holds, hold.(handle)) {
			holds = append(holds, hold.(handle))
		}
	}
	return holds
}

// Names the calling goroutine. Its stack trace begins as in "goroutine 7 [running]:".
func goroutine() string {
	var trace [64]byte
	name, _, _ := strings.Cut(string(trace[:runtime.Stack(trace[:], false)]), " [")
	return name
}
