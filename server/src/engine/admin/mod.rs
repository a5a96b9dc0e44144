//! The administration of a cluster.
//!
//! ```text
//! alarms          conditions that need an operator although the node is ready
//! backup          streams a backup of this node's state
//! check           the consistency check, which compares the states of all members
//! custom          the admin API of a node with a custom state machine
//! maintenance     compaction of past revisions at a client's request
//! members         membership changes and leadership transfers that an operator requests
//! revision_times  samples the age of revisions, for time-based compaction
//! status          the node's status and the member list
//! ```

pub(super) mod alarms;
pub(super) mod backup;
pub(super) mod check;
pub(super) mod custom;
pub(super) mod maintenance;
pub(super) mod members;
pub(super) mod revision_times;
pub(super) mod status;
