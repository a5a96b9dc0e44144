//! Membership changes through etcd's API, which any member serves.

use d_engine_proto::etcdserverpb::{self as etcd, cluster_client::ClusterClient};
use tonic::Request;

use super::{Turn, unique};
use crate::settings::{PORT, time_between};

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
