//! Puts and deletions that depend on the revision of their key. They are sent as transactions.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::compare::{Relation, Target};
use d_engine_proto::v1::{self, txn_operation::Operation};
use d_engine_proto::{LeaseId, Revision};
use futures_util::future::BoxFuture;

use super::write::{CompareAndSwapResponse, ttl_ms, write};
use crate::client::Client;
use crate::types::Error;

/// A put or a deletion with a condition; await it to send it. A mismatch is not an error: check
/// [`succeeded`](CompareAndSwapResponse::succeeded).
///
/// It needs both read and write permission for the key. It fails with `InvalidArgument` after `return_previous`, and if a
/// deletion has a lease or a TTL. Dropping the future leaves the outcome unknown.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct ConditionalWrite {
    client: Client,
    write: Write,
    revision: Revision,
    lease: u64,
    ttl_ms: u64,
    timeout: Duration,
}

#[derive(Clone, Debug)]
enum Write {
    Put(v1::PutRequest),
    Delete(v1::DeleteRequest),
}

impl ConditionalWrite {
    pub(super) fn put(client: Client, put: v1::PutRequest, revision: Revision, timeout: Duration) -> Self {
        Self { client, lease: put.lease, ttl_ms: put.ttl_ms, write: Write::Put(put), revision, timeout }
    }

    pub(super) fn delete(client: Client, delete: v1::DeleteRequest, revision: Revision, timeout: Duration) -> Self {
        Self { client, lease: 0, ttl_ms: 0, write: Write::Delete(delete), revision, timeout }
    }

    /// Sets the timeout of this request, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// For a put: attaches the key to a lease.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.lease = lease.get();
        self
    }

    /// For a put: gives the key a TTL, as [`Put::ttl`](super::Put::ttl) does.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl_ms = ttl_ms(ttl);
        self
    }
}

impl IntoFuture for ConditionalWrite {
    type Output = Result<CompareAndSwapResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        const PREVIOUS: &str = "a write with a condition cannot return the previous value: remove that option";
        let Self { client, write: request, revision, lease, ttl_ms, timeout } = self;
        Box::pin(async move {
            let (key, operation) = match request {
                Write::Put(put) if put.return_previous => return Err(Error::invalid("put", PREVIOUS)),
                Write::Delete(delete) if delete.return_previous => return Err(Error::invalid("delete", PREVIOUS)),
                Write::Delete(_) if lease != 0 || ttl_ms != 0 => {
                    return Err(Error::invalid("delete", "a deletion takes no lease and no TTL: remove that option"));
                }
                Write::Put(put) => (put.key.clone(), Operation::Put(v1::PutRequest { lease, ttl_ms, ..put })),
                Write::Delete(delete) => (delete.key.clone(), Operation::Delete(delete)),
            };
            let mut txn = write_or_read(key, Target::ModRevision(revision.get()), operation);
            write(&client, &mut txn, timeout).await.map(CompareAndSwapResponse::from)
        })
    }
}

/// A transaction that applies `write` if the key has the `expected` property, and otherwise reads the key.
pub(crate) fn write_or_read(key: Bytes, expected: Target, write: Operation) -> v1::TxnRequest {
    let branch = |operation| vec![v1::TxnOperation { operation: Some(operation) }];
    v1::TxnRequest {
        compare: vec![v1::Compare { key: key.clone(), relation: Relation::Equal.into(), target: Some(expected) }],
        then: branch(write),
        otherwise: branch(Operation::Get(v1::GetRequest { key, read: None })),
        ..v1::TxnRequest::default()
    }
}
