package denginecron_test

import (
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
		"one time": gocron.OneTimeJob(gocron.OneTimeJobStartDateTime(noon)),
	} {
		client := client.Namespace(name)
		if err := fire(t, client, schedule, time.Hour); err != errRan {
			t.Fatalf("%s: %v", name, err)
		}
		var skipped *dengine.Skipped
		err := fire(t, client, schedule, 90*time.Minute, gocron.WithSingletonMode(gocron.LimitModeReschedule))
		if !errors.As(err, &skipped) || !skipped.Record.Scheduled.Equal(noon) || skipped.Record.Error != errRan.Error() {
			t.Fatalf("%s: %#v", name, err)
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
