package dengine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
)

// RunStatus is the status of a run.
type RunStatus string

const (
	// RunRunning means that the winner holds its lease, and has not finished.
	RunRunning RunStatus = "running"
	// RunSucceeded means that the run finished without an error.
	RunSucceeded RunStatus = "succeeded"
	// RunFailed means that the run finished with an error.
	RunFailed RunStatus = "failed"
	// RunAbandoned means that the winner died, lost its lease or released it without a result.
	RunAbandoned RunStatus = "abandoned"
)

// RunRecord is the last run of a job.
type RunRecord struct {
	Scheduled time.Time
	// Holder is the user, host, process and label of the winner.
	Holder string
	Token  Token
	// Attempt is 1, plus the number of takeovers.
	Attempt int
	// Started and Ended are measured by the cluster's clock. Ended is zero if the run has not finished.
	Started, Ended time.Time
	Status         RunStatus
	// Error says why the run failed, cut after 400 characters.
	Error string
	// Warning is what the client has logged about the claim, if anything: an earlier time was missed, or its own was skipped
	// and has no success.
	Warning string
}

// SkipReason says why a caller has not won a scheduled time.
type SkipReason string

const (
	// SkipTaken means that this time was already won.
	SkipTaken SkipReason = "taken"
	// SkipSuperseded means that a later time was already won.
	SkipSuperseded SkipReason = "superseded"
	// SkipRunning means that a run for an earlier time is in progress.
	SkipRunning SkipReason = "running"
)

// Skipped is the error of [Client.Once] for a caller that must not run the job. Check for it with errors.As.
type Skipped struct {
	Reason SkipReason
	// Record is the job's last run, which names the winner.
	Record RunRecord
}

func (s *Skipped) Error() string {
	scheduled := s.Record.Scheduled.UTC().Format(time.RFC3339Nano)
	return fmt.Sprintf("the job was skipped (%s): the run for %s was won by %s", s.Reason, scheduled, s.Record.Holder)
}

// JobRun is a run that this process has won. Run the job with [JobRun.Do], which records its result. Until then, the run is
// held like a lock.
type JobRun struct {
	// Record is the record of this run as it started.
	Record RunRecord
	held   *held
}

// Once claims a job for the time for which it was scheduled. One caller wins that time, and no caller wins an earlier
// one afterwards. The others get a [*Skipped] error. All replicas must pass the same time, to the millisecond: take it
// from the schedule, not from the clock. If the context has a deadline, the claim is retried during an outage.
//
// It fails with ErrFailedPrecondition if the time is more than a minute ahead of the cluster's clock. After an error with
// an unknown outcome, the time may have been won, and that run is abandoned.
func (c *Client) Once(ctx context.Context, name string, scheduled time.Time, options ...ClaimOption) (*JobRun, error) {
	claim := &claim{kind: jobClaim}
	if err := claim.with(options); err != nil {
		return nil, err
	}
	request := appending(func(b []byte) []byte {
		// The library rejects 0.
		unixMs := uint64(max(scheduled.UnixMilli(), 0))
		return appendClaimRun(b, name, unixMs, claim.ttl, claim.label, claim.overlap, claim.takeover,
			claim.next, claim.retention, claim.manual)
	})
	var opened opened
	if err := c.wait(ctx, operationOnce, request, &opened); err != nil {
		return nil, err
	}
	if opened.handle == 0 {
		return nil, &opened.lastRun
	}
	held, err := c.hold(&opened)
	if err != nil {
		return nil, err
	}
	return &JobRun{opened.lastRun.Record, held}, nil
}

// Finish records that the run has succeeded or, unless failure is nil, has failed, and releases it. It does so even if
// the context has ended. Only the first call records. It fails with ErrLeaseNotFound if the run had been lost. After any
// error, the run is no longer held.
//
// It waits as long as any request does. After a timeout, the client keeps trying to record the result until it is closed.
func (r *JobRun) Finish(ctx context.Context, failure error) error {
	// The context may be that of the run, which ends as soon as the library has the request.
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
	}
	ctx, cancel := onlyDeadline(ctx)
	defer cancel()
	defer r.held.ask()
	text := ""
	if failure != nil {
		text = failure.Error()
	}
	request := appending(func(b []byte) []byte { return appendFinishRun(b, uint64(r.held.handle), failure != nil, text) })
	err := r.held.client.call(ctx, operationFinish, request, nothing{})
	if err == nil {
		return nil
	}
	if r.IsHeld() || errors.Is(err, ErrClosed) {
		// The queue has not taken the call.
		_ = r.Abandon(ctx)
	}
	return cmp.Or(r.held.native.endWork(), r.held.native.err(), err)
}

// Abandon ends the run without a result, so that a caller with [WithTakeover] repeats it. After Finish or Do, it changes
// nothing. It fails as [Lock.Release] does.
func (r *JobRun) Abandon(ctx context.Context) error { return r.held.release(ctx) }

// Token returns the fencing token, which is greater than that of every earlier run.
func (r *JobRun) Token() Token { return r.held.token }

// Lease returns the lease behind the run. Keys attached to it are deleted when the run ends.
func (r *JobRun) Lease() LeaseID { return r.held.lease }

// IsHeld reports whether the run is held. It never waits, and sees an expiry even right after the process was paused.
func (r *JobRun) IsHeld() bool { return r.held.state() == Held }

// State returns whether the run is held, released or lost. It never waits.
func (r *JobRun) State() HoldState { return r.held.state() }

// LossReason returns why the run was lost, or "" if it was not.
func (r *JobRun) LossReason() LossReason { return r.held.lossReason() }

// Lost returns a channel that is closed when the run is lost or has ended.
func (r *JobRun) Lost() <-chan struct{} { return r.held.done() }

// Context returns a context for the job, as [Lock.Context] does.
func (r *JobRun) Context(parent context.Context) context.Context { return r.held.context(parent) }

// StillHeld returns the condition that the run is still held, as [Lock.StillHeld] does.
func (r *JobRun) StillHeld() Condition { return r.held.stillHeld() }

func (s *Skipped) read(b []byte) error {
	m, err := readLastRun(b)
	s.Reason, s.Record = SkipReason(m.skipReason), recordOf(m)
	return err
}

func recordOf(m lastRunMessage) RunRecord {
	return RunRecord{
		Scheduled: time.UnixMilli(int64(m.scheduledMs)),
		Holder:    string(m.holder),
		Token:     Token{Epoch: m.epoch, Revision: Revision(m.revision)},
		Attempt:   int(m.attempt),
		Started:   time.UnixMilli(int64(m.startedMs)),
		Ended:     timeOrZero(m.endedMs),
		Status:    RunStatus(m.status),
		Error:     string(m.error),
		Warning:   string(m.warning),
	}
}

// The library sends 0 for no time.
func timeOrZero(unixMs uint64) time.Time {
	if unixMs == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(unixMs))
}
