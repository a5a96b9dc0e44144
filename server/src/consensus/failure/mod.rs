//! The fatal errors of a node, and the one place that records them. This module uses no other module of `consensus`.
//!
//! - `start_error`: every error that stops a node, at startup or later.
//! - `membership_refused`: the errors by which peers show that this node must not run as a member.
//! - `fatal_error`: `FatalError` holds the node's first fatal error, and guards the tasks whose panic is one.
//! - `stop_record`: a file that records why a member stopped, and keeps it stopped even if its supervisor restarts it.

mod fatal_error;
mod membership_refused;
mod start_error;
mod stop_record;

pub use fatal_error::FatalError;
pub(crate) use fatal_error::ThreadPanicGuard;
pub use membership_refused::MembershipRefused;
pub use start_error::StartError;
pub(crate) use stop_record::{StopReason, StopRecord};
