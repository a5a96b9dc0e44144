//! The causes of the errors of 0.9.0's members, which send only a code and a message.
//!
//! 0.9.0's members and clients recognize the same words in today's messages, so those must not change either, which
//! a test in `server/src/engine/error/causes.rs` checks. Delete this file once 0.9.0 is no longer the last release.

use crate::{ErrorCause, ErrorCode};

/// Derives the cause of an error from its message.
pub(crate) fn cause_of(code: ErrorCode, message: &str) -> Option<ErrorCause> {
    use ErrorCode::{FailedPrecondition, InvalidArgument, ResourceExhausted, Unavailable, Unsupported};
    const TEXTS: [(ErrorCode, &str, ErrorCause); 10] = [
        (ResourceExhausted, "storage quota exceeded", ErrorCause::QuotaExceeded),
        (ResourceExhausted, "disk space exhausted", ErrorCause::DiskFull),
        (ResourceExhausted, "memory exhausted", ErrorCause::MemoryFull),
        (InvalidArgument, "(answer_bytes_max)", ErrorCause::ResponseTooLarge),
        (FailedPrecondition, "this node serves other hosts only", ErrorCause::HostDenied),
        (ResourceExhausted, "too many failed", ErrorCause::LoginThrottled),
        (ResourceExhausted, "too many clients are authenticating", ErrorCause::LoginOverloaded),
        (Unavailable, "the user name or password is wrong", ErrorCause::PasswordUnconfirmed),
        (Unsupported, "has no request that this server supports", ErrorCause::UnknownOperation),
        (Unsupported, "does not implement the requested method", ErrorCause::UnknownOperation),
    ];
    // A key or a user name begins with a quotation mark, and must not pass for one of the texts.
    let unquoted = message.split_once('"').map_or(message, |(unquoted, _)| unquoted);
    TEXTS.iter().find(|(of, words, _)| *of == code && unquoted.contains(words)).map(|(.., cause)| *cause)
}
