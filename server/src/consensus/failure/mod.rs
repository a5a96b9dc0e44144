//! The fatal errors of a node, and the one place that records them. This module uses no other module of `consensus`.

mod fatal_error;
mod membership_refused;
mod start_error;
mod stop_record;

pub use fatal_error::FatalError;
pub(crate) use fatal_error::ThreadPanicGuard;
pub use membership_refused::MembershipRefused;
pub use start_error::StartError;
pub(crate) use stop_record::{StopReason, StopRecord};
