//! The gRPC server, and the protocol's services as thin adapters over `Engine`.
//!
//! Apart from the peer service, only this module uses tonic's server types. This module decides nothing about keys,
//! values or consensus. It gives every request a deadline, adds structured details to every error (an error code, and
//! whether the request was applied), and bounds every resource that clients can use.
//!
//! ```text
//! server, listener   the routes and graceful shutdown; binding ports and accepting connections
//! authority          repairs an invalid `:authority` header, which h2 would reject
//! corked             coalesces the frames of a small response into one write
//! small_buffers      shrinks the buffers of mostly idle streams
//! throttle           paces the start of requests, so that they cannot fill the runtime's task queue
//! decoding           bounds the memory for decoding a request; `compression` supports gzip
//! other_hosts        rejects other hosts that lack TLS or a peer certificate
//! authenticator      identifies the caller by its certificate and its token
//! observe, slow      spans and metrics, labelled with the names in `methods`; the slow-request log
//! deadline, error    the deadline of a request; converts errors into gRPC statuses
//! dispatcher         routes the methods of `d_engine.v1`, most of which are unary operations
//! pipeline, watch    the stream that multiplexes operations; the stream that multiplexes watches
//! control            the stream for lease renewals, and for notifications of leader and membership changes
//! clients            reports which clients cause the load, for `d-engine top`
//! admin              the administrative API of a node with a custom state machine
//! health, reflection gRPC's standard services for health checks and server reflection
//! etcd               etcd's v3 API, and its health checks (`etcd_probes`)
//! in_process         d-engine's own services without a connection, for the application that embeds the node
//! instruction_guard  the pipeline without a connection, for the benchmark that counts CPU instructions
//! ```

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
mod observe;
mod other_hosts;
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

/// The path prefix of d-engine's own methods.
const PATH_PREFIX: &str = "/d_engine.v1.";

/// The path prefix of peer requests.
const PEER_PATH_PREFIX: &str = "/d_engine.v1.Peer/";
