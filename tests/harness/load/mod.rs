//! Clients that work on a cluster while faults happen.

pub mod callers;
pub mod contenders;
pub mod data_set;
pub mod episode;
pub mod leaseholders;
pub mod replicas;
pub mod steady;
pub mod watchers;
pub mod workload;
