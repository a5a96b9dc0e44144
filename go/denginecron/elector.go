package denginecron

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// ErrNotElected means that this replica does not lead the election.
var ErrNotElected = errors.New("denginecron: this replica is not the leader")

const retryPause = time.Second

// Elector is a [github.com/go-co-op/gocron/v2.Elector] that lets one replica at a time start jobs.
//
// It knows nothing about scheduled times. No job runs between the death of the leader and the end of its TTL, and a new
// leader whose clock is late can repeat a run. A [Locker] has neither problem.
type Elector struct {
	leadership atomic.Pointer[dengine.Leadership]
	stop       context.CancelFunc
	stopped    chan struct{}
}

// NewElector campaigns in the background, and again after each loss, until the elector or its client is closed. A
// campaign that fails is logged with [slog], and retried after a second.
func NewElector(election *dengine.Election, options ...dengine.ClaimOption) *Elector {
	ctx, stop := context.WithCancel(context.Background())
	elector := &Elector{stop: stop, stopped: make(chan struct{})}
	go elector.campaign(ctx, election, options)
	return elector
}

func (e *Elector) campaign(ctx context.Context, election *dengine.Election, options []dengine.ClaimOption) {
	defer close(e.stopped)
	host, _ := os.Hostname()
	for ctx.Err() == nil {
		leadership, err := election.Campaign(ctx, fmt.Appendf(nil, "%s, process %d", host, os.Getpid()), options...)
		switch {
		case err == nil:
			e.leadership.Store(leadership)
			<-leadership.Context(ctx).Done()
			// If this fails, the leadership was lost or will expire.
			_ = leadership.Resign(ctx)
		case ctx.Err() != nil || errors.Is(err, dengine.ErrClosed):
			return
		default:
			slog.Error("d-engine cannot campaign for the scheduler", "error", err)
			select {
			case <-ctx.Done():
			case <-time.After(retryPause):
			}
		}
	}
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
