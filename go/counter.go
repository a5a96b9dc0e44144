package dengine

import (
	"cmp"
	"context"
	"time"
)

// IncrementResponse is the result of an increment.
type IncrementResponse struct {
	Header Header
	// Value is the new value of the counter.
	Value int64
}

// Increment atomically adds delta, which may be negative, to the counter at key. The increment is applied exactly once,
// even if the client retries it. A missing key counts as 0, and the value is stored as decimal text.
//
// Nothing changes if it fails with ErrOutOfBounds, ErrNotANumber or ErrCounterOverflow.
func (c *Client) Increment(ctx context.Context, key string, delta int64, options ...IncrementOption) (*IncrementResponse, error) {
	return ask[IncrementResponse](ctx, c, operationIncrement, newIncrement(key, delta, options))
}

// OpIncrement adds to a counter, as [Client.Increment] does. If the increment fails, the whole transaction fails.
func OpIncrement(key string, delta int64, options ...IncrementOption) Op {
	return Op{txnOperationIncrement, newIncrement(key, delta, options)}
}

// IncrementOption is an option of an increment.
type IncrementOption func(*incrementRequest)

// WithMin fails the increment with ErrOutOfBounds if the new value would be less than lowest.
func WithMin(lowest int64) IncrementOption {
	return func(r *incrementRequest) { r.min = &lowest }
}

// WithMax fails the increment with ErrOutOfBounds if the new value would be greater than highest.
func WithMax(highest int64) IncrementOption {
	return func(r *incrementRequest) { r.max = &highest }
}

// WithInitialTTL deletes the key after ttl, from 100 ms to one year, if this increment or [Client.Update] creates it. Later
// ones do not extend the TTL.
func WithInitialTTL(ttl time.Duration) IncrementOption {
	// 0 would stand for none.
	return func(r *incrementRequest) { r.ttl = max(milliseconds(ttl), 1) }
}

type incrementRequest struct {
	key      string
	delta    int64
	min, max *int64
	ttl      uint64
}

func newIncrement(key string, delta int64, options []IncrementOption) *incrementRequest {
	request := &incrementRequest{key: key, delta: delta}
	for _, option := range options {
		option(request)
	}
	return request
}

func (r *incrementRequest) append(b []byte) []byte {
	return appendIncrementRequest(b, r.key, r.delta, r.min, r.max, r.ttl)
}

func (r *IncrementResponse) read(b []byte) error {
	m, err := readIncrementResponse(b)
	r.Value = m.value
	return cmp.Or(err, r.Header.read(m.header))
}
