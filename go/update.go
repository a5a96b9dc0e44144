package dengine

import (
	"cmp"
	"context"
)

// Change is what the function of [Client.Update] does with the key. The zero value is [Keep].
type Change struct {
	action uint64
	value  []byte
}

// Set writes a value.
func Set(value []byte) Change { return Change{updateActionPut, value} }

// Remove deletes the key.
func Remove() Change { return Change{action: updateActionDelete} }

// Keep leaves the key as it is.
func Keep() Change { return Change{action: updateActionKeep} }

// UpdateResponse is the result of [Client.Update].
type UpdateResponse struct {
	// Header has the revision of the write or, if nothing was changed, of the read.
	Header Header
	// Changed reports whether the key was written or deleted.
	Changed bool
	// KV is the key after the update, or nil if it does not exist.
	KV *KeyValue
}

// UpdateOption is an option of [Client.Update]: WithInitialTTL.
type UpdateOption interface{ onUpdate(*incrementRequest) }

func (o IncrementOption) onUpdate(r *incrementRequest) { o(r) }

// Update reads a key, calls change with it, and applies the result if the key is still unchanged. Otherwise it calls change
// again, so that function must have no side effects. It gets nil if the key does not exist. If it fails, Update writes nothing,
// and returns its error as it is.
//
// The key keeps its lease, or the rest of its own TTL. The updates of one key by one client take turns, so change must not
// update its own key.
//
// The context and the call timeout cover all attempts together, but do not interrupt change. After an error whose outcome is
// [Unknown], the last result may have been applied, and change is not called again.
func (c *Client) Update(ctx context.Context, key string, change func(current *KeyValue) (Change, error), options ...UpdateOption) (*UpdateResponse, error) {
	var given incrementRequest
	for _, option := range options {
		option.onUpdate(&given)
	}
	if given.min != nil || given.max != nil {
		return nil, notSent(ErrInvalidArgument, "Update does not take WithMin or WithMax: check the bounds in its function")
	}
	begun, err := ask[opened](ctx, c, operationBeginUpdate, appending(func(b []byte) []byte {
		return appendBeginUpdate(b, key, given.ttl)
	}))
	if err != nil {
		return nil, err
	}
	// Also after a panic, because the client's other updates of the key wait for this one.
	defer c.forget(begun.handle)
	current := cmp.Or(begun.kvs...)
	for {
		decided, err := change(current)
		if err != nil {
			return nil, err
		}
		commit := appending(func(b []byte) []byte {
			return appendCommitUpdate(b, uint64(begun.handle), decided.action, decided.value)
		})
		var attempt updateAttempt
		if err := c.wait(ctx, operationCommitUpdate, commit, &attempt); err != nil {
			return nil, err
		}
		if !attempt.again {
			return &attempt.UpdateResponse, nil
		}
		current = attempt.KV
	}
}

type updateAttempt struct {
	UpdateResponse
	// Whether the key has changed since it was read.
	again bool
}

func (a *updateAttempt) read(b []byte) error {
	m, err := readUpdated(b)
	a.again, a.Changed = m.again, m.changed
	return cmp.Or(err, a.Header.read(m.header), readNew(m.kv, &a.KV))
}
