package dengine

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// Lead runs work whenever this process is the leader, until the work is done. Observers receive value meanwhile. It waits
// for the cluster, also at the start, and one call never runs the work twice at once.
//
//   - If the leadership is lost, the context of the work ends. Lead waits for the work, and campaigns again.
//   - If the work fails, Lead logs the error, resigns, and campaigns again after a pause that grows from 1 to 30 seconds.
//   - If the work returns nil while it leads, Lead resigns and returns nil.
//   - If ctx ends, Lead waits for the work, resigns, and returns the error of ctx. If the client closes, it does the same
//     but returns nil.
//
// The result of work that was told to stop is ignored. A panic resigns, and continues to the caller.
//
// Lead fails only with an error that cannot pass, such as ErrInvalidArgument or ErrWrongCluster. A denied permission, a
// wrong password and an exceeded quota are logged and retried.
func (e *Election) Lead(ctx context.Context, value []byte, work func(context.Context, *Leadership) error, options ...ClaimOption) error {
	err := e.lead(ctx, newClaim(e.name, value, options), work)
	if errors.Is(err, ErrClosed) {
		return nil
	} else if err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return nil
}

func (e *Election) lead(ctx context.Context, claim *claim, work func(context.Context, *Leadership) error) error {
	candidate, err := e.client.openWhenAccepted(ctx, operationCandidate, claim)
	if err != nil {
		return err
	}
	defer e.client.forget(candidate.handle)
	var failure error
	for {
		elected, err := e.client.openWhenAccepted(ctx, operationNextTerm, finishRequest(candidate.handle, failure))
		if err != nil {
			return err
		}
		term, err := e.client.hold(elected)
		if err != nil {
			return err
		}
		isStopped := true
		err = term.do(ctx, func(inside context.Context) error {
			// The election may have overtaken a cancellation.
			if ctx.Err() == nil {
				failure = work(inside, &Leadership{term})
				isStopped = ctx.Err() != nil || term.state() == Lost
			}
			return nil
		})
		if isStopped {
			failure = nil
		} else if failure == nil && err == nil {
			return nil
		}
	}
}

// Opens a resource, also while the application's requests fill the queue.
func (c *Client) openWhenAccepted(ctx context.Context, tag int, request appender) (*opened, error) {
	for {
		var opened opened
		if err := c.wait(ctx, tag, request, &opened); !errors.Is(err, ErrQueueFull) {
			return &opened, err
		}
		select {
		case <-time.After(queueFullPause):
		case <-ctx.Done():
		}
	}
}
