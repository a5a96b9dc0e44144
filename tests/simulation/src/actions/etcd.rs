//! etcd's API, which any member serves.

use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_proto::etcdserverpb::{self as etcd, cluster_client::ClusterClient};
use d_engine_tests::wait;

use super::{Turn, unique};

/// The storage format of a store that a client of etcd has written to.
const FORMAT_FOR_ETCD: u32 = 4;

/// Creates, reads and deletes a key, each time at another node.
pub(super) async fn keys(Turn { cluster, victim, .. }: Turn) {
    let key = unique("etcd");
    let put = etcd::PutRequest { key: key.clone().into(), ..Default::default() };
    let put = etcd::RequestOp { request: Some(etcd::request_op::Request::RequestPut(put)) };
    let txn = etcd::TxnRequest { success: vec![put], ..Default::default() };
    // In an empty store, it would use up a revision without a change, which the watch checker takes for a loss.
    if cluster.ledger.borrow().revision == 0 || victim.direct.etcd().txn(victim.direct.timed(txn)).await.is_err() {
        return;
    }
    let (reader, range) = (cluster.any(), etcd::RangeRequest { key: key.clone().into(), ..Default::default() });
    if let Ok(found) = reader.direct.etcd().range(reader.direct.timed(range)).await
        && found.get_ref().kvs.first().map(|kv| kv.version) != Some(1)
    {
        cluster.report(format!("{key} was written once, and {reader} returned {:?}", found.get_ref().kvs));
    }
    let (deleter, delete) = (cluster.any(), etcd::DeleteRangeRequest { key: key.clone().into(), ..Default::default() });
    if let Ok(response) = deleter.direct.etcd().delete_range(deleter.direct.timed(delete)).await {
        cluster.ledger.borrow_mut().require_format(FORMAT_FOR_ETCD);
        if response.get_ref().deleted != 1 {
            cluster.report(format!("{key} was written, and {deleter} found nothing to delete"));
        }
    }
}

/// Removes a member. "No leader" tells etcd's clients that nothing has changed.
pub(super) async fn remove(Turn { cluster, victim, .. }: Turn) {
    let (node, id) = (cluster.any().direct.clone(), victim.id);
    let was_member = cluster.members().get(NodeId(id)).is_some();
    *cluster.ledger.borrow_mut().removals.entry(id).or_default() += 1;
    let request = node.timed(etcd::MemberRemoveRequest { id: id.into() });
    let response = ClusterClient::new(node.channel()).member_remove(request).await;
    if response.is_err_and(|status| status.message() == "etcdserver: no leader") {
        *cluster.ledger.borrow_mut().removals.entry(id).or_default() -= 1;
        let first = cluster.invariants.borrow().memberships().len().saturating_sub(1);
        wait::pass(Duration::from_secs(3)).await;
        let was_removed =
            cluster.invariants.borrow().memberships()[first..].iter().any(|it| it.get(NodeId(id)).is_none());
        if was_member && was_removed && cluster.ledger.borrow().removals[&id] == 0 {
            cluster.report(format!("member {id} was removed by a request that failed with \"no leader\""));
        }
    }
}
