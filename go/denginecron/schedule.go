package denginecron

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-co-op/gocron/v2"
)

// ErrNoSharedTime means that replicas could not agree on the time of a run, which is therefore skipped. That applies to
// random durations, "@every", intervals of several days, weeks or months, and jobs that share a name. Except for
// duration jobs, it also applies to a run that is not due, as after RunNow. An [Elector] supports all of these.
var ErrNoSharedTime = errors.New("denginecron: the run has no scheduled time that all replicas share")

// Timers follow the monotonic clock, so they can fire a little early by the wall clock.
const earlyMax = 100 * time.Millisecond

// sharedTime returns the time by which all replicas know the run that is due.
func sharedTime(job gocron.Job, now time.Time) (time.Time, error) {
	isFixed := false
	switch schedule := job.Schedule().(type) {
	case gocron.DurationJobSchedule:
		due, err := lastDue(job, now)
		if due.IsZero() {
			due = now
		}
		return due.Add(-(time.Duration(due.UnixNano()) % schedule.Duration)), err
	case gocron.CronJobSchedule:
		isFixed = !strings.Contains(schedule.Crontab, "@every")
	case gocron.DailyJobSchedule:
		isFixed = schedule.Interval == 1
	case gocron.WeeklyJobSchedule:
		isFixed = schedule.Interval == 1
	case gocron.MonthlyJobSchedule:
		isFixed = schedule.Interval == 1
	case gocron.OneTimeJobSchedule:
		isFixed = true
	}
	if !isFixed {
		return time.Time{}, fmt.Errorf("%w: use a DurationJob, or a CronJob without @every", ErrNoSharedTime)
	}
	due, err := lastDue(job, now.Add(earlyMax))
	// Schedules have whole seconds. A job that starts immediately lists the time at which this replica started.
	if err == nil && (due.IsZero() || due.Nanosecond() != 0) {
		err = fmt.Errorf("%w: the job is not due; call its function to run it outside its schedule", ErrNoSharedTime)
	}
	return due, err
}

// lastDue returns the latest time up to now that the scheduler still lists, or zero. The scheduler drops past times
// after it has asked for a lock. In singleton mode, the list begins with the times that a long run has displaced.
func lastDue(job gocron.Job, now time.Time) (time.Time, error) {
	for count := 2; ; count *= 2 {
		times, err := job.NextRuns(count)
		times = slices.DeleteFunc(times, now.Before)
		if len(times) == 0 {
			return time.Time{}, err
		}
		if len(times) < count {
			return times[len(times)-1], nil
		}
	}
}
