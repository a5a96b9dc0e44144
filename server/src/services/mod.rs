//! gRPC: the services of the protocol as thin adapters over `Engine`, and the server they run in.
//!
//! The only module that names tonic's server types, apart from the service that peers talk to. It decides nothing about
//! keys, values or consensus; it gives every call a deadline and every error its details, and bounds every resource
//! that clients can use.

mod authority;
mod calls;
mod clients;
mod compression;
mod control;
mod corked;
mod deadline;
mod decoding;
mod error;
mod etcd;
#[cfg(fuzzing)]
pub mod fuzzing;
mod gate;
mod health;
mod in_process;
#[doc(hidden)]
pub mod instruction_guard;
mod listener;
mod methods;
mod observe;
mod operators;
mod pipeline;
mod reflection;
mod server;
mod slow;
mod small_buffers;
#[cfg(test)]
mod tests;
mod turns;
mod watch;

pub use error::ServeError;
pub use etcd::VERSION as ETCD_VERSION;
pub use listener::{bind, raise_open_files_limit};
pub use server::{serve, serve_peers};

pub(crate) use etcd::probes as etcd_probes;
pub(crate) use in_process::{InProcessRequest, InProcessResponse, InProcessServices};
pub(crate) use listener::Listener;
pub(crate) use server::{Socket, serve_clients, serve_only_peers, serve_operators};

/// What the paths of d-engine's own methods begin with.
const PACKAGE: &str = "/d_engine.v1.";

/// What the paths of calls between members begin with.
const MEMBERS: &str = "/d_engine.v1.Peer/";
