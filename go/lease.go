package dengine

import (
	"cmp"
	"context"
	"iter"
	"time"
)

// Lease is a lease as it was granted or renewed. Keys are attached to it by WithLease, and deleted together when it
// ends.
type Lease struct {
	Header Header
	ID     LeaseID
	// TTL is how long the lease lasts unless it is renewed.
	TTL time.Duration
}

// Grant grants a lease that expires after ttl (100 ms to one year) unless it is renewed. It never expires early.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (*Lease, error) {
	return ask[Lease](ctx, c, operationLeaseGrant, appending(func(b []byte) []byte {
		return appendLeaseGrantRequest(b, milliseconds(ttl), 0)
	}))
}

// Renew renews a lease once, which resets its TTL.
func (c *Client) Renew(ctx context.Context, id LeaseID) (*Lease, error) {
	return ask[Lease](ctx, c, operationLeaseRenew, appending(func(b []byte) []byte {
		return appendLeaseRenewRequest(b, uint64(id))
	}))
}

// The replies to a grant and to a renewal have the same fields.
func (l *Lease) read(b []byte) error {
	m, err := readLeaseGrantResponse(b)
	l.ID, l.TTL = LeaseID(m.lease), fromMilliseconds(m.ttlMs)
	return cmp.Or(err, l.Header.read(m.header))
}

// Revoke revokes a lease and atomically deletes its keys. The response has the number of deleted keys.
func (c *Client) Revoke(ctx context.Context, id LeaseID) (*DeleteResponse, error) {
	return ask[DeleteResponse](ctx, c, operationLeaseRevoke, appending(func(b []byte) []byte {
		return appendLeaseRevokeRequest(b, uint64(id))
	}))
}

// LeaseStatus is the status of a lease.
type LeaseStatus struct {
	ID  LeaseID
	TTL time.Duration
	// Remaining is the remaining TTL.
	Remaining time.Duration
	// KeyCount is the number of keys attached to it.
	KeyCount uint64
	// Keys are the attached keys, if WithAttachedKeys was given.
	Keys []string
}

// TimeToLive returns the remaining TTL of a lease and, with WithAttachedKeys, the keys attached to it.
func (c *Client) TimeToLive(ctx context.Context, id LeaseID, options ...TimeToLiveOption) (*LeaseStatus, error) {
	request := &timeToLiveRequest{id: id}
	for _, option := range options {
		option.onTimeToLive(request)
	}
	status, err := ask[leaseStatusResponse](ctx, c, operationLeaseTimeToLive, request)
	if err != nil {
		return nil, err
	}
	return &status.LeaseStatus, nil
}

// Leases lists all leases, ordered by ID. Iteration stops after an error.
func (c *Client) Leases(ctx context.Context, options ...ReadOption) iter.Seq2[*LeaseStatus, error] {
	return func(yield func(*LeaseStatus, error) bool) {
		read := newRead(options)
		list := appending(func(b []byte) []byte { return appendLeaseListRequest(b, 0, 0, read) })
		pageAt := func(cursor string) appender {
			return appending(func(b []byte) []byte { return appendLeasePage(b, list, cursor) })
		}
		for page, err := range c.pages(ctx, operationLeasePage, pageAt) {
			if err != nil {
				yield(nil, err)
				return
			}
			for _, lease := range page.leases {
				if !yield(lease, nil) {
					return
				}
			}
		}
	}
}

type timeToLiveRequest struct {
	id   LeaseID
	keys bool
	read readOptions
}

func (r *timeToLiveRequest) append(b []byte) []byte {
	return appendLeaseTimeToLiveRequest(b, uint64(r.id), r.keys, &r.read)
}

type leaseStatusResponse struct{ LeaseStatus }

func (r *leaseStatusResponse) read(b []byte) error {
	m, err := readLeaseTimeToLiveResponse(b)
	r.LeaseStatus = LeaseStatus{
		ID:        LeaseID(m.lease),
		TTL:       fromMilliseconds(m.ttlMs),
		Remaining: fromMilliseconds(m.remainingMs),
		KeyCount:  m.keyCount,
	}
	for _, key := range m.keys {
		r.Keys = append(r.Keys, string(key))
	}
	return err
}

func (s *LeaseStatus) read(b []byte) error {
	m, err := readLeaseSummary(b)
	*s = LeaseStatus{
		ID:        LeaseID(m.lease),
		TTL:       fromMilliseconds(m.ttlMs),
		Remaining: fromMilliseconds(m.remainingMs),
		KeyCount:  m.keyCount,
	}
	return err
}
