//! Transactions: conditions, and two lists of operations, one of which is applied atomically.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::v1::{self, compare, txn_operation, txn_result};
use d_engine_proto::{LeaseId, Revision};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::counter::IncrementResponse;
use super::range::RangeResponse;
use super::range_checks::{is_cut_short, prepare_txn};
use super::read::{GetResponse, ReadOptions};
use super::read_methods;
use super::write::{DeleteRangeResponse, DeleteResponse, PutResponse, ttl_ms, write};
use crate::client::Client;
use crate::types::{Error, ErrorKind, Header, IntoBytes, KeyRange, Outcome};

/// A condition of a transaction.
///
/// A key that does not exist has 0 as its version, revisions and lease. It has no value, so every comparison of its
/// value is false, except [`value_not_equal`](Self::value_not_equal), which is true.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(v1::Compare);

/// The operator that compares a key's property with the given operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Relation {
    /// The property equals the operand.
    Equal,
    /// The property differs from the operand.
    NotEqual,
    /// The property is less than the operand. Values are compared in byte order.
    Less,
    /// The property is greater than the operand. Values are compared in byte order.
    Greater,
}

impl Compare {
    fn new(key: impl IntoBytes, relation: Relation, target: compare::Target) -> Self {
        let relation = match relation {
            Relation::Equal => compare::Relation::Equal,
            Relation::NotEqual => compare::Relation::NotEqual,
            Relation::Less => compare::Relation::Less,
            Relation::Greater => compare::Relation::Greater,
        };
        Self(v1::Compare { key: key.into_bytes(), relation: relation.into(), target: Some(target) })
    }

    /// Compares the key's value.
    pub fn value(key: impl IntoBytes, relation: Relation, value: impl IntoBytes) -> Self {
        Self::new(key, relation, compare::Target::Value(value.into_bytes()))
    }

    /// Compares the key's version: the number of changes since its creation.
    pub fn version(key: impl IntoBytes, relation: Relation, version: u64) -> Self {
        Self::new(key, relation, compare::Target::Version(version))
    }

    /// Compares the revision that created the key.
    pub fn create_revision(key: impl IntoBytes, relation: Relation, revision: Revision) -> Self {
        Self::new(key, relation, compare::Target::CreateRevision(revision.get()))
    }

    /// Compares the revision that last changed the key.
    pub fn mod_revision(key: impl IntoBytes, relation: Relation, revision: Revision) -> Self {
        Self::new(key, relation, compare::Target::ModRevision(revision.get()))
    }

    /// Compares the key's lease.
    pub fn lease(key: impl IntoBytes, relation: Relation, lease: LeaseId) -> Self {
        Self::new(key, relation, compare::Target::Lease(lease.get()))
    }

    /// The key holds this value.
    pub fn value_equal(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::value(key, Relation::Equal, value)
    }

    /// The key has a different value, or does not exist.
    pub fn value_not_equal(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::value(key, Relation::NotEqual, value)
    }

    /// The key exists.
    pub fn exists(key: impl IntoBytes) -> Self {
        Self::version(key, Relation::Greater, 0)
    }

    /// The key does not exist.
    pub fn missing(key: impl IntoBytes) -> Self {
        Self::version(key, Relation::Equal, 0)
    }
}

/// An operation of a transaction. It sees the writes of the operations before it.
///
/// An option that does not apply to the operation fails the transaction with `InvalidArgument`, before it is sent.
#[derive(Clone, Debug, PartialEq)]
pub struct Op {
    operation: txn_operation::Operation,
    misuse: Option<&'static str>,
}

impl Op {
    fn of(operation: txn_operation::Operation) -> Self {
        Self { operation, misuse: None }
    }

    /// Writes a key. Two puts or increments of one key in a branch are rejected.
    pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Self {
        Self::of(txn_operation::Operation::Put(v1::PutRequest {
            key: key.into_bytes(),
            value: value.into_bytes(),
            ..v1::PutRequest::default()
        }))
    }

    /// Adds to a counter, as [`Client::increment`] does. If it fails, the transaction fails with its error and changes
    /// nothing. Two puts or increments of one key in a branch are rejected.
    pub fn increment(key: impl IntoBytes, delta: i64) -> Self {
        let key = key.into_bytes();
        Self::of(txn_operation::Operation::Increment(v1::IncrementRequest { key, delta, ..Default::default() }))
    }

