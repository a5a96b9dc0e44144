//! Requests: each is built here, awaited, and becomes a call.
//!
//! A request states which node it needs, such as the leader. Which node that is, and what to do when it fails, is
//! decided in `calls`.

mod access;
mod cluster;
mod conditional;
mod counter;
mod history;
mod history_rules;
mod maintenance;
mod membership;
mod nodes;
mod page;
mod range;
mod range_checks;
mod raw;
mod read;
mod readiness;
mod txn;
mod write;

pub use conditional::ConditionalWrite;
pub(crate) use conditional::write_or_read;
pub use counter::{Increment, IncrementResponse};
pub use history::{History, HistoryPage, HistoryPages, HistoryResponse};
pub use history_rules::{ChangeHistory, ChangeHistoryResponse, HistoryRulesResponse};
pub use maintenance::{Compact, CompactResponse};
pub use membership::{ChangeMember, ChangeMemberResponse, TransferLeadership, TransferLeadershipResponse};
pub use nodes::{CheckFinding, CheckResponse, MemberCheck, Snapshot};
pub use page::Paging;
pub use range::{Pages, Range, RangePage, RangeResponse};
pub use raw::Request;
pub use read::{Get, GetMany, GetManyResponse, GetResponse};
pub(crate) use read::{ReadOptions, is_consistency_rejected, read_methods, rest_of_limit};
pub use readiness::{CheckReadiness, Readiness};
pub use txn::{Compare, Op, RangeCutShort, Relation, Txn, TxnCall, TxnResponse, TxnResult};
pub use write::{
    CompareAndSwap, CompareAndSwapResponse, Delete, DeleteRange, DeleteRangeResponse, DeleteResponse, Put, PutResponse,
};
pub(crate) use write::{ttl_ms, write, write_request};
