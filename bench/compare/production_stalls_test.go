package main

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func atSecond(second float64) time.Time {
	return time.Unix(0, 0).Add(time.Duration(second * float64(time.Second)))
}

func TestLongestGapCountsOnlyItsPeriod(t *testing.T) {
	for name, c := range map[string]struct {
		responses []float64
		want      timing
	}{
		"between responses": {[]float64{11, 12, 17, 19}, timing{value: 5}},
		"out of order":      {[]float64{19, 11, 17, 14}, timing{value: 3}},
		"at the beginning":  {[]float64{1, 16, 19}, timing{value: 6}},
		"until the end":     {[]float64{11, 13, 40}, timing{value: 7, isLowerBound: true}},
		"without responses": {nil, timing{value: 10, isLowerBound: true}},
	} {
		var writes writeLog
		for _, second := range c.responses {
			writes.add(atSecond(0), atSecond(second))
		}
		if got := writes.longestGap(atSecond(10), atSecond(20)); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestPutFromBeforeAFailureDoesNotEndTheFailover(t *testing.T) {
	var writes writeLog
	if writes.add(atSecond(1), atSecond(3)); writes.hasSentAfter(atSecond(2)) {
		t.Error("a put that was already in flight counts")
	}
	writes.add(atSecond(4), atSecond(5))
	if writes.add(atSecond(1), atSecond(6)); !writes.hasSentAfter(atSecond(2)) {
		t.Error("a late response hides a later put")
	}
}

// The lock has a TTL of 2 s, and was acquired at second 0.
func TestLockLastsOneTTLFromSendingARenewal(t *testing.T) {
	type renewal struct {
		sent, received float64
		exists         bool
	}
	for name, c := range map[string]struct {
		renewals []renewal
		now      float64
		lost     bool
	}{
		"not renewed":               {nil, 2.1, true},
		"renewed in time":           {[]renewal{{1, 1.9, true}}, 2.9, false},
		"one TTL after sending":     {[]renewal{{1, 1.9, true}}, 3.1, true},
		"renewed after its expiry":  {[]renewal{{1.9, 2.1, true}, {2.2, 2.3, true}}, 2.4, true},
		"deleted by the cluster":    {[]renewal{{1, 1.1, false}}, 1.2, true},
		"older renewal comes later": {[]renewal{{1.5, 1.6, true}, {1, 1.7, true}}, 3.4, false},
	} {
		l := lock{ttl: 2 * time.Second, expiry: atSecond(2)}
		for _, r := range c.renewals {
			l.noteRenewal(atSecond(r.sent), atSecond(r.received), r.exists)
		}
		if got := l.isLost(atSecond(c.now)); got != c.lost {
			t.Errorf("%s: lost is %v", name, got)
		}
	}
}

func TestTimeAfterATimeoutIsALowerBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		holds := func() bool { return time.Since(began) >= 3*time.Second }
		if got := timeUntil(time.Second, holds); got != (timing{value: 1, isLowerBound: true}) {
			t.Errorf("got %+v before the condition held", got)
		}
		if got := timeUntil(time.Minute, holds); got != (timing{value: 2}) {
			t.Errorf("got %+v once the condition held", got)
		}
	})
}

func TestStallsAreShortAndTheSameForEverySystem(t *testing.T) {
	stalls := stallSchedule(0, 0)
	if !slices.Equal(stalls, stallSchedule(0, 0)) || slices.Equal(stalls, stallSchedule(0, 1)) || slices.Equal(stalls, stallSchedule(1, 0)) {
		t.Error("the stalls must depend on the round and the member, and on nothing else")
	}
	for _, stall := range stalls {
		if stall.length < 100*time.Millisecond || stall.length > 500*time.Millisecond {
			t.Errorf("a stall lasts %v", stall.length)
		}
	}
}

func TestStallsMeasureEachServerOnce(t *testing.T) {
	for flags, want := range map[string]string{
		"":                  "d-engine,etcd",
		"-before true":      "d-engine,before,etcd",
		"-systems d-engine": "d-engine",
		"-before true -systems before,d-engine/etcd-api": "before,d-engine/etcd-api",
		"-systems before":                      "needs the flag for its binary",
		"-before true -systems before latency": "only in the stalls part",
		"-disturbances flood":                  "unknown disturbance",
	} {
		s, err := parse("production", append([]string{"-etcd", os.Args[0], "-d-engine", os.Args[0], "stalls"}, strings.Fields(flags)...))
		if got := list(s.servers); err == nil && got != want {
			t.Errorf("%q: got the servers %s, want %s", flags, got, want)
		} else if err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %q, want %s", flags, err, want)
		}
	}
}