    /// Reads a key.
    pub fn get(key: impl IntoBytes) -> Self {
        Self::of(txn_operation::Operation::Get(v1::GetRequest { key: key.into_bytes(), read: None }))
    }

    /// Reads a range. All ranges of a transaction together return at most 10 000 keys and 1 MiB, and the result of one that
    /// does not fit is [`RangeCutShort`]. To read keys and delete them, use [`delete_range`](Self::delete_range) with
    /// [`return_previous`](Self::return_previous): a read that is followed by an overlapping range deletion is rejected.
    #[must_use]
    pub fn range(range: KeyRange) -> Self {
        let range = Some(range.into());
        Self::of(txn_operation::Operation::Range(v1::RangeRequest { range, ..v1::RangeRequest::default() }))
    }

    /// Deletes a key.
    pub fn delete(key: impl IntoBytes) -> Self {
        let key = key.into_bytes();
        Self::of(txn_operation::Operation::Delete(v1::DeleteRequest { key, ..Default::default() }))
    }

    /// Deletes all keys of a range, as [`Client::delete_range`] does.
    #[must_use]
    pub fn delete_range(range: KeyRange) -> Self {
        let range = Some(range.for_deletion());
        Self::of(txn_operation::Operation::DeleteRange(v1::DeleteRangeRequest { range, ..Default::default() }))
    }

    /// Applies a nested transaction.
    #[must_use]
    pub fn txn(txn: Txn) -> Self {
        Self { operation: txn_operation::Operation::Txn(txn.request), misuse: txn.misuse }
    }

    /// For a put or a deletion: also returns the previous keys and values.
    #[must_use]
    pub fn return_previous(mut self) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Put(put) => put.return_previous = true,
            txn_operation::Operation::Delete(delete) => delete.return_previous = true,
            txn_operation::Operation::DeleteRange(delete) => delete.return_previous = true,
            _ => self.misuse = Some("`return_previous` applies only to a put or a deletion"),
        }
        self
    }

    /// For a put: attaches the key to a lease.
    #[must_use]
    pub fn lease(mut self, lease: LeaseId) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Put(put) => put.lease = lease.get(),
            _ => self.misuse = Some("`lease` applies only to a put"),
        }
        self
    }

    /// For a put, or an increment that creates its key: gives the key a TTL.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Put(put) => put.ttl_ms = ttl_ms(ttl),
            txn_operation::Operation::Increment(increment) => increment.ttl_ms = ttl_ms(ttl),
            _ => self.misuse = Some("`ttl` applies only to a put or an increment"),
        }
        self
    }

    /// For an increment: the lowest allowed new value.
    #[must_use]
    pub fn min(mut self, min: i64) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Increment(increment) => increment.min = Some(min),
            _ => self.misuse = Some("`min` applies only to an increment"),
        }
        self
    }

    /// For an increment: the highest allowed new value.
    #[must_use]
    pub fn max(mut self, max: i64) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Increment(increment) => increment.max = Some(max),
            _ => self.misuse = Some("`max` applies only to an increment"),
        }
        self
    }

    /// For a range: returns at most this many keys.
    #[must_use]
    pub fn limit(mut self, keys: u64) -> Self {
        match &mut self.operation {
            txn_operation::Operation::Range(range) => range.limit = keys,
            _ => self.misuse = Some("`limit` applies only to a range read"),
        }
        self
    }
}

fn is_read(operation: &txn_operation::Operation) -> bool {
    use txn_operation::Operation;
    match operation {
        Operation::Get(_) | Operation::Range(_) => true,
        Operation::Put(_) | Operation::Delete(_) | Operation::DeleteRange(_) | Operation::Increment(_) => false,
        Operation::Txn(txn) => is_read_only(txn),
    }
}

pub(crate) fn is_read_only(txn: &v1::TxnRequest) -> bool {
    let operations = txn.then.iter().chain(&txn.otherwise);
    operations.filter_map(|operation| operation.operation.as_ref()).all(is_read)
}

/// An atomic transaction. If all `when` conditions hold, the `then` operations are applied; if not, the `otherwise`
/// operations are.
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
/// # fn main() { run(async |client| {
/// use d_engine_client::{Compare, Op, Txn};
///
/// let claim = Txn::new()
///     .when(Compare::missing("owner"))
///     .then(Op::put("owner", "me"))
///     .otherwise(Op::get("owner"));
/// assert!(client.txn(claim.clone()).await?.succeeded);
/// assert!(!client.txn(claim).await?.succeeded);
/// # Ok(()) }) }
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Txn {
    request: v1::TxnRequest,
    misuse: Option<&'static str>,
}

