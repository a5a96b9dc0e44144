//! Authentication in a slow cluster.

use std::sync::Arc;

use d_engine_proto::v1;
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use futures_util::future::join_all;

use super::steps::{SECOND, members};
use crate::actions::access::{self, ROOT, Token};
use crate::actions::lasting::slow_down;
use crate::cluster::Cluster;
use crate::host::Delays;
use crate::progress::Progress;

/// A read barrier on the follower takes longer than a login waits for it at first, so the first tokens are provisional.
pub(super) async fn constant_logins_do_not_starve_tokens(cluster: &'static Cluster) -> Result<(), String> {
    access::enable(cluster).await.map_err(|error| format!("authentication cannot be enabled: {error}"))?;
    let mut progress = Progress::start(cluster, 0).await;
    slow_down(&cluster.machines(), |delays| Delays { round_trip: SECOND, ..delays });
    progress.demand(&cluster.machines()).await?;
    let [_, follower, _] = members(cluster);
    let node = &DirectNode::new(&follower.own_address(), 30 * SECOND, Arc::default());
    let token = Token::of(ROOT, node).await.ok_or("the login has failed")?;
    let log_in_and_read = async |turn: u32| {
        wait::pass(turn * SECOND / 2).await;
        let read = Some(v1::ReadOptions { consistency: v1::Consistency::Eventual.into(), ..Default::default() });
        let get = token.sign(v1::GetRequest { key: "key".into(), read });
        let mut kv = node.kv();
        let (login, read) = tokio::join!(Token::of(ROOT, node), kv.get(get));
        read.map_err(|status| format!("read {turn} has failed: {status}"))?;
        login.map(drop).ok_or_else(|| format!("login {turn} has failed"))
    };
    join_all((0..60).map(log_in_and_read)).await.into_iter().skip(20).collect()
}
