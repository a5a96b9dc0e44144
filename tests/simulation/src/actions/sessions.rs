//! Sessions, which apply a write once however often it is sent.

use std::time::Duration;

use d_engine_proto::v1;
use d_engine_tests::wait;
use futures_util::future::join_all;

use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::host::CLIENTS;
use crate::network::{self, Effect};
use crate::settings::time_between;

/// How many of the latest sessions a [`client_outage`] ends.
const CLOSED_MAX: u64 = 40;

/// Opens a session at the last leader. Its ID must be new.
pub(crate) async fn open(cluster: &Cluster, ttl_ms: u64) -> Option<u64> {
    let node = cluster.leader()?.direct.clone();
    let response = node.session().register(node.timed(v1::SessionRegisterRequest { ttl_ms })).await.ok()?;
    let session = response.get_ref().session;
    if !cluster.ledger.borrow_mut().sessions.insert(session) {
        cluster.report(format!("session {session} was opened twice"));
    }
    Some(session)
}

/// Copies of two writes arrive in any order, also after their acknowledgement and after the session has expired.
pub(super) async fn duplicate(Turn { cluster, .. }: Turn) {
    let Some(session) = open(cluster, 1000).await else { return };
    let prefix = unique("duplicate");
    let send = async |sequence: u64| {
        wait::pass(time_between(10, 4000)).await;
        let (node, key) = (cluster.leader()?.direct.clone(), format!("{prefix}-{sequence}"));
        let session = Some(v1::SessionCall { session, sequence, acknowledged_through: sequence - 1 });
        let put = v1::PutRequest { key: key.clone().into(), return_previous: true, session, ..Default::default() };
        node.kv().put(node.timed(put)).await.ok()?.into_inner().previous.map(|_| key)
    };
    for key in join_all([1, 1, 1, 2, 2].map(send)).await.into_iter().flatten() {
        cluster.report(format!("one write of {key} was applied twice"));
    }
}

/// No response reaches the clients until their sessions have ended. A session lasts longer than a round, so it is closed.
pub(super) async fn client_outage(turn: Turn) {
    let Some(last) = open(turn.cluster, 1000).await else { return };
    turn.cluster.machines().iter().for_each(|machine| machine.disturbance.extend(turn.end));
    network::disturb(Effect::Hold, turn.end, |route| route.to == CLIENTS);
    wait::pass(turn.remaining().saturating_sub(Duration::from_millis(50))).await;
    let Some(node) = turn.cluster.leader().map(|leader| leader.direct.clone()) else { return };
    let close = async |session| node.session().close(node.timed(v1::SessionCloseRequest { session })).await;
    let closed = join_all((last.saturating_sub(CLOSED_MAX).max(1)..last).map(close));
    let _ = tokio::time::timeout(turn.remaining() / 2, closed).await;
    network::reset(|route| route.touches(CLIENTS));
}