impl Txn {
    /// A transaction without conditions or operations.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition. All must hold.
    #[must_use]
    pub fn when(mut self, compare: Compare) -> Self {
        self.request.compare.push(compare.0);
        self
    }

    /// Adds an operation to be applied if all conditions hold.
    #[must_use]
    pub fn then(mut self, operation: Op) -> Self {
        self.misuse = self.misuse.or(operation.misuse);
        self.request.then.push(v1::TxnOperation { operation: Some(operation.operation) });
        self
    }

    /// Adds an operation to be applied if a condition does not hold.
    #[must_use]
    pub fn otherwise(mut self, operation: Op) -> Self {
        self.misuse = self.misuse.or(operation.misuse);
        self.request.otherwise.push(v1::TxnOperation { operation: Some(operation.operation) });
        self
    }

    /// Returns whether the transaction has no writes. A read-only transaction is served as a read: it has a consistency
    /// level, and its retries need no session.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        is_read_only(&self.request)
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The responding node, and the revision after the transaction.
    pub header: Header,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// One result for each operation that was applied. The headers inside are those of the transaction.
    pub results: Vec<TxnResult>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnResult {
    /// Result of a put.
    Put(PutResponse),
    /// Result of a get.
    Get(GetResponse),
    /// Result of a range: all its keys up to its limit, or an error.
    Range(Result<RangeResponse, RangeCutShort>),
    /// Result of a delete.
    Delete(DeleteResponse),
    /// Result of a delete of a range.
    DeleteRange(DeleteRangeResponse),
    /// Result of a nested transaction.
    Txn(TxnResponse),
    /// Result of an increment.
    Increment(IncrementResponse),
}

const RANGE_CUT_SHORT: &str = "the range does not fit into the response of the transaction, whose other results are \
                               valid: set a smaller limit, or read the range outside the transaction, at its revision";

/// The result of a range that did not fit into the response of its transaction. The transaction itself has succeeded.
/// Read the keys with [`Client::range`], at the transaction's [`revision`](crate::Range::revision).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeCutShort;

impl fmt::Display for RangeCutShort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(RANGE_CUT_SHORT)
    }
}

impl std::error::Error for RangeCutShort {}

impl From<RangeCutShort> for Error {
    fn from(_: RangeCutShort) -> Self {
        Self::new("transaction", ErrorKind::InvalidArgument, Outcome::Applied, RANGE_CUT_SHORT)
    }
}

/// A transaction request; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct TxnCall {
    client: Client,
    txn: Txn,
    read: ReadOptions,
}

impl TxnCall {
    read_methods!();
}

impl IntoFuture for TxnCall {
    type Output = Result<TxnResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let Txn { mut request, misuse } = self.txn;
            let is_past_write = self.read.revision != Revision(0) && !is_read_only(&request);
            if let Some(misuse) = misuse.or(is_past_write.then_some("a write cannot be made at a past `revision`")) {
                return Err(Error::invalid("transaction", misuse));
            }
            prepare_txn(&mut request)?;
            let sent = request.clone();
            let response = if is_read_only(&request) {
                request.read = self.read.message();
                self.client.call(&mut request, self.read.policy()).await?
            } else {
                write(&self.client, &mut request, self.read.timeout).await?
            };
            let header = response.header.unwrap_or_default().into();
            answer(&sent, response, header).ok_or_else(|| {
                let message = "the server's response does not match the operations of the transaction";
                Error::new("transaction", ErrorKind::Internal, Outcome::Applied, message)
            })
        }
        .boxed()
    }
}

