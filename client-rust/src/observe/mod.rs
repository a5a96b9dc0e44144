//! A client's self-monitoring: events for observers, and counters.
//!
//! Observers influence nothing: a client does the same with and without them.

#[cfg(feature = "metrics")]
mod metrics;
mod observer;
mod stats;

#[cfg(feature = "metrics")]
pub use metrics::ClientMetrics;
pub use observer::{Attempt, Call, End, LogRecord, Notice, Observer, TraceContext};
pub(crate) use observer::{OBSERVERS_MAX, Observers};
pub(crate) use stats::Counters;
pub use stats::Stats;
