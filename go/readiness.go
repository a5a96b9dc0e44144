package dengine

import (
	"context"
	"errors"
	"runtime"
	"time"
)

// Readiness says whether the cluster can serve a client.
type Readiness struct {
	// Ready reports whether a quorum has confirmed a read with this client's credentials.
	Ready bool
	// Reason says in one line why not. It is empty if Ready is true.
	Reason string
}

// Readiness asks whether the cluster can serve this client now, for a readiness probe. It needs no permission. It waits until
// the deadline of the context or, without one, for 800 ms, which is less than the default timeout of a Kubernetes probe.
//
// It does not fail. The result is not ready without a quorum, with wrong credentials, after Close, or if the context ends.
func (c *Client) Readiness(ctx context.Context) Readiness {
	defer runtime.KeepAlive(c)
	if err := ctx.Err(); err != nil {
		return Readiness{Reason: "the request was not sent: " + err.Error()}
	}
	probe := operation{tag: operationReadiness, request: nothing{}, namespace: c.namespace}
	if deadline, ok := ctx.Deadline(); ok {
		probe.budget = max(time.Until(deadline), time.Microsecond)
	}
	// Only the library ends the wait at the deadline, because a cancelled request would not have the reason.
	waiting, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() {
		if probe.budget == 0 || ctx.Err() == context.Canceled {
			stop()
		}
	})()
	var found Readiness
	err := c.queue.call(waiting, probe, &found)
	if failed, ok := errors.AsType[*Error](err); ok {
		return Readiness{Reason: failed.Message}
	} else if err != nil {
		return Readiness{Reason: err.Error()}
	}
	return found
}

func (r *Readiness) read(b []byte) error {
	m, err := readReadiness(b)
	*r = Readiness{Ready: m.ready, Reason: string(m.reason)}
	return err
}
