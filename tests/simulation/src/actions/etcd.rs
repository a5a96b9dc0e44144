//! etcd's API, which any member serves.

use d_engine_proto::etcdserverpb::{self as etcd, cluster_client::ClusterClient};
use tonic::Request;

use super::{Turn, unique};
use crate::settings::{PORT, time_between};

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

/// Adds a learner that never starts. "No leader" tells etcd's clients that nothing has changed.
pub(super) async fn add(Turn { cluster, .. }: Turn) {
    let address = format!("{}:{PORT}", unique("unstarted"));
    let mut request =
        Request::new(etcd::MemberAddRequest { peer_ur_ls: vec![format!("http://{address}")], is_learner: true });
    request.set_timeout(time_between(200, 3200));
    let response = ClusterClient::new(cluster.any().direct.channel()).member_add(request).await;
    if response.is_err_and(|status| status.message() == "etcdserver: no leader")
        && let Some(machine) = cluster.machines().iter().find(|it| it.disk.find(address.as_bytes()).is_some())
    {
        cluster.report(format!("adding {address} failed with \"no leader\", and is in the log of {machine}"));
    }
}

pub(super) async fn remove(Turn { cluster, victim, .. }: Turn) {
    let node = cluster.any().direct.clone();
    let request = node.timed(etcd::MemberRemoveRequest { id: victim.id.into() });
    let _ = ClusterClient::new(node.channel()).member_remove(request).await;
}
