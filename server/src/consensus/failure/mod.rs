//! The fatal errors of a node, and the one place that records them. This module uses no other module of `consensus`.

mod membership_refused;
mod poison;
mod start_error;
mod stop_record;

pub use membership_refused::MembershipRefused;
pub use poison::Poison;
pub(crate) use poison::ThreadGuard;
pub use start_error::StartError;
pub(crate) use stop_record::{StopReason, StopRecord};
