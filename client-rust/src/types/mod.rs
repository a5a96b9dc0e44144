//! The types that callers pass in and get back: keys, values, events, cluster information, and the one error type.
//!
//! Plain data: nothing here sends a request, or knows how a reply arrived.

mod cluster;
mod consistency;
mod error;
mod error_kind;
mod event;
mod history;
mod hold;
mod kv;

pub use cluster::{Header, Leader, Member, MemberRole, Members, NodeRole, NodeStatus};
pub use consistency::Consistency;
pub use d_engine_proto::ErrorCause;
pub use error::{Error, Outcome};
pub use error_kind::ErrorKind;
pub use event::{WatchEvent, WatchEvents, WatchUpdate};
pub use history::{HistoryBegin, HistoryGap, HistoryRule, KeyChange};
pub use hold::{HoldState, LeaseState, LossReason};
pub use kv::{IntoBytes, KeyRange, KeyValue};
