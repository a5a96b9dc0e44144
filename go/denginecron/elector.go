package denginecron

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"

	dengine "d-engine.example/d-engine.git/go"
)

// ErrNotElected means that this replica does not lead the election.
var ErrNotElected = errors.New("denginecron: this replica is not the leader")

// Elector is a [github.com/go-co-op/gocron/v2.Elector] that lets one replica at a time start jobs.
//
// It knows nothing about scheduled times. No job runs between the death of the leader and the end of its TTL, and a new
// leader whose clock is late can repeat a run. A [Locker] has neither problem.
type Elector struct {
	leadership atomic.Pointer[dengine.Leadership]
	stop       context.CancelFunc
	stopped    chan struct{}
}

// NewElector campaigns in the background with [dengine.Election.Lead], until the elector or its client is closed. An error
// that cannot pass, such as an invalid TTL, is logged with [slog].
func NewElector(election *dengine.Election, options ...dengine.ClaimOption) *Elector {
	ctx, stop := context.WithCancel(context.Background())
	elector := &Elector{stop: stop, stopped: make(chan struct{})}
	go func() {
		defer close(elector.stopped)
		host, _ := os.Hostname()
		err := election.Lead(ctx, fmt.Appendf(nil, "%s, process %d", host, os.Getpid()), elector.lead, options...)
		if ctx.Err() == nil && !errors.Is(err, dengine.ErrClosed) {
			slog.Error("d-engine cannot campaign for the scheduler", "error", err)
		}
	}()
	return elector
}

func (e *Elector) lead(ctx context.Context, leadership *dengine.Leadership) error {
	e.leadership.Store(leadership)
	<-ctx.Done()
	return ctx.Err()
}

// IsLeader returns nil if this replica leads, and otherwise [ErrNotElected]. It sends no request.
func (e *Elector) IsLeader(context.Context) error {
	if leadership := e.leadership.Load(); leadership != nil && leadership.IsLeader() {
		return nil
	}
	return ErrNotElected
}

// Close resigns and stops campaigning. Shut the scheduler down first, so that its jobs have ended.
func (e *Elector) Close() {
	e.stop()
	<-e.stopped
}
