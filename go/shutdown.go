package dengine

import "time"

// The library needs a timeout, but it is the context that ends a shutdown.
const shutdownTimeoutMax = 365 * 24 * time.Hour

// The time for closing the session, once all work and all calls have finished.
const idleTimeout = time.Second

// How long a shutdown without a deadline waits for work, which may be its own caller.
const workTimeout = 30 * time.Second

// What a shutdown waits for: calls that do not wait for others, the loads among them, and running work.
type activity struct{ calls, loads, work int }

func (o operation) activity() activity {
	switch {
	case o.waits():
		return activity{}
	case o.budget == 0:
		return activity{calls: 1, loads: 1}
	default:
		return activity{calls: 1}
	}
}

// Counts an activity that begins (1) or ends (-1). The queue is locked.
func (q *queue) count(a activity, sign int) {
	q.active.calls += sign * a.calls
	q.active.loads += sign * a.loads
	q.active.work += sign * a.work
	if q.draining {
		q.changed.Broadcast()
	}
}

func (q *queue) isIdle() bool { return q.active == activity{} }

// Whether a new call fails. Running work may need calls to wind down. The queue is locked.
func (q *queue) rejects(asked operation) bool {
	return q.closed || q.draining && q.active.work == 0 && asked.tag != operationNextNotice
}

// Closes the client when its work and its calls have finished.
func (q *queue) shutdown() {
	q.mu.Lock()
	q.draining = true
	// A closing library rejects the next page of a load. But work must be told to stop without delay.
	for q.active.loads > 0 && q.active.work == 0 {
		q.changed.Wait()
	}
	timeout := idleTimeout
	if !q.isIdle() {
		timeout = shutdownTimeoutMax
		go q.hurryWhenIdle()
	}
	q.mu.Unlock()
	q.close(timeout)
}

// In an outage, the library would spend the rest of its timeout on releases.
func (q *queue) hurryWhenIdle() {
	q.mu.Lock()
	for !q.isIdle() && !q.closed {
		q.changed.Wait()
	}
	q.mu.Unlock()
	select {
	case <-q.ended:
	case <-time.After(idleTimeout):
		q.close(0)
	}
}

// Closes the client without waiting for its calls.
func (q *queue) interrupt() {
	q.mu.Lock()
	q.interrupted = q.interrupted || !q.isIdle()
	q.draining = true
	q.mu.Unlock()
	q.close(0)
}

func (q *queue) interruptWork() {
	q.mu.Lock()
	isWorking := q.active.work > 0
	q.mu.Unlock()
	if isWorking {
		q.interrupt()
	}
}

func (q *queue) wasInterrupted() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.interrupted
}
