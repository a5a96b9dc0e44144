//! Clusters of real server processes, and connections to their individual nodes.

pub mod balancer;
pub mod direct;
pub mod endpoints;
pub mod http;
pub mod network;
mod node;
pub mod process;
pub mod processes;
pub mod programs;
pub mod puppet;
mod restore;
mod servers;
mod stable;
pub mod transports;

pub use node::{Node, allow_new_cluster};
pub use servers::*;
pub use stable::LONG_LEASE;
