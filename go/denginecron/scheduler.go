package denginecron

import (
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
)

// scheduler notes what gocron does not tell a locker: which job has a name, and whether a user has started it.
type scheduler struct {
	gocron.Scheduler
	// Held while a job is added, because the job may fire before NewJob returns.
	adding sync.RWMutex
	mutex  sync.Mutex
	// May include jobs that were removed since the last prune.
	byName map[string][]*job
	byID   map[uuid.UUID]*job
	// Pruning lists all jobs, so it waits until the number of names has doubled.
	pruneAt int
}

func (s *scheduler) NewJob(definition gocron.JobDefinition, task gocron.Task, options ...gocron.JobOption) (gocron.Job, error) {
	return s.add(definition, options, func(options []gocron.JobOption) (gocron.Job, error) {
		return s.Scheduler.NewJob(definition, task, options...)
	})
}

func (s *scheduler) Update(id uuid.UUID, definition gocron.JobDefinition, task gocron.Task, options ...gocron.JobOption) (gocron.Job, error) {
	return s.add(definition, options, func(options []gocron.JobOption) (gocron.Job, error) {
		return s.Scheduler.Update(id, definition, task, options...)
	})
}

func (s *scheduler) add(definition gocron.JobDefinition, options []gocron.JobOption, create func([]gocron.JobOption) (gocron.Job, error)) (gocron.Job, error) {
	s.adding.Lock()
	defer s.adding.Unlock()
	added, isOurs := &job{triggers: &triggers{}}, true
	last := afterOptions(func(isSet func(string) bool, now time.Time) gocron.JobOption {
		added.isSingleton, isOurs = isSet("singletonMode"), !isSet("disabledLocker") && !isSet("locker")
		added.countsFromCompletion = isSet("intervalFromCompletion")
		// A timer that counts from the start of the process would leave out an interval in a rolling deployment.
		if interval := intervalOf(definition); interval > 0 && isOurs && !isSet("startTime") {
			return gocron.WithStartAt(gocron.WithStartDateTimePast(floor(now.Round(0), interval)))
		}
		return gocron.WithEventListeners()
	})
	created, err := create(append(slices.Clip(options), last))
	if err != nil || created == nil {
		return created, err
	}
	added.Job = created
	if isOurs && !hasSharedTimes(created.Schedule()) {
		slog.Error("d-engine will skip the scheduled runs of a job", "job", created.Name(), "error", errSchedule)
	}
	s.mutex.Lock()
	if old, ok := s.byID[created.ID()]; ok {
		added.triggers = old.triggers
	}
	s.byID[created.ID()] = added
	others := slices.DeleteFunc(slices.Clone(s.byName[created.Name()]), func(old *job) bool { return old.ID() == created.ID() })
	s.byName[created.Name()] = append(others, added)
	mustPrune := len(others) > 0 || len(s.byName) > s.pruneAt
	s.mutex.Unlock()
	if mustPrune {
		s.prune()
	}
	return added, nil
}

func (s *scheduler) Jobs() []gocron.Job {
	jobs := s.Scheduler.Jobs()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for index, listed := range jobs {
		if known, ok := s.byID[listed.ID()]; ok {
			jobs[index] = known
		}
	}
	return jobs
}

func (s *scheduler) named(name string) []*job {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.byName[name]
}

func (s *scheduler) find(name string) (*job, error) {
	s.adding.RLock()
	defer s.adding.RUnlock()
	if len(s.named(name)) > 1 {
		s.prune()
	}
	jobs := s.named(name)
	if len(jobs) != 1 {
		return nil, fmt.Errorf("%w: %d jobs are named %q; use gocron.WithName", ErrNoSharedTime, len(jobs), name)
	}
	return jobs[0], nil
}

// prune forgets the jobs that were removed. The caller holds s.adding.
func (s *scheduler) prune() {
	byName, byID := map[string][]*job{}, map[uuid.UUID]*job{}
	for _, listed := range s.Jobs() {
		if known, ok := listed.(*job); ok {
			byName[known.Name()] = append(byName[known.Name()], known)
			byID[known.ID()] = known
		}
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.byName, s.byID, s.pruneAt = byName, byID, 2*len(byName)
}

// afterOptions returns an option that depends on the options before it. gocron has no accessors for those, so isSet
// reads the field of that name. A field that gocron no longer has counts as set, which turns off what depends on it.
func afterOptions[Option ~func(Job, time.Time) error, Job any](choose func(isSet func(string) bool, now time.Time) Option) Option {
	return func(job Job, now time.Time) error {
		isSet := func(name string) bool {
			field := reflect.Indirect(reflect.ValueOf(job)).FieldByName(name)
			return !field.IsValid() || !field.IsZero()
		}
		return choose(isSet, now)(job, now)
	}
}

// intervalOf returns the argument of gocron.DurationJob, or 0 for any other definition.
func intervalOf(definition gocron.JobDefinition) time.Duration {
	if reflect.TypeOf(definition) == reflect.TypeOf(gocron.DurationJob(0)) {
		if field := reflect.Indirect(reflect.ValueOf(definition)).FieldByName("duration"); field.CanInt() {
			return time.Duration(field.Int())
		}
	}
	return 0
}
