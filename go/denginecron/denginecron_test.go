package denginecron_test

import (
	"context"
	"errors"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginecron"
	"d-engine.example/d-engine.git/go/denginetest"
	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/jonboulle/clockwork"
)

var (
	noon   = time.Date(2020, 1, 1, 12, 0, 0, 0, time.UTC)
	errRan = errors.New("the job ran")
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// fire starts a replica a minute before noon, and advances its clock. It returns errRan, or the locker's error.
func fire(t *testing.T, client *dengine.Client, schedule gocron.JobDefinition, by time.Duration, options ...gocron.JobOption) error {
	clock := clockwork.NewFakeClockAt(noon.Add(-time.Minute + time.Millisecond))
	locker := &denginecron.Locker{Client: client, Clock: clock}
	scheduler := must(locker.NewScheduler(gocron.WithLocation(time.UTC)))
	defer scheduler.Shutdown()
	result := make(chan error, 1)
	listener := gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { result <- err }))
	task := gocron.NewTask(func() error { result <- errRan; return errRan })
	must(scheduler.NewJob(schedule, task, append(options, gocron.WithName("job"), listener)...))
	scheduler.Start()
	must(0, clock.BlockUntilContext(t.Context(), 1))
	clock.Advance(by)
	return <-result
}

func TestLateReplicaSkipsTheFailedRun(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	for name, schedule := range map[string]gocron.JobDefinition{
		"cron":     gocron.CronJob("0 12 * * *", false),
		"daily":    gocron.DailyJob(1, gocron.NewAtTimes(gocron.NewAtTime(12, 0, 0))),
		"duration": gocron.DurationJob(time.Hour),
		"one time": gocron.OneTimeJob(gocron.OneTimeJobStartDateTime(noon.Add(time.Microsecond))),
	} {
		client := client.Namespace(name)
		if err := fire(t, client, schedule, 2*time.Minute); err != errRan {
			t.Fatalf("%s: %v", name, err)
		}
		var skipped *dengine.Skipped
		err := fire(t, client, schedule, 30*time.Minute, gocron.WithSingletonMode(gocron.LimitModeReschedule))
		if !errors.As(err, &skipped) || !skipped.Record.Scheduled.Equal(noon) || skipped.Record.Error != errRan.Error() {
			t.Fatalf("%s: %#v", name, err)
		}
		if expires := must(client.Get(t.Context(), "once/job@last")).KV.Lease != 0; expires != (name == "one time") {
			t.Errorf("%s: the record expires: %v", name, expires)
		}
	}
}

func TestRunsWithoutASharedTimeAreRejected(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	for _, schedule := range []gocron.JobDefinition{
		gocron.CronJob("0 12 * * *", false),
		gocron.CronJob("@every 1h", false),
		gocron.DurationRandomJob(time.Minute, time.Hour),
	} {
		err := fire(t, client, schedule, 0, gocron.WithStartAt(gocron.WithStartImmediately()))
		if !errors.Is(err, denginecron.ErrNoSharedTime) {
			t.Errorf("%v: %v", schedule, err)
		}
	}
}

func TestEveryManualRunStarts(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	for _, schedule := range []gocron.JobDefinition{gocron.DurationJob(time.Hour), gocron.CronJob("0 3 * * *", false)} {
		locker := &denginecron.Locker{Client: client, Clock: clockwork.NewFakeClockAt(noon.Add(time.Minute))}
		scheduler, ran := must(locker.NewScheduler()), make(chan bool)
		task := gocron.NewTask(func() { ran <- locker.Run("job") != nil })
		must(0, scheduler.RemoveJob(must(scheduler.NewJob(schedule, task, gocron.WithName("job"))).ID()))
		job := must(scheduler.NewJob(schedule, task, gocron.WithName("job")))
		// The handle from before an update stays valid.
		must(scheduler.Update(job.ID(), schedule, task, gocron.WithName("job")))
		scheduler.Start()
		for _, job := range append(scheduler.Jobs(), job) {
			// It has a short timeout.
			for job.RunNow() != nil {
			}
		}
		if first, second := <-ran, <-ran; !first || !second {
			t.Error("a manual run has no token")
		}
		must(0, scheduler.Shutdown())
	}
}

func TestIntervalFromCompletionAnnouncesNoNextTime(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	if err := fire(t, client, gocron.DurationJob(time.Hour), 2*time.Minute, gocron.WithIntervalFromCompletion()); err != errRan {
		t.Fatal(err)
	}
	later := must(client.Once(t.Context(), "job", noon.Add(2*time.Hour), dengine.WithOverlap()))
	defer later.Abandon(t.Context())
	if later.Record.Warning != "" {
		t.Error(later.Record.Warning)
	}
}

func TestRunsOverlapExceptInSingletonMode(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	elsewhere := must(client.Once(t.Context(), "singleton", noon.Add(-time.Hour), dengine.WithHolderTTL(time.Hour)))
	defer elsewhere.Abandon(t.Context())
	clock := clockwork.NewFakeClockAt(noon.Add(time.Minute))
	scheduler := must((&denginecron.Locker{Client: client, Clock: clock, Overlap: true}).NewScheduler())
	defer scheduler.Shutdown()
	results := map[string]chan error{"plain": make(chan error, 2), "singleton": make(chan error, 2)}
	listener := gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, name string, err error) { results[name] <- err }))
	for name, mode := range map[string]gocron.JobOption{"plain": listener, "singleton": gocron.WithSingletonMode(gocron.LimitModeWait)} {
		task := gocron.NewTask(func(ctx context.Context) { results[name] <- errRan; <-ctx.Done() })
		must(scheduler.NewJob(gocron.DurationJob(time.Hour), task, gocron.WithName(name), listener, mode))
	}
	scheduler.Start()
	for range 2 {
		must(0, clock.BlockUntilContext(t.Context(), 2))
		clock.Advance(time.Hour)
		if plain, singleton := <-results["plain"], <-results["singleton"]; plain != errRan || !errors.As(singleton, new(*dengine.Skipped)) {
			t.Fatal(plain, singleton)
		}
	}
}

func TestElectorCampaignsAgainAndResigns(t *testing.T) {
	client := denginetest.Start(t).Client(t)
	election := client.Election("scheduler")
	elector := denginecron.NewElector(election, dengine.WithHolderTTL(time.Hour))
	awaitLeadership := func() {
		for must(election.Leader(t.Context())) == nil || elector.IsLeader(t.Context()) != nil {
		}
	}
	awaitLeadership()
	for lease, err := range client.Leases(t.Context()) {
		must(client.Revoke(t.Context(), must(lease, err).ID))
	}
	awaitLeadership()
	elector.Close()
	if elector.IsLeader(t.Context()) == nil {
		t.Error("a closed elector leads")
	}
	must(election.Campaign(t.Context(), nil))
}
