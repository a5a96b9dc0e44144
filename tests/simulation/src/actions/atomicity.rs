//! Commands that change several keys, and must change all of them or none. Each action has keys of its own.

use std::time::Duration;

use d_engine_client::{Client, Consistency, KeyRange, LeaseId, Op, Outcome, Txn};
use d_engine_proto::etcdserverpb::{self as etcd, request_op::Request};

use super::{Turn, leases, unique};
use crate::cluster::Cluster;
use crate::settings::one_in;
use crate::trace;

/// No lease has this ID.
const NO_LEASE: u64 = 1 << 62;
const VALUE: &str = "original";

/// A transaction of either API overwrites a key, and has a later operation that must fail.
pub(super) async fn failing_txn(Turn { cluster, victim, .. }: Turn) {
    let Some(keys) = Keys::create(cluster, cluster.client(), None).await else { return };
    let [first, second, bystander] = &keys.names;
    let has_succeeded = if one_in(4) {
        let put = |key: &String, lease: u64| {
            let put = etcd::PutRequest { key: key.clone().into(), lease: lease.cast_signed(), ..Default::default() };
            etcd::RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = etcd::TxnRequest { success: vec![put(first, 0), put(second, NO_LEASE)], ..Default::default() };
        victim.direct.etcd().txn(victim.direct.timed(txn)).await.is_ok()
    } else {
        // The value is not a number.
        let failing = if fastrand::bool() {
            Op::increment(bystander, 1)
        } else {
            Op::put(bystander, "").lease(LeaseId(NO_LEASE))
        };
        let failing = if one_in(3) { Op::txn(Txn::new().then(failing)) } else { failing };
        keys.client.txn(Txn::new().then(Op::put(first, "")).then(Op::delete(second)).then(failing)).await.is_ok()
    };
    if has_succeeded {
        cluster.report(format!("a transaction on {first} has succeeded, although its last operation must fail"));
    }
    keys.check("a failed transaction", Err(Outcome::NotApplied)).await;
}

pub(super) async fn delete_range(Turn { cluster, .. }: Turn) {
    let Some(keys) = Keys::create(cluster, cluster.client(), None).await else { return };
    let response = keys.client.delete_range(KeyRange::prefix(&keys.names[0])).await;
    keys.check("a range deletion", response.map(|it| it.deleted).map_err(|error| error.outcome())).await;
}

pub(super) async fn revoke_lease(Turn { cluster, .. }: Turn) {
    let client = cluster.client();
    let Some(lease) = leases::grant(cluster, &client, Duration::from_millis(leases::TTL_MAX_MS)).await else { return };
    let Some(keys) = Keys::create(cluster, client, Some(lease)).await else { return };
    let response = keys.client.revoke_lease(lease).await;
    // A lease that was not revoked may expire at any moment.
    keys.check("a lease revocation", response.map(|it| it.deleted).map_err(|_| Outcome::Unknown)).await;
}

struct Keys {
    cluster: &'static Cluster,
    client: Client,
    /// A pair whose prefix is the first key, and the key at which the range of that prefix ends.
    names: [String; 3],
}

impl Keys {
    /// Writes all keys, and attaches the pair to the `lease`. `None` unless that was acknowledged.
    async fn create(cluster: &'static Cluster, client: Client, lease: Option<LeaseId>) -> Option<Self> {
        let prefix = unique("atomic");
        let names = ["a", "aa", "b"].map(|name| format!("{prefix}/{name}"));
        let put = |(name, lease): (&String, Option<LeaseId>)| match lease {
            Some(lease) => Op::put(name, VALUE).lease(lease),
            None => Op::put(name, VALUE),
        };
        client.txn(names.iter().zip([lease, lease, None]).map(put).fold(Txn::new(), Txn::then)).await.ok()?;
        Some(Self { cluster, client, names })
    }

    /// Checks that the `command` has deleted the pair or changed nothing, as its result says: the number of deleted keys,
    /// or the outcome of its error.
    async fn check(&self, command: &str, result: Result<u64, Outcome>) {
        let read = self.client.get_many(&self.names).consistency(Consistency::Linearizable);
        let Ok(found) = read.values().await else { return };
        trace::count("atomicity checked");
        let is_unchanged = found == [VALUE; 3].map(|value| Some(value.into()));
        let is_deleted = found == [None, None, Some(VALUE.into())];
        let is_right = match result {
            Ok(deleted) => deleted == 2 && is_deleted,
            Err(Outcome::Applied) => is_deleted,
            Err(Outcome::NotApplied) => is_unchanged,
            Err(Outcome::Unknown) => is_deleted || is_unchanged,
        };
        if !is_right {
            self.cluster.report(format!("{command} with the result {result:?} has left {found:?} in {:?}", self.names));
        }
    }
}
