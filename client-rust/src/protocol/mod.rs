//! The wire format of requests, replies and failures.
//!
//! Pure: it works on bytes and messages, never sends anything, and does not decide what a reply means for the caller.

mod failure;
pub(crate) mod frame;
mod namespace;
mod unary;

pub use failure::explain_no_grpc;
pub(crate) use failure::{Failure, Idempotency, Problem, non_grpc_failure, stream_failure, transport_failure};
pub(crate) use namespace::{AddPrefix, Namespace, StripPrefix};
pub(crate) use unary::Unary;
