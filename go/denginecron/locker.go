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

	dengine "d-engine.example/d-engine.git/go"
	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/jonboulle/clockwork"
)

// ErrRunning means that the previous run of the job has not ended in this process.
var ErrRunning = errors.New("denginecron: the previous run has not ended")

// Locker is a [gocron.Locker] that runs each scheduled time of a job on only one replica, at most once. Every replica
// must give the job the same name and schedule. A duration job runs once in each interval since 1970.
//
// gocron passes no scheduled time, so the locker asks the scheduler, which [Locker.NewScheduler] must have created.
type Locker struct {
	// Client is required.
	Client *dengine.Client
	// Options are passed to [dengine.Client.Once]. Runs of a job never overlap within one process.
	Options []dengine.ClaimOption
	// Clock takes the place of [gocron.WithClock]. Default: the system's clock.
	Clock clockwork.Clock

	scheduler gocron.Scheduler
	// The *dengine.JobRun of each job that this process runs, or nil while it claims one.
	runs sync.Map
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
	var err error
	l.scheduler, err = gocron.NewScheduler(slices.Concat(own, options)...)
	return l.scheduler, err
}

// Lock claims the time for which the job is due. A replica that loses gets a [*dengine.Skipped] or [ErrRunning]. Other
// errors, such as [ErrNoSharedTime] and those of an outage, are also logged with [slog], because gocron drops them.
func (l *Locker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	if _, isRunning := l.runs.LoadOrStore(name, nil); isRunning {
		return nil, ErrRunning
	}
	run, err := l.claim(ctx, name)
	if err != nil {
		l.runs.Delete(name)
		if !errors.As(err, new(*dengine.Skipped)) && ctx.Err() == nil {
			slog.Error("d-engine skips a run", "job", name, "error", err)
		}
		return nil, err
	}
	l.runs.Store(name, run)
	return lock{l, name}, nil
}

func (l *Locker) claim(ctx context.Context, name string) (*dengine.JobRun, error) {
	if l.scheduler == nil {
		return nil, fmt.Errorf("%w: create the scheduler with Locker.NewScheduler", ErrNoSharedTime)
	}
	jobs := slices.DeleteFunc(l.scheduler.Jobs(), func(job gocron.Job) bool { return job.Name() != name })
	if len(jobs) != 1 {
		return nil, fmt.Errorf("%w: %d jobs are named %q; use gocron.WithName", ErrNoSharedTime, len(jobs), name)
	}
	scheduled, err := sharedTime(jobs[0], l.Clock.Now())
	if err != nil {
		return nil, err
	}
	return l.Client.Once(ctx, name, scheduled, l.Options...)
}

// Run returns the run of a job, with its fencing token and scheduled time, or nil if this process is not running it.
func (l *Locker) Run(name string) *dengine.JobRun {
	value, _ := l.runs.Load(name)
	run, _ := value.(*dengine.JobRun)
	return run
}

// RecordFailure ends the run of a job as failed. It is a listener for [gocron.AfterJobRunsWithError].
func (l *Locker) RecordFailure(_ uuid.UUID, name string, failure error) {
	_ = l.finish(context.Background(), name, failure)
}

func (l *Locker) finish(ctx context.Context, name string, failure error) error {
	run := l.Run(name)
	if run == nil {
		return nil
	}
	// Unlock must not record a success after a failure that could not be recorded.
	l.runs.Store(name, nil)
	err := run.Finish(ctx, failure)
	if err != nil {
		slog.Error("d-engine cannot record the end of a run", "job", name, "error", err)
	}
	return err
}

type lock struct {
	locker *Locker
	name   string
}

func (l lock) Unlock(ctx context.Context) error {
	defer l.locker.runs.Delete(l.name)
	return l.locker.finish(ctx, l.name, nil)
}
