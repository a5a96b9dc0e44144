//! Connections and outgoing requests to the other members, and how members identify each other. `peer_service` handles
//! their incoming requests. Within `consensus`, this module may use `election` and the modules that `election` uses.
//!
//! The *hello* is the peer protocol's handshake and status request. Its response has the node's identity, addresses,
//! health and progress.

mod acknowledged;
mod address_book;
mod addresses;
mod appends;
mod confinement;
mod connectivity;
mod discovery;
mod exited;
mod extension;
mod forwarder;
mod health;
mod heartbeats;
mod identity;
mod lease_heartbeats;
mod levels;
mod links;
mod network;
mod persistent_connections;
pub(crate) mod predecessor;
mod repeated_warning;
mod replication_monitor;
mod silent_leader;
mod snapshot_sender;
mod snapshot_turns;
mod state_hash;
mod timeouts;
mod transfer_monitor;
pub(crate) mod wire;

pub(crate) use address_book::AddressBook;
pub(crate) use addresses::Addresses;
pub(crate) use discovery::DiscoveryClient;
pub(crate) use exited::until_quorum_has_exited;
pub use forwarder::ForwardError;
pub(crate) use forwarder::{Forwarder, coalesce_packets};
pub(crate) use health::Health;
pub(crate) use heartbeats::ReadIndexHeartbeats;
pub(crate) use identity::{CandidateProcesses, LocalIdentity};
pub(crate) use levels::reported_feature_level;
pub(crate) use links::Links;
pub(crate) use network::{ConfirmedReadIndex, Peers};
pub(crate) use persistent_connections::maintain_peer_connections;
pub(crate) use repeated_warning::RateLimitedWarning;
pub(crate) use replication_monitor::ReplicationMonitor;
pub use state_hash::StateHash;
pub(crate) use state_hash::StateHashes;
pub(crate) use transfer_monitor::TransferMonitor;
