package dengine

import (
	"cmp"
	"context"
)

// Lead runs work whenever this process is the leader, until the work is done. Observers receive value meanwhile. It waits
// for the cluster, also at the start, and one call never runs the work twice at once.
//
//   - If the leadership is lost, the context of the work ends. Lead waits for the work, and campaigns again.
//   - If the work fails, Lead logs the error, resigns, and campaigns again after a pause that grows from 1 to 30 seconds.
//   - If the work returns nil while it leads, Lead resigns and returns nil.
//   - If ctx ends, Lead waits for the work, resigns, and returns the error of ctx. If the client closes, it does the same
//     but returns ErrClosed.
//
// So nil means that the work has finished: the result of work that was told to stop is ignored. A panic resigns, and
// continues to the caller.
//
// Lead also fails with an error that cannot pass, such as ErrInvalidArgument or ErrWrongCluster. A denied permission, a
// wrong password and an exceeded quota are logged and retried.
func (e *Election) Lead(ctx context.Context, value []byte, work func(context.Context, *Leadership) error, options ...ClaimOption) error {
	claim := &claim{kind: campaignClaim, name: e.name, value: value}
	if err := claim.with(options); err != nil {
		return err
	}
	var candidate opened
	if err := e.client.wait(ctx, operationCandidate, claim, &candidate); err != nil {
		return cmp.Or(contextError(ctx), err)
	}
	defer e.client.forget(candidate.handle)
	for {
		term, err := e.client.acquire(ctx, operationNextTerm, candidate.handle)
		if err != nil {
			return cmp.Or(contextError(ctx), err)
		}
		verdict, _ := term.runBlock(ctx, candidate.handle, func(inside context.Context) (workEnd, error) {
			// The election may have overtaken a cancellation.
			if ctx.Err() == nil {
				if failure := work(inside, &Leadership{term}); ctx.Err() == nil {
					return endOf(failure), failure
				}
			}
			return workEndCancelled, nil
		})
		if !verdict.campaignAgain {
			return nil
		}
	}
}
