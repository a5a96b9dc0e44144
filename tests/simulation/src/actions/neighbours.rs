//! Two clients whose writes share a log entry. The first one goes away before the entry is applied; the second one must
//! still get its own answer. Random clients hardly ever meet like this.

use std::time::Duration;

use d_engine_proto::v1::{self, answer::Reply, operation::Request};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Turn, unique};
use crate::cluster::OPERATOR_TIMEOUT;

/// Tries that once at the last leader.
pub(super) async fn write(Turn { cluster, victim, .. }: Turn) {
    let (leader, key) = (cluster.leader().unwrap_or(victim).direct.clone(), unique("neighbour"));
    let meeting = async {
        let told = write_behind_another(&leader, &key, cluster.settings.step).await?;
        let found = leader.get(&key, v1::Consistency::Linearizable, 0).await.ok()?;
        Some((told, found.kv.map(|kv| kv.mod_revision)))
    };
    if let Ok(Some((told, found))) = tokio::time::timeout(OPERATOR_TIMEOUT, meeting).await
        && found != Some(told)
    {
        cluster.report(format!("{key} was written at revision {found:?}, and its client was told {told}"));
    }
}

/// Returns the revision in the answer, if there is one.
async fn write_behind_another(leader: &DirectNode, key: &str, step: Duration) -> Option<u64> {
    let open = async || {
        let (requests, sent) = mpsc::channel(1);
        Some((requests, leader.pipeline().exchange(ReceiverStream::new(sent)).await.ok()?.into_inner()))
    };
    // On one connection, so that the writes arrive together.
    let (leaving, (staying, mut answers)) = (open().await?, open().await?);
    leaving.0.try_send(put("neighbour")).ok()?;
    staying.try_send(put(key)).ok()?;
    wait::pass(step).await;
    drop(leaving);
    let batch = answers.message().await.ok()??;
    match &batch.answers.first()?.reply {
        Some(Reply::Put(put)) => Some(put.header?.revision),
        _ => None,
    }
}

fn put(key: &str) -> v1::OperationBatch {
    let put = v1::PutRequest { key: key.to_owned().into(), ..v1::PutRequest::default() };
    let operation = v1::Operation { id: 1, request: Some(Request::Put(put)), ..v1::Operation::default() };
    v1::OperationBatch { operations: vec![operation] }
}
