package load

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestPercentileIsTheNearestRank(t *testing.T) {
	var durations []time.Duration
	for i := range 200 {
		durations = append(durations, time.Duration(200-i))
	}
	if median, p99 := Percentile(durations, 50), Percentile(durations, 99); median != 100 || p99 != 198 {
		t.Errorf("median %d and p99 %d, want 100 and 198", median, p99)
	}
}

// No request completes until the last has been sent, so a loop that waits for responses would time out.
func TestOpenLoopKeepsSendingToAStalledStore(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	result, err := OpenLoop(ctx, 1000, func(request context.Context, number int) error {
		if number == 20 {
			stop()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-request.Done():
			stop()
			return request.Err()
		}
	})
	if err != nil || result.Failed != 0 {
		t.Fatalf("error %v, result %+v", err, result)
	}
}

// A timer never fires early, so this holds on a machine of any speed.
func TestPausesLimitTheThroughputOfAClosedLoop(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer stop()
	result, err := ClosedLoopWithPauses(ctx, 2, 10*time.Millisecond, func(context.Context, int) error { return nil })
	if err != nil || result.Failed != 0 || result.PerSecond > 200 {
		t.Fatalf("error %v, result %+v", err, result)
	}
}

func TestFastFailuresCountAsTimeouts(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	result := ClosedLoop(ctx, 1, func(context.Context, int) error {
		stop()
		return errors.New("rejected")
	})
	if want := (Result{Median: Timeout, P99: Timeout, Failed: 1, FirstError: "rejected"}); result != want {
		t.Errorf("got %+v, want %+v", result, want)
	}
}
