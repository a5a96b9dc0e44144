package dengine_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	dengine "d-engine.example/d-engine.git/go"
)

// Longer than any test, so only a release frees a name.
var longTTL = dengine.WithHolderTTL(time.Hour)

func TestDoReportsALossBehindTheErrorOfItsContext(t *testing.T) {
	client := open(t, dengine.Config{})
	lock := acquire(t, client)
	err := lock.Do(t.Context(), func(ctx context.Context) error {
		if _, err := client.Revoke(t.Context(), lock.Lease()); err != nil {
			t.Error(err)
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if !errors.Is(err, dengine.ErrLeaseNotFound) || !errors.Is(err, context.Canceled) {
		t.Errorf("Do returned %v", err)
	}
}

func TestRunReportsALossBehindTheErrorOfItsContext(t *testing.T) {
	client := open(t, dengine.Config{})
	run, err := client.Once(t.Context(), t.Name(), time.Now(), longTTL)
	if err != nil {
		t.Fatal(err)
	}
	err = run.Do(t.Context(), func(ctx context.Context) error {
		if _, err := client.Revoke(t.Context(), run.Lease()); err != nil {
			t.Error(err)
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if !errors.Is(err, dengine.ErrLeaseNotFound) || !errors.Is(err, context.Canceled) {
		t.Errorf("Do returned %v", err)
	}
}

func TestLeadEndsWithTheErrorOfItsContextAndResigns(t *testing.T) {
	election := open(t, dengine.Config{}).Election(t.Name())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := election.Lead(ctx, nil, func(inside context.Context, _ *dengine.Leadership) error {
		cancel()
		<-inside.Done()
		return nil
	}, longTTL)
	if leader, asked := election.Leader(t.Context()); err != context.Canceled || leader != nil || asked != nil {
		t.Errorf("Lead returned %v, and the leader is %v, %v", err, leader, asked)
	}
}

func TestLeadCampaignsAgainIfStoppedWorkReturnsNil(t *testing.T) {
	log := new(said)
	client := open(t, dengine.Config{Logger: slog.New(slog.NewTextHandler(log, nil))})
	terms := 0
	err := client.Election(t.Name()).Lead(t.Context(), nil, func(ctx context.Context, term *dengine.Leadership) error {
		if terms++; terms == 3 {
			return nil
		}
		if _, err := client.Revoke(t.Context(), term.Lease()); err != nil {
			t.Error(err)
		}
		<-ctx.Done()
		return []error{nil, errors.New("interrupted")}[terms-1]
	}, longTTL)
	if err != nil || terms != 3 || log.has("interrupted") {
		t.Errorf("Lead returned %v after %d terms, or has logged a failure", err, terms)
	}
}

func TestLeadResignsAfterAPanic(t *testing.T) {
	election := open(t, dengine.Config{}).Election(t.Name())
	defer func() {
		if leader, err := election.Leader(t.Context()); recover() != "bug" || leader != nil || err != nil {
			t.Errorf("the panic has not reached the caller, or the leader is %v, %v", leader, err)
		}
	}()
	_ = election.Lead(t.Context(), nil, func(context.Context, *dengine.Leadership) error { panic("bug") }, longTTL)
}

func TestLeadResignsAfterItsWorkHasClosedTheClient(t *testing.T) {
	client := open(t, dengine.Config{})
	err := client.Election(t.Name()).Lead(t.Context(), nil, func(context.Context, *dengine.Leadership) error {
		return client.Close()
	}, longTTL)
	if leader, asked := open(t, dengine.Config{}).Election(t.Name()).Leader(t.Context()); !errors.Is(err, dengine.ErrClosed) || leader != nil || asked != nil {
		t.Errorf("Lead returned %v, and the leader is %v, %v", err, leader, asked)
	}
}

func TestLeadDoesNotCountWorkThatACloseHasStoppedAsFinished(t *testing.T) {
	client := open(t, dengine.Config{})
	failWith(t, dengine.ErrClosed, client.Election(t.Name()).Lead(t.Context(), nil, func(ctx context.Context, _ *dengine.Leadership) error {
		go client.Close()
		<-ctx.Done()
		return nil
	}, longTTL))
}

func TestDoReportsALossAlthoughItsWorkReturnsNil(t *testing.T) {
	client := open(t, dengine.Config{})
	lock := acquire(t, client)
	failWith(t, dengine.ErrLeaseNotFound, lock.Do(t.Context(), func(ctx context.Context) error {
		succeeds(t, errOf(client.Revoke(t.Context(), lock.Lease())))
		<-ctx.Done()
		return nil
	}))
}

func TestARunRecordsHowItsWorkHasEnded(t *testing.T) {
	client, scheduled := open(t, dengine.Config{}), time.Now()
	for status, result := range map[dengine.RunStatus]error{
		dengine.RunSucceeded: nil, dengine.RunFailed: errors.New("no paper"), dengine.RunAbandoned: context.Canceled,
	} {
		name := t.Name() + string(status)
		run, err := client.Once(t.Context(), name, scheduled, longTTL)
		succeeds(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		if err := run.Do(ctx, func(context.Context) error { cancel(); return result }); err != result {
			t.Errorf("%s: Do returned %v", status, err)
		}
		succeeds(t, run.Abandon(ctx))
		var skipped *dengine.Skipped
		if _, err := client.Once(t.Context(), name, scheduled); !errors.As(err, &skipped) || skipped.Record.Status != status {
			t.Errorf("%s: the next claim returned %#v", status, err)
		}
	}
}

func TestAnEmptyNameIsRejected(t *testing.T) {
	client := open(t, dengine.Config{}).Namespace("unnamed/")
	failWith(t, dengine.ErrInvalidArgument,
		errOf(client.Lock(t.Context(), "")),
		errOf(client.Election("").Campaign(t.Context(), nil)),
		client.Election("").Lead(t.Context(), nil, func(context.Context, *dengine.Leadership) error { return nil }),
	)
}
