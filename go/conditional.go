package dengine

import (
	"cmp"
	"context"
)

// WriteCondition is the condition of [Client.PutIf] or [Client.DeleteIf]. They reject the zero value with
// ErrInvalidArgument.
type WriteCondition struct {
	revision *uint64
	isAbsent bool
	value    *[]byte
}

// IfRevision holds if the ModRevision of the key is this revision, as for an ETag. Revision 0 means that the key does not
// exist.
func IfRevision(revision Revision) WriteCondition {
	return WriteCondition{revision: (*uint64)(&revision)}
}

// IfAbsent holds if the key does not exist. DeleteIf rejects it with ErrInvalidArgument.
func IfAbsent() WriteCondition {
	return WriteCondition{isAbsent: true}
}

// PutIf writes a key if the condition holds. A mismatch is not an error: check Succeeded. After a success, the revision in
// the header is the key's new ModRevision. It needs read and write permission, and rejects WithPrevious with
// ErrInvalidArgument.
func (c *Client) PutIf(ctx context.Context, key string, value []byte, condition WriteCondition, options ...PutOption) (*CompareAndSwapResponse, error) {
	put := newPut(key, value, options)
	if put.previous {
		return nil, notSent(ErrInvalidArgument, "a conditional write does not take WithPrevious: use a transaction with OpPut")
	}
	return c.writeIf(ctx, condition, key, &value, put.lease, put.ttl)
}

// DeleteIf deletes a key if the condition, an [IfRevision], holds. A mismatch is not an error: check Succeeded. It needs
// read and write permission.
func (c *Client) DeleteIf(ctx context.Context, key string, condition WriteCondition) (*CompareAndSwapResponse, error) {
	return c.writeIf(ctx, condition, key, nil, 0, 0)
}

// Deletes the key if the value is nil.
func (c *Client) writeIf(ctx context.Context, when WriteCondition, key string, value *[]byte, lease LeaseID, ttl uint64) (*CompareAndSwapResponse, error) {
	return ask[CompareAndSwapResponse](ctx, c, operationWriteIf, appending(func(b []byte) []byte {
		return appendWriteIf(b, key, when.revision, when.isAbsent, when.value, value, uint64(lease), ttl)
	}))
}

// Expected is the state that a key must have for CompareAndSwap to write it.
type Expected struct {
	exists bool
	value  []byte
}

// Missing expects that the key does not exist.
func Missing() Expected {
	return Expected{}
}

// Holds expects that the key exists and holds value, which may be empty.
func Holds(value []byte) Expected {
	return Expected{exists: true, value: value}
}

// CompareAndSwapResponse is the result of a compare-and-swap, or of a conditional put or deletion.
type CompareAndSwapResponse struct {
	// Header has the revision of the write or, on a mismatch, of the comparison.
	Header Header
	// Succeeded reports whether the key was as expected, and the write was applied.
	Succeeded bool
	// Current is, on a mismatch, the key with its current value, or nil if it does not exist.
	Current *KeyValue
}

// CompareAndSwap sets key to value if it is as expected. A mismatch is not an error. It rejects WithPrevious with
// ErrInvalidArgument.
func (c *Client) CompareAndSwap(ctx context.Context, key string, expected Expected, value []byte, options ...SwapOption) (*CompareAndSwapResponse, error) {
	condition := IfAbsent()
	if expected.exists {
		condition = WriteCondition{value: &expected.value}
	}
	put := newPut(key, value, options)
	if put.ttl != 0 || put.previous {
		// The protocol's compare-and-swap has neither option.
		return c.PutIf(ctx, key, value, condition, options...)
	}
	return ask[CompareAndSwapResponse](ctx, c, operationCompareAndSwap, appending(func(b []byte) []byte {
		return appendCompareAndSwapRequest(b, key, condition.value, value, uint64(put.lease))
	}))
}

func (r *CompareAndSwapResponse) read(b []byte) error {
	m, err := readCompareAndSwapResponse(b)
	r.Succeeded = m.succeeded
	return cmp.Or(err, r.Header.read(m.header), readNew(m.current, &r.Current))
}
