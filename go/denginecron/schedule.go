package denginecron

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"
)

// ErrNoSharedTime means that replicas could not agree on the time of a run, which is therefore skipped. That applies to
// random durations, "@every", intervals of several days, weeks or months, and jobs that share a name. Except for
// duration jobs, it also applies to a run that starts immediately. An [Elector] supports all of these.
var ErrNoSharedTime = errors.New("denginecron: the run has no scheduled time that all replicas share")

var errSchedule = fmt.Errorf("%w: use a DurationJob, or a CronJob without @every", ErrNoSharedTime)

// Timers follow the monotonic clock, so they can fire a little early by the wall clock.
const earlyMax = 100 * time.Millisecond

// How often a busy scheduler is asked for a job's times. Each attempt takes a second.
const attemptsMax = 10

type job struct {
	gocron.Job
	isSingleton bool
	// Its next time depends on how long a run takes, and cannot be announced.
	countsFromCompletion bool
	*triggers
}

// triggers is shared by the versions of a job, because the handle from before an Update stays valid.
type triggers struct {
	mutex sync.Mutex
	// The latest time for which the job has fired.
	fired time.Time
	// The calls of RunNow that have not reached the locker.
	requested int
}

func (j *job) RunNow() error {
	j.request(1)
	err := j.Job.RunNow()
	if err != nil {
		j.request(-1)
	}
	return err
}

func (j *job) request(count int) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	j.requested = max(j.requested+count, 0)
}

// turn is a run for which gocron asks the locker.
type turn struct {
	// The times by which all replicas know this run and the next one. next is zero if there is none.
	scheduled, next time.Time
	// The time until the job fires again in this process.
	left     time.Duration
	isManual bool
}

func (j *job) turn(now time.Time) (turn, error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	interval, early := time.Duration(0), earlyMax
	if schedule, ok := j.Schedule().(gocron.DurationJobSchedule); ok {
		interval, early = schedule.Duration, min(early, schedule.Duration/10)
	}
	due, next, err := j.timesAround(now.Add(early))
	if err != nil {
		return turn{}, err
	}
	// If the timer and RunNow coincide, either of their calls may take the scheduled time.
	if j.requested > 0 && !due.After(j.fired) {
		j.requested--
		// An interval is claimed by its start, and this run must sort before the next one.
		return turn{scheduled: now.Add(-next.Sub(floor(next, interval))), isManual: true}, nil
	}
	if due.IsZero() && interval > 0 {
		due = now
	}
	j.fired = due
	if !hasSharedTimes(j.Schedule()) {
		return turn{}, errSchedule
	}
	if due.IsZero() {
		return turn{}, fmt.Errorf("%w: the job has fired, but the scheduler lists no time that is due", ErrNoSharedTime)
	}
	// Calendars have whole seconds. A job that starts immediately lists the time at which this replica started, so each
	// replica would win a run of its own.
	oneTime, _ := j.Schedule().(gocron.OneTimeJobSchedule)
	if interval == 0 && due.Nanosecond() != 0 && !slices.ContainsFunc(oneTime.StartAt, due.Equal) {
		return turn{}, fmt.Errorf("%w: call RunNow to run the job when each replica starts", ErrNoSharedTime)
	}
	return turn{scheduled: floor(due, interval), next: floor(next, interval), left: next.Sub(now)}, nil
}

// timesAround returns the latest time up to now that the scheduler still lists, and the one after it. Each may be zero.
// The scheduler drops past times after it has asked for a lock. In singleton mode, the list begins with the times that
// a long run has displaced.
func (j *job) timesAround(now time.Time) (due, next time.Time, err error) {
	for count, attempts := 2, 1; ; {
		times, err := j.NextRuns(count)
		if errors.Is(err, gocron.ErrSchedulerBusy) && attempts < attemptsMax {
			attempts++
			continue
		}
		for _, listed := range times {
			if listed.After(now) {
				return due, listed, nil
			}
			due = listed
		}
		if len(times) < count {
			return due, time.Time{}, err
		}
		count *= 2
	}
}

func hasSharedTimes(schedule gocron.JobSchedule) bool {
	switch schedule := schedule.(type) {
	case gocron.CronJobSchedule:
		return !strings.Contains(schedule.Crontab, "@every")
	case gocron.DailyJobSchedule:
		return schedule.Interval == 1
	case gocron.WeeklyJobSchedule:
		return schedule.Interval == 1
	case gocron.MonthlyJobSchedule:
		return schedule.Interval == 1
	case gocron.DurationJobSchedule, gocron.OneTimeJobSchedule:
		return true
	}
	return false
}

// floor rounds down to a multiple of the interval since 1970, unless either is zero.
func floor(moment time.Time, interval time.Duration) time.Time {
	if moment.IsZero() || interval == 0 {
		return moment
	}
	return moment.Add(-(time.Duration(moment.UnixNano()) % interval))
}
