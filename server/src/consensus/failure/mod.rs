//! The fatal errors of a node, and the one place that records them. This module uses no other module of `consensus`.
//!
//! - `start_error`: every error that stops a node, at startup or later.
//! - `membership_refused`: the errors by which peers show that this node must not run as a member.
//! - `poison`: `Poison` holds the node's first fatal error; like a poisoned mutex, a failed node stays failed.
//!   `ThreadPanicGuard` turns the panic of a thread into such an error.
//! - `stop_record`: a file that records why a member stopped, and keeps it stopped even if its supervisor restarts it.

mod membership_refused;
mod poison;
mod start_error;
mod stop_record;

pub use membership_refused::MembershipRefused;
pub use poison::Poison;
pub(crate) use poison::ThreadPanicGuard;
pub use start_error::StartError;
pub(crate) use stop_record::{StopReason, StopRecord};
