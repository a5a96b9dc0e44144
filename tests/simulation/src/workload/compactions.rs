//! Compactions of history that reads, watches and caches may still need. The model checks their responses.

use d_engine_client::Revision;
use d_engine_proto::etcdserverpb::CompactionRequest;

use super::random;
use crate::actions::Turn;
use crate::settings::{one_in, time_between};

pub(crate) async fn by_revision(Turn { cluster, victim, .. }: Turn) {
    let revision = random::revision(cluster) + u64::from(one_in(4));
    if one_in(3) {
        let request = CompactionRequest { revision: revision.cast_signed(), ..Default::default() };
        let _ = victim.direct.etcd().compact(victim.direct.timed(request)).await;
    } else {
        let _ = cluster.client().compact(Revision(revision)).await;
    }
}

pub(crate) async fn by_age(Turn { cluster, .. }: Turn) {
    let _ = cluster.client().compact_older_than(time_between(100, 12_800)).await;
}

pub(crate) async fn raise_revision(Turn { cluster, .. }: Turn) {
    let revision = Revision(random::revision(cluster) + fastrand::u64(..20));
    if let Ok(response) = cluster.client().raise_revision(revision).await
        && response.header.revision < revision
    {
        cluster.report(format!("the revision was raised to {revision}, and is {}", response.header.revision));
    }
}
