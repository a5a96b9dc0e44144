//! The administration of a cluster.

pub(super) mod alarms;
pub(super) mod backup;
pub(super) mod check;
pub(super) mod custom;
pub(super) mod maintenance;
pub(super) mod members;
pub(super) mod revision_times;
pub(super) mod status;
