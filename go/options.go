package dengine

import "time"

// Consistency is the consistency level of a read: how fresh the result is, and which nodes may serve it.
type Consistency int32

const (
	// Linearizable returns the latest committed value, without relying on clocks.
	Linearizable Consistency = consistencyLinearizable
	// FromLease returns the latest committed value, as long as clocks run at about the same rate. The leader responds
	// without contacting the other members.
	FromLease Consistency = consistencyLease
	// Eventual returns a committed value from the nearest node, which may be stale.
	Eventual Consistency = consistencyEventual
)

// ReadOption is an option of every read.
type ReadOption interface {
	RangeOption
	HistoryOption
	TimeToLiveOption
	onRead(*readOptions)
}

// RangeOption is an option of a read of many keys; every ReadOption is one.
type RangeOption interface{ onRange(*rangeRequest) }

// HistoryOption is an option of a read of a history; every ReadOption is one.
type HistoryOption interface{ onHistory(*historyRequest) }

// TimeToLiveOption is an option of TimeToLive; every ReadOption is one.
type TimeToLiveOption interface{ onTimeToLive(*timeToLiveRequest) }

// PutOption is an option of a put.
type PutOption interface{ onPut(*putRequest) }

// SwapOption is an option of a compare-and-swap: WithLease or WithTTL.
type SwapOption = PutOption

// DeleteOption is an option of a deletion.
type DeleteOption interface{ onDelete(*deleteRequest) }

type readOptions struct {
	consistency           Consistency
	minRevision, revision Revision
}

func (r *readOptions) append(b []byte) []byte {
	return appendReadOptions(b, uint64(r.consistency), uint64(r.minRevision), uint64(r.revision))
}

type readOption func(*readOptions)

func (o readOption) onRead(r *readOptions)             { o(r) }
func (o readOption) onRange(r *rangeRequest)           { o(&r.read) }
func (o readOption) onHistory(r *historyRequest)       { o(&r.read) }
func (o readOption) onTimeToLive(r *timeToLiveRequest) { o(&r.read) }

// WithConsistency sets the consistency level of the read. By default, [Config.Consistency] applies. A read with an
// unknown level fails with ErrInvalidArgument.
func WithConsistency(consistency Consistency) ReadOption {
	return readOption(func(r *readOptions) { r.consistency = consistency })
}

// AtRevision reads as of a past revision.
func AtRevision(revision Revision) ReadOption {
	return readOption(func(r *readOptions) { r.revision = revision })
}

// WithMinRevision reads only from a node that has applied this revision. Pass the highest revision seen so far to make
// eventual reads monotonic.
func WithMinRevision(revision Revision) ReadOption {
	return readOption(func(r *readOptions) { r.minRevision = revision })
}

type rangeOption func(*rangeRequest)

func (o rangeOption) onRange(r *rangeRequest) { o(r) }

// WithLimit returns at most this many keys. Zero or less means no limit.
func WithLimit(keys int) RangeOption {
	return rangeOption(func(r *rangeRequest) { r.limit = uint64(max(keys, 0)) })
}

// Descending returns the keys in descending order.
func Descending() RangeOption {
	return rangeOption(func(r *rangeRequest) { r.descending = true })
}

// KeysOnly omits the values.
func KeysOnly() RangeOption {
	return rangeOption(func(r *rangeRequest) { r.keysOnly = true })
}

// ThroughCompaction lets a read of several pages continue at the current revision if its starting revision is compacted.
// It then returns each key at most once, but not all keys as of one revision. It cannot be combined with AtRevision.
func ThroughCompaction() RangeOption {
	return rangeOption(func(r *rangeRequest) { r.throughCompaction = true })
}

type historyOption func(*historyRequest)

func (o historyOption) onHistory(r *historyRequest) { o(r) }

// AfterRevision returns only the changes after this revision.
func AfterRevision(revision Revision) HistoryOption {
	return historyOption(func(r *historyRequest) { r.after = revision })
}

// WithMaxChanges returns at most this many changes, the newest ones. Zero or less means no limit.
func WithMaxChanges(changes int) HistoryOption {
	return historyOption(func(r *historyRequest) { r.limit = uint64(max(changes, 0)) })
}

type attachedKeysOption struct{}

func (attachedKeysOption) onTimeToLive(r *timeToLiveRequest) { r.keys = true }

// WithAttachedKeys also returns the keys attached to the lease. The server rejects the request if they exceed about 4
// MB.
func WithAttachedKeys() TimeToLiveOption {
	return attachedKeysOption{}
}

type putOption func(*putRequest)

func (o putOption) onPut(r *putRequest) { o(r) }

// LeaseOption is the option that WithLease returns.
type LeaseOption interface{ PutOption }

type leaseOption LeaseID

func (o leaseOption) onPut(r *putRequest) { r.lease = LeaseID(o) }

// WithLease attaches the key to a lease: it is deleted when the lease ends.
func WithLease(id LeaseID) LeaseOption {
	return leaseOption(id)
}

// WithTTL deletes the key after ttl, from 100 ms to one year, unless it is written again. It cannot be combined with
// WithLease.
func WithTTL(ttl time.Duration) PutOption {
	// 0 would stand for none.
	return putOption(func(r *putRequest) { r.ttl = max(milliseconds(ttl), 1) })
}

// PreviousOption is the option that WithPrevious returns.
type PreviousOption interface {
	PutOption
	DeleteOption
	WatchOption
}

type previousOption struct{}

func (previousOption) onPut(r *putRequest)       { r.previous = true }
func (previousOption) onDelete(r *deleteRequest) { r.previous = true }

// WithPrevious returns the previous values, too.
func WithPrevious() PreviousOption {
	return previousOption{}
}

func fromMilliseconds(count uint64) time.Duration {
	return time.Duration(count) * time.Millisecond
}

// A duration as it is sent. Less than a millisecond counts as one, since 0 stands for none; the server then refuses it
// and names the minimum.
func milliseconds(duration time.Duration) uint64 {
	if duration == 0 {
		return 0
	}
	return uint64(max(duration.Milliseconds(), 1))
}
