package main

import (
	"slices"
	"sync"
	"time"

	"d-engine/bench/compare/internal/report"
)

// A time in seconds.
type timing struct {
	value float64
	// Whether the measurement ended before the event that it waited for.
	isLowerBound bool
}

func (t timing) sample() report.Sample {
	if t.isLowerBound {
		return report.Sample{report.Seconds: t.value, report.LowerBound: 1}
	}
	return report.Sample{report.Seconds: t.value}
}

// The successful puts of one cluster.
type writeLog struct {
	mutex    sync.Mutex
	lastSent time.Time
	received []time.Time
}

func (w *writeLog) add(sent, received time.Time) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if sent.After(w.lastSent) {
		w.lastSent = sent
	}
	w.received = append(w.received, received)
}

func (w *writeLog) hasSentAfter(moment time.Time) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.lastSent.After(moment)
}

// Returns the most seconds without a response within a period. They are a lower bound if that gap lasts until the end.
func (w *writeLog) longestGap(began, ended time.Time) timing {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	slices.SortFunc(w.received, time.Time.Compare)
	previous, longest := began, time.Duration(0)
	for _, received := range w.received {
		if received.After(began) && !received.After(ended) {
			previous, longest = received, max(longest, received.Sub(previous))
		}
	}
	open := ended.Sub(previous)
	return timing{value: max(longest, open).Seconds(), isLowerBound: open > longest}
}

// A lock as its holder sees it. The holder may rely on it for one TTL from the time at which it sent a successful renewal.
type lock struct {
	lease int64
	ttl   time.Duration

	mutex  sync.Mutex
	expiry time.Time
	lost   bool
}

// Records the response to a renewal, which says whether the lease still exists.
func (l *lock) noteRenewal(sent, received time.Time, exists bool) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.lost = l.lost || !exists || received.After(l.expiry)
	if expiry := sent.Add(l.ttl); expiry.After(l.expiry) {
		l.expiry = expiry
	}
}

func (l *lock) isLost(now time.Time) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.lost || now.After(l.expiry)
}

// Returns the seconds until a condition holds. After the timeout, they are a lower bound.
func timeUntil(timeout time.Duration, holds func() bool) timing {
	began := time.Now()
	for !holds() {
		if time.Since(began) >= timeout {
			return timing{value: timeout.Seconds(), isLowerBound: true}
		}
		time.Sleep(pollInterval)
	}
	return timing{value: time.Since(began).Seconds()}
}
