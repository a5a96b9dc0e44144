package dengine

import (
	"cmp"
	"context"
)

// LockStatus lists the holders and the waiters of a lock, a semaphore or an election.
type LockStatus struct {
	// Holders are in the order of their requests. Only a semaphore has more than one.
	Holders []*LockClaimant
	// Waiters are in the order in which they will acquire it.
	Waiters []*LockClaimant
}

// LockClaimant is a holder or a waiter.
type LockClaimant struct {
	// Key is its key in the store, and Lease is the lease of that key.
	Key   string
	Lease LeaseID
	// Token is the fencing token that it has, or will have.
	Token Token
	// Permits is the number of permits with which it has asked: 1 for a lock or an election.
	Permits int
	// Description is the user, host, process and label of a lock's claimant, or the value of a candidate. Bytes that are not
	// UTF-8 are replaced.
	Description string
}

// LockStatus reads the holders and the waiters of a lock, a semaphore or an election, all as of one revision. Both lists are
// empty if it is free. An empty name fails with ErrInvalidArgument.
func (c *Client) LockStatus(ctx context.Context, name string) (*LockStatus, error) {
	return ask[LockStatus](ctx, c, operationLockStatus, &claim{name: name})
}

func (s *LockStatus) read(b []byte) error {
	m, err := readLockStatus(b)
	return cmp.Or(err, readAll(m.holders, &s.Holders), readAll(m.waiters, &s.Waiters))
}

func (c *LockClaimant) read(b []byte) error {
	m, err := readLockClaimant(b)
	*c = LockClaimant{
		Key:         string(m.key),
		Lease:       LeaseID(m.lease),
		Token:       Token{Epoch: m.epoch, Revision: Revision(m.revision)},
		Permits:     int(m.permits),
		Description: string(m.description),
	}
	return err
}
