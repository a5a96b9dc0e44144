//! The gRPC server, and the protocol's services as thin adapters over `Engine`.
//!
//! Apart from the peer service, only this module uses tonic's server types. This module decides nothing about keys,
//! values or consensus. It gives every request a deadline, adds structured details to every error (an error code, and
//! whether the request was applied), and bounds every resource that clients can use.

mod admin;
mod authenticator;
mod authority;
mod clients;
mod compression;
mod control;
mod corked;
mod deadline;
mod decoding;
mod dispatcher;
mod error;
mod etcd;
#[cfg(fuzzing)]
pub mod fuzzing;
mod health;
mod in_process;
#[doc(hidden)]
pub mod instruction_guard;
mod listener;
mod methods;
mod middleware;
mod observe;
mod pipeline;
mod reflection;
mod server;
mod slow;
mod small_buffers;
#[cfg(test)]
mod tests;
mod throttle;
mod watch;

pub use error::ServeError;
pub use etcd::VERSION as ETCD_VERSION;
pub use listener::raise_open_files_limit;

pub(crate) use etcd::probes as etcd_probes;
pub(crate) use in_process::{InProcessRequest, InProcessResponse, InProcessServices};
pub(crate) use listener::{Listener, bind};
pub(crate) use server::{BoundPort, serve_admin_api, serve_clients, serve_peers};

const PATH_PREFIX: &str = "/d_engine.v1.";

const PEER_PATH_PREFIX: &str = "/d_engine.v1.Peer/";

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
