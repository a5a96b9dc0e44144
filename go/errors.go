package dengine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"
)

// Code is the kind of an error, for callers to act on. Each code is an error itself, for use with [errors.Is].
type Code int32

// Error returns the name of the code.
func (c Code) Error() string {
	if words := c.words(); words != "" {
		return "dengine: " + words
	}
	return "dengine: code " + strconv.Itoa(int(c))
}

// Cause tells apart errors with the same [Code], such as a full quota and a full disk. Later versions add causes.
type Cause int32

// ErrPermissionDenied matches, by [errors.Is], the error of a request that was denied because the user's roles, or the
// client's certificate, lack a permission. The code of such an error is [ErrFailedPrecondition]. Missing or invalid
// credentials are [ErrUnauthenticated] instead.
var ErrPermissionDenied = errors.New("dengine: permission denied")

// Outcome says whether a failed request took effect.
type Outcome int32

const (
	// NotApplied means that the request was not applied and never will be. Failed reads always have this outcome.
	NotApplied Outcome = outcomeNotApplied
	// Applied means that the request took effect, and only the response failed.
	Applied Outcome = outcomeApplied
	// Unknown means that the request may have been applied, or may still be applied later. Read the key before writing
	// it again.
	Unknown Outcome = outcomeUnknown
)

// String returns the outcome in words.
func (o Outcome) String() string {
	switch o {
	case NotApplied:
		return "not applied"
	case Applied:
		return "applied"
	default:
		return "unknown"
	}
}

// Error is the error of a request. With [ErrDeadlineExceeded] it is also a [context.DeadlineExceeded], with
// [ErrCancelled] a [context.Canceled].
type Error struct {
	// Code is the kind of the error; [errors.Is] compares with it.
	Code Code
	// Cause tells this error apart from others with its code. Most errors have [CauseNone].
	Cause Cause
	// Outcome says whether a write was applied.
	Outcome Outcome
	// Message names the cause, the outcome and the remedy. It is meant for humans, and may change.
	Message string
	// Revision is, with ErrCompacted, the oldest available revision; with ErrBehind and ErrFutureRevision, the one that
	// the node had applied.
	Revision Revision
	// Retryable reports whether the same request may succeed later, and cannot take effect twice. The client has already
	// retried for as long as the request's timeout allowed.
	Retryable bool
	// RetryAfter is the minimum delay before a retry that the server suggests, or 0.
	RetryAfter time.Duration
	// The error of the context, if that ended the call.
	contextErr error
	// Whether it matches ErrPermissionDenied.
	denied bool
}

// Error returns the message.
func (e *Error) Error() string {
	return "dengine: " + e.Message
}

// Is reports whether target is the code of this error, or [ErrPermissionDenied] for a denied request.
func (e *Error) Is(target error) bool {
	if target == ErrPermissionDenied {
		return e.denied
	}
	code, ok := target.(Code)
	return ok && code == e.Code
}

// Unwrap returns the error of the context, if that ended the request.
func (e *Error) Unwrap() error {
	return e.contextErr
}

// The error of a call that was not sent.
func notSent(code Code, format string, arguments ...any) *Error {
	return &Error{Code: code, Outcome: NotApplied, Message: fmt.Sprintf(format, arguments...), Retryable: code == ErrQueueFull}
}

// Adds the error of the context, if that ended the call. The library may notice the deadline before the context does.
func (e *Error) of(ctx context.Context) *Error {
	switch {
	case e.Code == ErrDeadlineExceeded, contextError(ctx) == context.DeadlineExceeded:
		e.contextErr = context.DeadlineExceeded
		if e.Code == ErrCancelled {
			// As if the library had noticed the deadline first.
			e.Code, e.Retryable = ErrDeadlineExceeded, e.Outcome == NotApplied
		}
	case e.Code == ErrCancelled:
		e.contextErr = ctx.Err()
	}
	return e
}

// Reads an error of an answer: its detail, and a message for people.
func readError(b []byte) error {
	m, err := readOperationError(b)
	detail, malformed := readErrorDetail(m.detail)
	if err := cmp.Or(err, malformed); err != nil {
		return err
	}
	failed := &Error{Code: ErrUnrecognized, Outcome: Unknown, Message: string(m.message), Revision: Revision(detail.revision)}
	if m.detail != nil {
		failed.Code, failed.Outcome = Code(detail.code), Outcome(detail.outcome)
		failed.Cause, failed.denied = Cause(detail.errorCause), detail.permissionDenied
		failed.Retryable, failed.RetryAfter = detail.retrySafe, fromMilliseconds(detail.backoffMs)
	}
	return failed
}
