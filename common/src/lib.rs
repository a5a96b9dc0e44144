//! Utilities that d-engine's server, client and binaries share, apart from the protocol: parsing user-written [`text`],
//! redacting [`secret`]s, the environment [`variables`] of clients, the [`clock`] for leases, connections and DNS
//! ([`net`]), certificates (`tls`), non-blocking log output (`program_log`), stopping [`exclusive`] work, the size of a
//! [`quorum`], and the guards and marks of the [`simulation`].
//!
//! This crate is internal: applications do not depend on it directly. It depends on no other crate of the workspace.

pub mod clock;
pub mod exclusive;
pub mod net;
#[cfg(feature = "program-log")]
pub mod program_log;
pub mod quorum;
pub mod secret;
pub mod simulation;
pub mod text;
#[cfg(feature = "tls")]
pub mod tls;
pub mod variables;
