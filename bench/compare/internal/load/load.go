// Package load generates load and summarises its latency. It knows no store's client.
package load

import (
	"context"
	"crypto/rand"
	"math"
	"slices"
	"sync"
	"time"
)

// Timeout is the deadline of every request.
const Timeout = 5 * time.Second

// Keeps a caller from spinning on a store that rejects its requests immediately.
const pauseAfterFailure = 10 * time.Millisecond

// Request sends one request. The number identifies the caller in a closed loop, and the request in an open loop.
type Request func(ctx context.Context, number int) error

// Result summarises one run of a loop.
type Result struct {
	// Succeeded is the number of successful requests.
	Succeeded int
	// PerSecond is the number of successful requests divided by the time until the last response.
	PerSecond float64
	// Median and P99 count a failed request as at least [Timeout], so that failing fast does not look like low latency.
	Median, P99 time.Duration
	// Failed is the number of failed requests, and FirstError is the error of the first.
	Failed     int
	FirstError string
}

// ClosedLoop lets each caller send its next request as soon as it has a response, until ctx ends. It then waits for the
// requests in flight.
func ClosedLoop(ctx context.Context, callers int, request Request) Result {
	recorder := recorder{began: time.Now()}
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				if recorder.send(request, caller, time.Now()) != nil {
					time.Sleep(pauseAfterFailure)
				}
			}
		})
	}
	running.Wait()
	return recorder.result()
}

// ClosedLoopWithPauses is like [ClosedLoop], but each caller pauses after a response. The pause counts as latency.
func ClosedLoopWithPauses(ctx context.Context, callers int, pause time.Duration, request Request) (Result, error) {
	timers := make([]*Timer, callers)
	for caller := range timers {
		timer, err := NewTimer()
		if err != nil {
			return Result{}, err
		}
		defer timer.Close()
		timers[caller] = timer
	}
	return ClosedLoop(ctx, callers, func(ctx context.Context, caller int) error {
		if err := request(ctx, caller); err != nil {
			return err
		}
		return timers[caller].SleepUntil(time.Now().Add(pause))
	}), nil
}

// OpenLoop sends evenly spaced requests whether or not earlier ones have completed, until ctx ends. It then waits for
// the requests in flight. Latency counts from the time a request was due, which avoids coordinated omission.
func OpenLoop(ctx context.Context, perSecond int, request Request) (Result, error) {
	timer, err := NewTimer()
	if err != nil {
		return Result{}, err
	}
	defer timer.Close()
	recorder := recorder{began: time.Now()}
	var running sync.WaitGroup
	for number := 0; ; number++ {
		due := recorder.began.Add(time.Duration(number) * time.Second / time.Duration(perSecond))
		if err = timer.SleepUntil(due); err != nil || ctx.Err() != nil {
			break
		}
		running.Go(func() { _ = recorder.send(request, number, due) })
	}
	running.Wait()
	return recorder.result(), err
}

type recorder struct {
	began time.Time

	mutex      sync.Mutex
	latencies  []time.Duration
	failed     int
	firstError string
}

func (r *recorder) send(request Request, number int, due time.Time) error {
	ctx, cancel := context.WithDeadline(context.Background(), due.Add(Timeout))
	defer cancel()
	err := request(ctx, number)
	latency := time.Since(due)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if err != nil {
		if r.failed++; r.failed == 1 {
			r.firstError = err.Error()
		}
		latency = max(latency, Timeout)
	}
	r.latencies = append(r.latencies, latency)
	return err
}

func (r *recorder) result() Result {
	elapsed := time.Since(r.began)
	return Result{
		Succeeded:  len(r.latencies) - r.failed,
		PerSecond:  float64(len(r.latencies)-r.failed) / elapsed.Seconds(),
		Median:     Percentile(r.latencies, 50),
		P99:        Percentile(r.latencies, 99),
		Failed:     r.failed,
		FirstError: r.firstError,
	}
}

// Percentile sorts the durations and returns the percentile by the nearest-rank method, or 0 if there are none.
func Percentile(durations []time.Duration, percent int) time.Duration {
	if len(durations) == 0 {
		return 0
	}
	slices.Sort(durations)
	rank := int(math.Ceil(float64(percent*len(durations)) / 100))
	return durations[max(rank, 1)-1]
}

// RandomBytes returns a value that no store can compress.
func RandomBytes(size int) []byte {
	value := make([]byte, size)
	rand.Read(value)
	return value
}
