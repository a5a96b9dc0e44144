package load

import (
	"context"
	"sync"
	"sync/atomic"
)

// Batch sends a fixed number of requests, numbered from 0, from several callers. The first error cancels the rest, and
// is returned. The requests have no deadline but that of ctx.
func Batch(ctx context.Context, callers, requests int, request Request) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var taken atomic.Int64
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				number := int(taken.Add(1)) - 1
				if number >= requests {
					return
				}
				if err := request(ctx, number); err != nil {
					cancel(err)
				}
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}
