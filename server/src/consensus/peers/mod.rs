//! What this node sends to the other members, and how they know each other. `peer_service` answers what they send. May
//! use `election` and what that uses.

mod acknowledged;
mod address_book;
mod addresses;
mod appends;
mod confinement;
mod connectivity;
mod exited;
mod extension;
mod forwarder;
mod health;
mod heartbeats;
mod identity;
mod inquiry;
mod lease_heartbeats;
mod levels;
mod links;
mod network;
pub(crate) mod predecessor;
mod repeated_warning;
mod replication_monitor;
mod silent_leader;
mod snapshot_sender;
mod standing;
mod state_hash;
mod timeouts;
mod transfer_monitor;
pub(crate) mod wire;

pub(crate) use address_book::AddressBook;
pub(crate) use addresses::Addresses;
pub(crate) use exited::until_quorum_has_exited;
pub use forwarder::ForwardError;
pub(crate) use forwarder::{Forwarder, coalesced};
pub(crate) use health::Health;
pub(crate) use heartbeats::Heartbeats;
pub(crate) use identity::{Candidates, LocalIdentity};
pub(crate) use inquiry::Inquiry;
pub(crate) use levels::reported_level;
pub(crate) use links::Links;
pub(crate) use network::{Confirmation, Peers};
pub(crate) use repeated_warning::RepeatedWarning;
pub(crate) use replication_monitor::ReplicationMonitor;
pub(crate) use standing::keep_connected;
pub use state_hash::StateHash;
pub(crate) use state_hash::StateHashes;
pub(crate) use transfer_monitor::TransferMonitor;
