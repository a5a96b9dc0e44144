package dengine

import (
	"cmp"
	"context"
	"time"
)

// Job is a job that has run with [Client.Once].
type Job struct {
	Name string
	// LastRun is its last run, which has no Warning.
	LastRun RunRecord
	// LastSuccess is when a run last finished without an error. It is zero if none has.
	LastSuccess time.Time
	// Missed are its latest ten scheduled times without a result, oldest first.
	Missed []*MissedRun
}

// MissedRun is a scheduled time that has no result.
type MissedRun struct {
	Scheduled time.Time
	Reason    MissReason
}

// MissReason says why a scheduled time has no result. Later versions may add reasons.
type MissReason string

const (
	// MissAbandoned means that the winner died, lost its lease or released it without a result.
	MissAbandoned MissReason = "abandoned"
	// MissBlocked means that a run for an earlier time was in progress.
	MissBlocked MissReason = "blocked"
	// MissUnclaimed means that no caller claimed a time that [WithNextTime] had announced.
	MissUnclaimed MissReason = "unclaimed"
)

// Jobs reads the jobs whose names begin with prefix, ordered by name and all as of one revision. An empty prefix selects all
// jobs.
func (c *Client) Jobs(ctx context.Context, prefix string) ([]*Job, error) {
	found, err := ask[jobsResponse](ctx, c, operationJobs, appending(func(b []byte) []byte { return appendListJobs(b, prefix) }))
	if err != nil {
		return nil, err
	}
	return found.jobs, nil
}

type jobsResponse struct{ jobs []*Job }

func (r *jobsResponse) read(b []byte) error {
	m, err := readJobs(b)
	return cmp.Or(err, readAll(m.jobs, &r.jobs))
}

func (j *Job) read(b []byte) error {
	m, err := readJob(b)
	last, malformed := readLastRun(m.lastRun)
	*j = Job{Name: string(m.name), LastRun: recordOf(last), LastSuccess: timeOrZero(m.lastSuccessMs)}
	return cmp.Or(err, malformed, readAll(m.missed, &j.Missed))
}

func (r *MissedRun) read(b []byte) error {
	m, err := readMissedRun(b)
	*r = MissedRun{Scheduled: time.UnixMilli(int64(m.scheduledMs)), Reason: MissReason(m.reason)}
	return err
}