/// Matches the results with the operations that were applied; `None` if they do not fit.
fn answer(request: &v1::TxnRequest, response: v1::TxnResponse, header: Header) -> Option<TxnResponse> {
    use txn_operation::Operation;
    use txn_result::Result as Answer;
    let branch = if response.succeeded { &request.then } else { &request.otherwise };
    if branch.len() != response.results.len() {
        return None;
    }
    let pairs = branch.iter().zip(response.results);
    let results = pairs.map(|(operation, result)| {
        let mut result = match (operation.operation.as_ref()?, result.result?) {
            (Operation::Put(_), Answer::Put(put)) => TxnResult::Put(put.into()),
            (Operation::Get(_), Answer::Get(get)) => TxnResult::Get(get.into()),
            (Operation::Range(requested), Answer::Range(range)) if is_cut_short(requested, &range) => {
                TxnResult::Range(Err(RangeCutShort))
            }
            (Operation::Range(requested), Answer::Range(range)) => {
                let interval = KeyRange::of(requested.range.as_ref());
                let descending = requested.order() == v1::RangeOrder::Descending;
                TxnResult::Range(Ok(RangeResponse::of(range, &interval, descending)))
            }
            (Operation::Delete(_), Answer::Delete(delete)) => TxnResult::Delete(delete.into()),
            (Operation::DeleteRange(_), Answer::DeleteRange(delete)) => TxnResult::DeleteRange(delete.into()),
            (Operation::Increment(_), Answer::Increment(increment)) => TxnResult::Increment(increment.into()),
            (Operation::Txn(requested), Answer::Txn(txn)) => TxnResult::Txn(answer(requested, txn, header)?),
            (
                _,
                Answer::Put(_)
                | Answer::Get(_)
                | Answer::Range(_)
                | Answer::Delete(_)
                | Answer::DeleteRange(_)
                | Answer::Increment(_)
                | Answer::Txn(_),
            ) => return None,
        };
        match &mut result {
            TxnResult::Put(put) => put.header = header,
            TxnResult::Get(get) => get.header = header,
            TxnResult::Range(Ok(range)) => range.header = header,
            TxnResult::Range(Err(_)) => {}
            TxnResult::Delete(delete) => delete.header = header,
            TxnResult::DeleteRange(delete) => delete.header = header,
            TxnResult::Txn(txn) => txn.header = header,
            TxnResult::Increment(increment) => increment.header = header,
        }
        Some(result)
    });
    Some(TxnResponse { header, succeeded: response.succeeded, results: results.collect::<Option<_>>()? })
}

impl Client {
    /// Applies a transaction atomically. A transaction without writes is served as a read. A transaction with writes
    /// is always linearizable, and cannot have a past `revision`.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{Op, Txn};
    ///
    /// let both = Txn::new().then(Op::put("left", "1")).then(Op::put("right", "1"));
    /// let revision = client.txn(both).await?.header.revision;
    /// let kvs = client.get_many(["left", "right"]).await?.kvs;
    /// assert!(kvs.iter().all(|kv| kv.mod_revision == revision));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put) and [`increment`](Self::increment), and also `InvalidArgument` for two puts or
    /// increments of one key in a branch, for a [range read](Op::range) before an overlapping range deletion, and for a
    /// result that is too large. In these cases nothing is applied.
    pub fn txn(&self, txn: Txn) -> TxnCall {
        TxnCall { client: self.clone(), txn, read: ReadOptions::of(self) }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_transaction_that_may_write_anywhere_is_not_a_read() {
        let read = Txn::new().when(Compare::exists("k")).then(Op::get("k")).otherwise(Op::range(KeyRange::all()));
        assert!(read.is_read_only());
        assert!(Txn::new().then(Op::txn(read.clone())).is_read_only());
        for op in [Op::put("k", "v"), Op::increment("k", 1), Op::delete("k"), Op::delete_range(KeyRange::all())] {
            assert!(!is_read(&op.operation));
            assert!(!read.clone().otherwise(op.clone()).is_read_only());
            assert!(!Txn::new().then(Op::txn(Txn::new().otherwise(op))).is_read_only());
        }
    }

    #[test]
    fn results_are_paired_with_the_branch_that_was_applied() {
        let request = Txn::new().then(Op::put("k", "v")).otherwise(Op::range(KeyRange::prefix("k")).limit(1)).request;
        let result = |result| v1::TxnResult { result: Some(result) };
        let kvs = vec![v1::KeyValue::default()];
        let page =
            v1::RangeResponse { kvs, more: true, next: Bytes::from_static(b"k2"), ..v1::RangeResponse::default() };
        let results = vec![result(txn_result::Result::Range(page))];
        let response = v1::TxnResponse { header: None, succeeded: false, results };
        let header = Header { revision: Revision(5), ..Header::default() };
        let paired = answer(&request, response.clone(), header).unwrap();
        let TxnResult::Range(Ok(range)) = &paired.results[0] else { panic!("{paired:?}") };
        assert_eq!(range.header, header);
        assert_eq!(range.rest, Some(KeyRange::between("k2", "l")));
        let mismatched = v1::TxnResponse { succeeded: true, ..response };
        assert_eq!(answer(&request, mismatched, header), None);
    }
}
