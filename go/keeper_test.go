package dengine_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
	"d-engine.example/d-engine.git/go/denginetest"
)

// A service registers once, and does not keep a reference to the lease.
func TestALeaseIsRenewedAlthoughNobodyRefersToIt(t *testing.T) {
	client := open(t, dengine.Config{})
	lease, err := client.KeepLease(t.Context(), 9*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	id := lease.ID()
	renewals, remaining := 0, time.Hour
	eventually(t, "two renewals", func() bool {
		runtime.GC()
		status, err := client.TimeToLive(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		if status.Remaining > remaining {
			renewals++
		}
		remaining = status.Remaining
		return renewals == 2
	})
}

// A context that ends right after its error was checked.
type endsNext struct {
	context.Context
	looked bool
}

func (c *endsNext) Err() error {
	if c.looked {
		return context.Canceled
	}
	c.looked = true
	return nil
}

func TestALeaseIsRevokedAlthoughTheContextEndsJustBeforeTheRequest(t *testing.T) {
	client := open(t, dengine.Config{CallTimeout: time.Minute})
	lease, err := client.KeepLease(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := lease.Revoke(&endsNext{Context: t.Context()}); err != nil {
			t.Error(err)
		}
	}
	if _, err := client.Renew(t.Context(), lease.ID()); !errors.Is(err, dengine.ErrLeaseNotFound) {
		t.Errorf("the lease: %v", err)
	}
}

// The client is closed, as by a deferred Close, when nobody waits for the release any more and no node answers yet.
func TestReleasesFinishAlthoughTheyAreCancelledAndTheClientIsClosed(t *testing.T) {
	cluster := denginetest.Start(t)
	witness := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: time.Minute})
	if _, err := witness.Election("standby").Campaign(t.Context(), nil, dengine.WithHolderTTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	candidates := func() uint64 {
		count, err := witness.Count(t.Context(), dengine.Prefix("standby/"))
		if err != nil {
			t.Fatal(err)
		}
		return count
	}
	// A busy machine may take longer to start a node than Close waits: then the test tries again.
	eventually(t, "a lease is revoked, and a candidate is gone", func() bool {
		// Short, because a revocation whose context has already ended waits this long for the killed node.
		client := open(t, dengine.Config{Endpoints: cluster.Endpoints, CallTimeout: 5 * time.Second})
		lease, err := client.KeepLease(t.Context(), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		before, campaign := candidates(), make(chan error, 1)
		go func() {
			_, err := client.Election("standby").Campaign(ctx, nil, dengine.WithHolderTTL(time.Hour))
			campaign <- err
		}()
		eventually(t, "the candidate waits", func() bool { return candidates() > before })
		cluster.Kill(0)
		time.AfterFunc(10*time.Millisecond, cancel)
		if err := lease.Revoke(ctx); err == nil {
			t.Error("it was revoked without a node")
		}
		if err := <-campaign; !errors.Is(err, context.Canceled) {
			t.Errorf("the campaign: %v", err)
		}
		closed := make(chan error)
		go func() { closed <- client.Close() }()
		cluster.Restart(t, 0)
		<-closed
		_, err = witness.Renew(t.Context(), lease.ID())
		return errors.Is(err, dengine.ErrLeaseNotFound) && candidates() == before
	})
}
