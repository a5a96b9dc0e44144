// Package denginecron coordinates the replicas of a gocron scheduler through d-engine. It is a module of its own, so
// that the client does not depend on gocron.
package denginecron

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/jonboulle/clockwork"
)

// ErrRunning means that the previous run of the job has not ended in this process.
var ErrRunning = errors.New("denginecron: the previous run has not ended")

const (
	// A claim is never cut short within this time, in which it outlasts a failover.
	failover = 5 * time.Second
	// How long the claim of a job's last time is retried.
	retryMax = 24 * time.Hour
	// How long the keys of a one-time job stay.
	retention = 7 * retryMax
)

// Locker is a [gocron.Locker] that runs each scheduled time of a job on only one replica, at most once. Every replica
// must give the job the same name and schedule. A duration job runs once in each interval since 1970.
//
// gocron passes no scheduled time, so the locker asks the scheduler, which [Locker.NewScheduler] must have created.
type Locker struct {
	// Client is required.
	Client *dengine.Client
	// Options are passed to [dengine.Client.Once].
	Options []dengine.ClaimOption
	// Clock takes the place of [gocron.WithClock]. Default: the system's clock.
	Clock clockwork.Clock
	// Overlap lets a run start while earlier ones are in progress, as gocron does without a locker, unless the job is in
	// singleton mode. Without it, runs of a job never overlap within one process.
	Overlap bool

	scheduler *scheduler
	mutex     sync.Mutex
	// The runs that this process claims or holds, by job, oldest first.
	locks map[string][]*lock
	// The errors of the runs that gocron is about to unlock, by job.
	failures map[string][]error
}

// NewScheduler creates the one scheduler of this locker.
//
// It records the errors of jobs through a global [gocron.AfterJobRunsWithError] listener. If you replace that listener,
// call [Locker.RecordFailure] from yours, or failed runs are recorded as succeeded.
func (l *Locker) NewScheduler(options ...gocron.SchedulerOption) (gocron.Scheduler, error) {
	if l.Client == nil || l.scheduler != nil {
		return nil, errors.New("denginecron: each scheduler needs a new Locker with a Client")
	}
	if l.Clock == nil {
		l.Clock = clockwork.NewRealClock()
	}
	listener := gocron.WithGlobalJobOptions(gocron.WithEventListeners(gocron.AfterJobRunsWithError(l.RecordFailure)))
	own := []gocron.SchedulerOption{gocron.WithDistributedLocker(l), gocron.WithClock(l.Clock), listener}
	inner, err := gocron.NewScheduler(slices.Concat(own, options)...)
	if err != nil {
		return nil, err
	}
	l.locks, l.failures = map[string][]*lock{}, map[string][]error{}
	l.scheduler = &scheduler{Scheduler: inner, byName: map[string][]*job{}, byID: map[uuid.UUID]*job{}}
	return l.scheduler, nil
}

// Lock claims the time for which the job is due, and retries in an outage until the next time is due. After RunNow, it
// waits for its turn. A replica that loses gets a [*dengine.Skipped] or [ErrRunning]. gocron drops errors, so they are
// logged with [slog], unless the time is running or has succeeded elsewhere.
func (l *Locker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	held, err := l.acquire(ctx, name)
	if err != nil && !errors.As(err, new(*dengine.Skipped)) {
		level := slog.LevelError
		if errors.Is(err, ErrRunning) || ctx.Err() != nil {
			level = slog.LevelWarn
		}
		slog.Log(ctx, level, "d-engine skips a run", "job", name, "error", err)
	}
	return held, err
}

func (l *Locker) acquire(ctx context.Context, name string) (gocron.Lock, error) {
	if l.scheduler == nil {
		return nil, fmt.Errorf("%w: create the scheduler with Locker.NewScheduler", ErrNoSharedTime)
	}
	job, err := l.scheduler.find(name)
	if err != nil {
		return nil, err
	}
	turn, err := job.turn(l.Clock.Now())
	if err != nil {
		return nil, err
	}
	held := &lock{locker: l, name: name, left: make(chan struct{})}
	var options []dengine.ClaimOption
	if !job.countsFromCompletion {
		options = append(options, dengine.WithNextTime(turn.next))
	}
	if _, ok := job.Schedule().(gocron.OneTimeJobSchedule); ok && turn.next.IsZero() {
		options = append(options, dengine.WithRetention(retention))
	}
	earlier := held.enter()
	if l.Overlap && !job.isSingleton {
		earlier, options = nil, append(options, dengine.WithOverlap())
	}
	for _, other := range earlier {
		if turn.isManual {
			select {
			case <-other.left:
				continue
			case <-ctx.Done():
			}
		}
		held.leave()
		return nil, ErrRunning
	}
	run, err := l.claim(ctx, name, turn, append(options, l.Options...))
	if err == nil {
		if err = run.Begin(); err != nil {
			_ = run.Abandon(ctx)
		}
	}
	if err != nil {
		held.leave()
		return nil, err
	}
	held.run.Store(run)
	return held, nil
}

