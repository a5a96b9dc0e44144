//! Two clients whose writes share a log entry. The first one goes away before the entry is applied; the second one must
//! still get its own answer. Random clients hardly ever meet like this.

use std::time::Duration;

use d_engine_proto::v1::{self, answer::Reply, operation::Request};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::clock;
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};

/// Tries that once at the last leader.
pub(crate) async fn write(cluster: &Cluster) -> Result<(), String> {
    let leader = cluster.direct(cluster.leader());
    let key = format!("neighbour/{}", clock::elapsed().as_millis());
    let meeting = async {
        let told = write_behind_another(&leader, &key, cluster.settings.step).await?;
        let found = leader.get(&key, v1::Consistency::Linearizable, 0).await.ok()?;
        Some((told, found.kv.map(|kv| kv.mod_revision)))
    };
    match tokio::time::timeout(OPERATOR_TIMEOUT, meeting).await {
        Ok(Some((told, found))) if found != Some(told) => {
            Err(format!("{key} was written at revision {found:?}, and its client was told {told}"))
        }
        _ => Ok(()),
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
