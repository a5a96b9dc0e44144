//! The common base of all language bindings. It carries the calls of the Rust client across the FFI, and makes the
//! decisions that must be the same in every language. The *host* is the calling language's runtime and wrapper.
//!
//! ```text
//!   host                      bridge                                Rust client
//!   submit(operations) ──▶ inbox ──▶ driver, one task per queue ──▶ one call per operation
//!   descriptor readable ◀── pipe ◀── answers ◀───────────────────── its reply, or its error with the outcome
//!   drain() ──▶ answers
//! ```
//!
//! - **Messages.** Operations and answers are those of the protocol's pipeline (`OperationBatch`, `AnswerBatch`), many
//!   in one buffer. `submit` copies its input before it returns.
//! - **One answer.** Each accepted operation has exactly one answer, also when it is cancelled or the client closes.
//! - **No host code runs here.** The host polls the descriptor, waits in `drain`, or has the answers posted to its
//!   event loop. A busy host cannot delay lease renewals, which run on the bridge's threads.
//! - **Blocking calls** run on the caller's thread (`IoThread::run`, `Submitter::submit_and_wait`), which bypasses the
//!   driver and the pipe. All I/O stays on the bridge's threads: they block signals such as `SIGPIPE`, and no host can
//!   stall them.
//! - **I/O threads.** Each client stays on one of a few, which run until the process ends (`runtime`).
//! - **Fork.** Clients made before a fork belong to the parent. Using them in the child is an error, and the child
//!   never touches or frees them (`fork_guard`). New clients work there, on threads of their own.

mod backlog;
mod builder;
pub mod codes;
mod conditional;
mod core;
mod error;
mod fork_guard;
mod host_cache;
mod inspection;
pub mod messages;
mod notices;
mod once;
mod options;
mod pages;
mod poll;
mod process;
mod queue;
pub mod ready;
mod replies;
mod resources;
mod runtime;
mod trace;

pub use backlog::Backlog;
pub use builder::optional_millis;
pub use core::{ClientCore, Core, Request, Submission};
pub use error::BridgeError;
pub use fork_guard::ForkGuard;
pub use host_cache::{Generations, Stamp};
pub use notices::Notices;
pub use options::OpenError;
pub use queue::{Drained, OPERATIONS_MAX, Queue, Submitter};
pub use runtime::{IoThread, without_blocking};
pub use trace::parse_traceparent;