func (l *Locker) claim(job context.Context, name string, turn turn, options []dengine.ClaimOption) (*dengine.JobRun, error) {
	// A shutdown that cancelled a claim in flight could abandon the time for all replicas.
	ctx, cancel := context.WithCancel(context.WithoutCancel(job))
	defer cancel()
	defer context.AfterFunc(job, func() { time.AfterFunc(failover, cancel) })()
	// gocron sets the timer for the next time only after the claim has ended.
	timeout := turn.left - time.Second/2
	if turn.next.IsZero() {
		timeout = retryMax
	}
	if timeout > failover {
		var stop context.CancelFunc
		ctx, stop = context.WithTimeout(ctx, timeout)
		defer stop()
	}
	if turn.isManual {
		options = append(options, dengine.WithManual())
	}
	defer time.AfterFunc(failover/2, func() { l.warnOfOutage(ctx, name) }).Stop()
	var skipped *dengine.Skipped
	run, err := l.Client.Once(ctx, name, turn.scheduled, options...)
	if turn.isManual && errors.As(err, &skipped) {
		// Another run has the same millisecond. An earlier time is moved behind that run.
		run, err = l.Client.Once(ctx, name, turn.scheduled.Add(-time.Millisecond), options...)
	}
	if errors.Is(err, dengine.ErrCancelled) && ctx.Err() == context.DeadlineExceeded {
		// The error of a cancellation says that no action is needed.
		err = fmt.Errorf("denginecron: the claim timed out; check that the cluster is reachable: %w", ctx.Err())
	}
	return run, err
}

// warnOfOutage logs why a claim is slow, unless the claim only waits for another run. Otherwise wrong endpoints would
// show only when the retries end.
func (l *Locker) warnOfOutage(claim context.Context, name string) {
	ctx, cancel := context.WithTimeout(claim, failover/2)
	defer cancel()
	if _, err := l.Client.Get(ctx, "once/"+name+"@last"); err != nil && claim.Err() == nil {
		slog.Warn("d-engine: delayed, because the claim is still waiting for the cluster", "job", name, "error", err)
	}
}

// Run returns the run of a job, with its fencing token and scheduled time, or nil if this process is not running it. Of
// overlapping runs it returns the latest, so call it when the job starts.
func (l *Locker) Run(name string) *dengine.JobRun {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for _, held := range slices.Backward(l.locks[name]) {
		if run := held.run.Load(); run != nil {
			return run
		}
	}
	return nil
}

// RecordFailure marks the run of a job that ends next as failed. It is a listener for [gocron.AfterJobRunsWithError].
func (l *Locker) RecordFailure(_ uuid.UUID, name string, failure error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if len(l.failures[name]) < len(l.locks[name]) {
		l.failures[name] = append(l.failures[name], failure)
	}
}

type lock struct {
	locker *Locker
	name   string
	// Nil during the claim.
	run  atomic.Pointer[dengine.JobRun]
	left chan struct{}
}

// enter lists the lock, and returns the job's earlier ones.
func (l *lock) enter() []*lock {
	l.locker.mutex.Lock()
	defer l.locker.mutex.Unlock()
	earlier := l.locker.locks[l.name]
	l.locker.locks[l.name] = append(earlier, l)
	return slices.Clone(earlier)
}

func (l *lock) leave() {
	l.locker.mutex.Lock()
	defer l.locker.mutex.Unlock()
	locks := l.locker.locks
	locks[l.name] = slices.DeleteFunc(locks[l.name], func(other *lock) bool { return other == l })
	if len(locks[l.name]) == 0 {
		delete(locks, l.name)
		delete(l.locker.failures, l.name)
	}
	close(l.left)
}

func (l *lock) Unlock(ctx context.Context) error {
	run := l.run.Swap(nil)
	if run == nil {
		return nil
	}
	defer l.leave()
	var failure error
	l.locker.mutex.Lock()
	if failures := l.locker.failures[l.name]; len(failures) > 0 {
		failure, l.locker.failures[l.name] = failures[0], failures[1:]
	}
	l.locker.mutex.Unlock()
	err := run.Finish(ctx, failure)
	if err != nil {
		slog.Error("d-engine cannot record the end of a run", "job", l.name, "error", err)
	}
	return err
}
