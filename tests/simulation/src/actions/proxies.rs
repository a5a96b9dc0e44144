//! Clients whose only endpoint is a proxy. Faults of followers must cost them neither a lease nor an event.

use std::rc::Rc;
use std::time::Duration;

use d_engine_client::Client;
use d_engine_tests::wait;

use super::watches::{CATCH_UP_TIME, disturbed_minority};
use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::network::proxy::Proxy;
use crate::settings::time_between;
use crate::{clock, trace};

const TTL: Duration = Duration::from_secs(12);
const HEALTH_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// A client notices a silent watch within 15 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(17);

pub(super) async fn tcp_balancer(turn: Turn) {
    run(turn.cluster, Proxy::tcp()).await;
}

pub(super) async fn http2_proxy(turn: Turn) {
    run(turn.cluster, Proxy::http2()).await;
}

async fn run(cluster: &Cluster, proxy: Proxy) {
    let health_checks = async {
        loop {
            let is_healthy = |id: &u32| cluster.machine(*id).disturbance.end() + CATCH_UP_TIME <= clock::elapsed();
            proxy.set_healthy(cluster.ids().filter(is_healthy).collect());
            wait::pass(HEALTH_CHECK_PERIOD).await;
        }
    };
    let client = Client::builder().endpoints([&proxy.address]).only_endpoints(true).build();
    tokio::select! {
        biased;
        () = health_checks => {}
        _ = keep_and_watch(cluster, client.expect("the options are valid")) => {}
    }
}

async fn keep_and_watch(cluster: &Cluster, client: Client) -> Option<()> {
    let (begun, members, leader, key) = (clock::elapsed(), cluster.members(), cluster.leader()?, unique("proxied"));
    let configuration = leader.configuration();
    let (keeper, mut events) = (client.keep_lease(TTL).await.ok()?, client.watch(&key).await.ok()?);
    let written = async {
        wait::pass(time_between(100, 5000)).await;
        cluster.client().put(&key, "").await.ok()?;
        wait::pass(SILENCE_MAX).await;
        Some(())
    };
    let is_silent = tokio::select! {
        biased;
        _ = async { tokio::join!(events.next(), wait::pass(TTL * 4 / 3)) } => false,
        written = written => written.is_some(),
    };
    let disturbed = disturbed_minority(cluster, &members, begun)?;
    // A change of the voters counts before it is committed, and its quorum may need the disturbed member.
    let has_same_quorums = cluster.leader()? == leader && Rc::ptr_eq(&leader.configuration(), &configuration);
    if disturbed.len() <= 1 && !disturbed.contains(&leader.id) && has_same_quorums {
        trace::count("client checked behind a proxy");
        if let Err(error) = keeper.check() {
            cluster.report(format!("behind a proxy since {begun:?}: {error}"));
        } else if is_silent {
            cluster.report(format!("behind a proxy since {begun:?}: the watch of {key} has not delivered its write"));
        }
    }
    Some(())
}
