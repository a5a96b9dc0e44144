package dengine

import (
	"slices"
	"time"
)

// ClaimOption is an option of a lock, a campaign or a scheduled job. A method that does not take an option rejects it
// with ErrInvalidArgument.
type ClaimOption func(*claim)

// WithHolderTTL sets the TTL after which another client can acquire the lock, the leadership or the job if this process
// dies. Default: 10 seconds. While the process lives, the lease is renewed, however busy the process is.
func WithHolderTTL(ttl time.Duration) ClaimOption {
	// 0 would be the default.
	return func(c *claim) { c.ttl = max(milliseconds(ttl), 1) }
}

// WithLabel sets a text of up to 256 bytes that other clients see beside the host and the process ID of the holder of a
// lock, a permit or a job. A campaign has a value instead.
func WithLabel(label string) ClaimOption {
	return onlyFor([]claimKind{lockClaim, permitClaim, jobClaim}, "WithLabel", "describe the candidate in its value",
		func(c *claim) { c.label = label })
}

// WithPermits makes [Client.Lock] or [Client.LockNow] acquire a permit of a semaphore with at most this many holders: see
// [Client.Semaphore].
func WithPermits(permits int) ClaimOption {
	return onlyFor([]claimKind{lockClaim}, "WithPermits", "pass it only to Lock or LockNow",
		func(c *claim) { c.setPermits(permits) })
}

// WithOverlap lets a run of [Client.Once] start while runs for earlier times are in progress.
func WithOverlap() ClaimOption {
	return jobOption("WithOverlap", func(c *claim) { c.overlap = true })
}

// WithTakeover makes [Client.Once] wait while the winner of the same time is running, and take over if that run is
// abandoned. The work may then be done more than once.
func WithTakeover() ClaimOption {
	return jobOption("WithTakeover", func(c *claim) { c.takeover = true })
}

// WithManual marks a run that a user has started outside the schedule. [Client.Once] then waits for its turn, also through
// outages, instead of skipping it.
func WithManual() ClaimOption {
	return jobOption("WithManual", func(c *claim) { c.manual = true })
}

// WithNextTime makes [Client.Once] announce the job's next scheduled time, which is recorded as missed if no caller claims
// it.
func WithNextTime(next time.Time) ClaimOption {
	return jobOption("WithNextTime", func(c *claim) { c.next = uint64(max(next.UnixMilli(), 0)) })
}

// WithRetention makes [Client.Once] set a TTL for the keys of a job that does not recur. After that, its time can be won
// again.
func WithRetention(retention time.Duration) ClaimOption {
	return jobOption("WithRetention", func(c *claim) { c.retention = max(milliseconds(retention), 1) })
}

func jobOption(name string, set func(*claim)) ClaimOption {
	return onlyFor([]claimKind{jobClaim}, name, "pass it only to Once", set)
}

func onlyFor(kinds []claimKind, name, remedy string, set func(*claim)) ClaimOption {
	return func(c *claim) {
		if slices.Contains(kinds, c.kind) {
			set(c)
		} else {
			c.rejected = notSent(ErrInvalidArgument, "%s does not take %s: %s", c.kind, name, remedy)
		}
	}
}

// What is claimed, as errors name it.
type claimKind string

const (
	lockClaim     claimKind = "a lock"
	permitClaim   claimKind = "Semaphore"
	campaignClaim claimKind = "a campaign"
	jobClaim      claimKind = "a job"
)

type claim struct {
	kind claimKind
	// The error of an option that does not apply to the kind.
	rejected error

	name    string
	value   []byte
	ttl     uint64
	label   string
	permits *uint64
	// Whether it fails instead of waiting for another holder.
	now bool
	// Of a scheduled job.
	overlap, takeover, manual bool
	next, retention           uint64
}

// Applies the options, and fails if one of them does not apply.
func (c *claim) with(options []ClaimOption) error {
	for _, option := range options {
		option(c)
	}
	return c.rejected
}

func (c *claim) setPermits(permits int) {
	// The library rejects 0.
	count := uint64(max(permits, 0))
	c.permits = &count
}

func (c *claim) append(b []byte) []byte {
	return appendClaim(b, c.name, c.value, c.ttl, c.now, c.permits, c.label)
}
