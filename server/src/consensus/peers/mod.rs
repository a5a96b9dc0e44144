//! Connections and outgoing requests to the other members, and how members identify each other.
//!
//! ```text
//! openraft ──► RaftClient ──► RaftNetwork ──► Peers ──► Links ──► HTTP/2 connections
//!              (one peer)     (replication)   (by ID)   (by address)
//! ```
//! The *hello* is the peer protocol's handshake and status request. Its response has the node's identity, addresses,
//! health and progress.

mod acknowledged;
mod address_book;
mod addresses;
mod appends;
mod confinement;
mod connectivity;
mod diagnosis;
mod discovery;
mod exited;
mod extension;
mod forwarder;
mod heartbeats;
mod identity;
mod lease_heartbeats;
mod levels;
mod links;
mod network;
mod persistent_connections;
pub(crate) mod predecessor;
mod raft_client;
mod raft_network;
mod silent_leader;
mod snapshot_sender;
mod snapshot_turns;
mod state_hash;
mod timeouts;
mod too_old;
pub(crate) mod wire;

pub(crate) use address_book::AddressBook;
pub(crate) use addresses::Addresses;
pub(crate) use connectivity::Connectivity;
pub(crate) use diagnosis::{StallCause, diagnose_stall};
pub(crate) use discovery::DiscoveryClient;
pub(crate) use exited::until_quorum_has_exited;
pub(crate) use forwarder::{ForwardError, Forwarder, coalesce_packets};
pub(crate) use heartbeats::ReadIndexHeartbeats;
pub(crate) use identity::{CandidateProcessIds, LocalIdentity};
pub(crate) use levels::{FeatureLevelError, PeerFeatureLevels};
pub(crate) use links::Links;
pub(crate) use network::{ConfirmedReadIndex, Peers};
pub(crate) use persistent_connections::ConnectionKeeper;
pub(crate) use raft_network::RaftNetwork;
pub(crate) use snapshot_turns::may_build_snapshot;
pub(crate) use state_hash::{StateHash, StateHashes};
pub(crate) use too_old::{TOO_OLD, is_too_old};
