//! The wire format: requests with their replies (`unary`), pipeline messages that carry many of them (`frame`), the
//! mapping of keys to and from a namespace (`namespace`), and the ways in which an exchange fails (`failure`).
//!
//! Pure: it works on bytes and messages, never sends anything, and does not decide what a reply means for the caller.

mod failure;
pub(crate) mod frame;
mod namespace;
mod unary;

pub use failure::explain_no_grpc;
pub(crate) use failure::{Cause, Failure, Idempotency, non_grpc_failure, stream_failure, transport_failure};
pub(crate) use namespace::{AddPrefix, Namespace, StripPrefix};
pub(crate) use unary::Unary;
