//! Connections and outgoing requests to the other members, and how members identify each other. `peer_service` handles
//! their incoming requests. Within `consensus`, this module may depend on `election` and on its dependencies.
//!
//! The *hello* is the peer protocol's handshake and status request. Its response has the node's identity, addresses,
//! health and progress.
//!
//! Transport:
//! - `network`: `Peers`, which sends this node's requests, and `ConfirmedReadIndex`, the result of a `ReadIndex` round.
//! - `probes`: the hellos that only ask for a node's identity and status.
//! - `links`: the HTTP/2 connections to other nodes, by address.
//! - `persistent_connections`: keeps the connections to all members open, so that an election needs no DNS lookup.
//! - `timeouts`: an adaptive request timeout for each peer address.
//! - `wire`: converts between openraft's messages and protobuf.
//! - `repeated_warning`: rate-limits a warning that every retry, or every request from a peer, would repeat.
//!
//! Replication and reads:
//! - `appends`: the pipelined stream of `AppendEntries` requests to one peer.
//! - `acknowledged`: the last entry that each member has acknowledged. Heartbeats carry its log ID, so a member that
//!   lacks the entry detects that its disk was rolled back.
//! - `lease_heartbeats`: openraft's heartbeats, which renew the leader lease.
//! - `extension`: lets a follower withhold its vote for longer, so that the leader lease works over a slow link.
//! - `heartbeats`: the separate, pipelined heartbeats that confirm `ReadIndex` reads.
//! - `snapshot_sender`: sends a snapshot to one member.
//! - `snapshot_turns`: staggers the members' snapshots of a custom state machine, which may pause while it is saved.
//! - `forwarder`: forwards requests to the leader. `coalesce_packets` lets a stream's messages share a packet.
//! - `silent_leader`: fails the requests that were forwarded to a leader that has stopped responding.
//!
//! Addresses and identity (a *clone* is a second process on a copy of a member's data directory):
//! - `addresses`: the current address of each member, which may have restarted at a new one.
//! - `address_book`: a saved cache of the members' IP addresses, for a restart while DNS is down.
//! - `discovery`: finds the members of a running cluster before this node has an ID or can open its data.
//! - `identity`: tells a member's process from its clone. `CandidateProcessIds` does so for the candidates of a term.
//! - `confinement`: limits whom a node may contact if it starts at an unexpected address, because it may be a clone.
//! - `predecessor`: fences a process that returns after another process has taken over its node ID.
//! - `levels`: the feature level (the set of supported commands) that each member last reported.
//! - `too_old`: rejects the nodes whose release is too old to run beside this one.
//!
//! Monitoring:
//! - `diagnosis`: finds out why a member responds to heartbeats but accepts no entries.
//! - `connectivity`: keeps a restarted node unready until it and the other voters can reach each other.
//! - `exited`: detects when so many voters' processes have exited that the rest cannot elect a leader.
//! - `state_hash`: exchanges hashes of the state machines, to detect a member that has diverged.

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
mod probes;
mod repeated_warning;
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
pub(crate) use links::Links;
pub(crate) use network::{ConfirmedReadIndex, Peers};
pub(crate) use persistent_connections::maintain_peer_connections;
pub(crate) use repeated_warning::RateLimitedWarning;
pub(crate) use state_hash::{StateHash, StateHashes};
pub(crate) use too_old::{TOO_OLD, is_too_old};
