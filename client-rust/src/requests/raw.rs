//! Operations given as protocol messages: for language bindings, and for applications that forward operations.

use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::{self, operation};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::history_rules::prepare_change;
use super::range_checks::{has_range, mark_cut_ranges, prepare_deletion, prepare_txn};
use super::read::served_by;
use super::txn::is_read_only;
use super::write::write;
use crate::calls::CallPolicy;
use crate::client::Client;
use crate::protocol::{Idempotency, Unary};
use crate::topology::ServedBy;
use crate::types::{Consistency, Error};

/// An operation given as a protocol message; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct Request {
    client: Client,
    request: operation::Request,
    timeout: Duration,
}

impl Request {
    /// Timeout of this request, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for Request {
    type Output = Result<Reply, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        let prepared = match &mut self.request {
            operation::Request::DeleteRange(delete) => prepare_deletion(v1::DeleteRangeRequest::OPERATION, delete),
            operation::Request::Txn(txn) => prepare_txn(txn),
            operation::Request::ChangeHistory(change) => prepare_change(v1::ChangeHistoryRequest::OPERATION, change),
            _ => Ok(()),
        };
        match (prepared, &self.request) {
            (Err(error), _) => std::future::ready(Err(error)).boxed(),
            (Ok(()), operation::Request::Txn(txn)) if has_range(txn) => {
                let (sent, replied) = (txn.clone(), self.send());
                Box::pin(async move {
                    let mut reply = replied.await?;
                    if let Reply::Txn(response) = &mut reply {
                        mark_cut_ranges(&sent, response);
                    }
                    Ok(reply)
                })
            }
            (Ok(()), _) => self.send(),
        }
    }
}

impl Request {
    fn send(self) -> ReplyFuture {
        use operation::Request as Operation;
        let Self { client, request, timeout } = self;
        match request {
            Operation::Put(put) => writes(client, put, timeout, Reply::Put),
            Operation::Get(get) => reads(client, get, timeout, Reply::Get),
            Operation::GetMany(get) => reads(client, get, timeout, Reply::GetMany),
            Operation::Range(range) => reads(client, range, timeout, Reply::Range),
            Operation::Delete(delete) => writes(client, delete, timeout, Reply::Delete),
            Operation::DeleteRange(delete) => writes(client, delete, timeout, Reply::DeleteRange),
            Operation::CompareAndSwap(swap) => writes(client, swap, timeout, Reply::CompareAndSwap),
            Operation::Txn(txn) if is_read_only(&txn) => reads(client, txn, timeout, Reply::Txn),
            Operation::Increment(increment) => writes(client, increment, timeout, Reply::Increment),
            Operation::Txn(txn) => writes(client, txn, timeout, Reply::Txn),
            Operation::LeaseGrant(grant) => writes(client, grant, timeout, Reply::LeaseGrant),
            Operation::LeaseRevoke(revoke) => writes(client, revoke, timeout, Reply::LeaseRevoke),
            Operation::LeaseRenew(renew) => writes(client, renew, timeout, Reply::LeaseRenew),
            Operation::LeaseTimeToLive(lease) => reads(client, lease, timeout, Reply::LeaseTimeToLive),
            Operation::LeaseList(leases) => reads(client, leases, timeout, Reply::LeaseList),
            Operation::Compact(compact) => writes(client, compact, timeout, Reply::Compact),
            Operation::Members(_) => Box::pin(async move { client.ask_members(timeout).await.map(Reply::Members) }),
            Operation::Status(status) => asks_any(client, status, timeout, Reply::Status),
            Operation::ChangeMember(change) => writes(client, change, timeout, Reply::ChangeMember),
            Operation::TransferLeadership(transfer) => writes(client, transfer, timeout, Reply::TransferLeadership),
            Operation::Login(login) => asks_any(client, login, timeout, Reply::Login),
            Operation::ChangeAccess(change) => writes(client, change, timeout, Reply::ChangeAccess),
            Operation::ShowAccess(show) => asks_any(client, show, timeout, Reply::ShowAccess),
            Operation::History(history) => reads(client, history, timeout, Reply::History),
            Operation::ChangeHistory(change) => writes(client, change, timeout, Reply::ChangeHistory),
            Operation::ShowHistory(show) => reads(client, show, timeout, Reply::ShowHistory),
            Operation::SessionRegister(_)
            | Operation::SessionRenew(_)
            | Operation::SessionClose(_)
            | Operation::Cancel(_) => {
                let message = "the client manages its session itself; to cancel a call, use `cancelled_by`";
                std::future::ready(Err(Error::invalid("request", message))).boxed()
            }
        }
    }
}

type ReplyFuture = BoxFuture<'static, Result<Reply, Error>>;

fn writes<R: Unary>(client: Client, mut request: R, timeout: Duration, reply: fn(R::Reply) -> Reply) -> ReplyFuture {
    Box::pin(async move { write(&client, &mut request, timeout).await.map(reply) })
}

fn reads<R: Unary>(client: Client, mut request: R, timeout: Duration, reply: fn(R::Reply) -> Reply) -> ReplyFuture {
    Box::pin(async move {
        let policy = read_policy(&client, &mut request, timeout)?;
        client.call(&mut request, policy).await.map(reply)
    })
}

/// Gives a read without a consistency the client's default, and returns the policy of its call.
pub(super) fn read_policy<R: Unary>(client: &Client, request: &mut R, timeout: Duration) -> Result<CallPolicy, Error> {
    let mut consistency = client.settings().consistency;
    if let Some(options) = request.read_options() {
        let options = options.get_or_insert_default();
        let Ok(requested) = v1::Consistency::try_from(options.consistency) else {
            let message = format!("{} is not a consistency: use linearizable, lease or eventual", options.consistency);
            return Err(Error::invalid(R::OPERATION, message));
        };
        consistency = Consistency::from_wire(requested).or(consistency);
        options.set_consistency(Consistency::to_wire(consistency));
    }
    Ok(CallPolicy { served_by: served_by(consistency), idempotency: Idempotency::NoSideEffects, timeout })
}

fn asks_any<R: Unary>(client: Client, mut request: R, timeout: Duration, reply: fn(R::Reply) -> Reply) -> ReplyFuture {
    let policy = CallPolicy { served_by: ServedBy::Any, idempotency: Idempotency::NoSideEffects, timeout };
    Box::pin(async move { client.call(&mut request, policy).await.map(reply) })
}

impl Client {
    /// Sends an operation given as a protocol message and returns the response message. Routing, retries, session and
    /// namespace are those of the operation's own method: session fields are overwritten, and a read without a
    /// consistency uses the client's default. Only one page of a range or a history is read.
    ///
    /// A deletion or erasure with an empty bound is rejected: use [`KeyRange::OPEN_END`](crate::KeyRange::OPEN_END). In a
    /// transaction, a range that was [cut short](crate::RangeCutShort) has `more` set, and no keys.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_proto::v1::{PutRequest, answer::Reply, operation::Request};
    ///
    /// let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..PutRequest::default() };
    /// let Reply::Put(answer) = client.request(Request::Put(put)).await? else { unreachable!() };
    /// assert!(answer.header.is_some());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As the operation's own method; also `InvalidArgument` for session operations and `Cancel`, which the client
    /// sends by itself.
    pub fn request(&self, request: v1::operation::Request) -> Request {
        Request { client: self.clone(), request, timeout: self.call_timeout() }
    }
}
