//! A key that is written together with the grant of its lease.
//!
//! Until the grant has succeeded, the ID may be that of another client's lease, which must be neither renewed nor
//! revoked. So a writer that gives up before then *withdraws*: it deletes only its key. A lease that it was granted
//! then has no keys, and expires.

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::LeaseId;
use d_engine_proto::v1::compare::{Relation, Target};
use d_engine_proto::v1::{self, txn_operation::Operation};

use crate::calls::ClaimId;
use crate::client::Client;

/// Withdraws the key when it is dropped or the client is closed, unless it was [dismissed](Self::dismiss).
#[derive(Debug)]
pub(super) struct PendingKey {
    client: Client,
    id: ClaimId,
    /// The name of the lock, whose next attempt waits for the withdrawal. A registration has none.
    name: Option<Bytes>,
}

impl PendingKey {
    /// `key` is in the namespace of `client`.
    pub(super) fn new(client: &Client, name: Option<Bytes>, key: &Bytes, value: &Bytes, lease: LeaseId) -> Self {
        let key = client.scope().namespace.join(key);
        let has = |target| v1::Compare { key: key.clone(), relation: Relation::Equal.into(), target: Some(target) };
        let mut compare = vec![has(Target::Lease(lease.get()))];
        if guard!("own-value") {
            compare.push(has(Target::Value(value.clone())));
        }
        let delete = Operation::Delete(v1::DeleteRequest { key, ..Default::default() });
        let then = vec![v1::TxnOperation { operation: Some(delete) }];
        let withdrawal = v1::TxnRequest { compare, then, ..Default::default() };
        let id = client.shared().claims.add_pending(lease, name.is_none(), withdrawal);
        Self { client: client.uncancelled(), id, name }
    }

    /// To be called when the key was certainly not written, or its lease has become a claim of the client.
    pub(super) fn dismiss(self) {
        self.client.shared().claims.remove(self.id);
    }
}

impl Drop for PendingKey {
    fn drop(&mut self) {
        let shared = self.client.shared();
        if !guard!("withdrawal") {
            shared.claims.remove(self.id);
        }
        if self.name.as_ref().is_none_or(|name| shared.claims.record_release(self.id, name)) {
            shared.abandon_claim(self.id, self.client.clone());
        }
    }
}
