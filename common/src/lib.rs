//! What d-engine's server, client and binaries share and is not protocol: parsing [`text`] that people wrote, redacting
//! [`secret`]s, the environment [`variables`] of clients, the [`clock`] for leases, connections and DNS ([`net`]), and
//! non-blocking log output (`program_log`).
//!
//! This crate is internal: applications do not depend on it directly. It depends on no other crate of the workspace.

pub mod clock;
pub mod net;
#[cfg(feature = "program-log")]
pub mod program_log;
pub mod secret;
pub mod text;
pub mod variables;
