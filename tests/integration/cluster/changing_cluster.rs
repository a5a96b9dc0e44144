//! A cluster that changes under its callers: nodes restart one after the other, all of them go away, a connection goes
//! silent, a name leads elsewhere. Callers wait no longer than their deadline, watches lose and repeat nothing, and
//! nothing is written twice.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine_client::{Consistency, ErrorKind, Outcome, WatchEvent};
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::faults::proxy::Proxy;
use d_engine_tests::load::callers::{Load, MARGIN, is_out_of_time};
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;

/// Enough for each node to serve some.
const WATCHES: usize = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_fails_no_call_and_loses_no_event() {
    for transport in sample(seed(), 1, Transport::ALL) {
        let mut cluster = Cluster::start(3).await;
        let load = Load::start(transport, &cluster.addresses(), Duration::from_secs(30)).await;
        for id in [1, 2, 3, cluster.leader(&[]).await] {
            cluster.node_mut(id).stop().await;
            cluster.start_all().await;
            load.goes_on().await;
        }
        load.has_succeeded().await;
    }
}

/// All nodes are killed at once and stay down for `ALL_DOWN_SECONDS`, 5 unless set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_all_nodes_are_down_calls_end_in_time_and_afterwards_everything_goes_on() {
    const CALL_TIMEOUT: Duration = Duration::from_secs(1);
    let down = std::env::var("ALL_DOWN_SECONDS").ok().map_or(5, |seconds| seconds.parse().expect("seconds"));
    let outages = Transport::ALL.map(async |transport| {
        let mut cluster = Cluster::start_stable(3).await;
        let load = Load::start(transport, &cluster.addresses(), CALL_TIMEOUT).await;
        load.goes_on().await;
        cluster.kill_all();
        wait::pass(Duration::from_secs(down)).await;
        // With no node to send the write to, the caller knows for certain that it was not applied.
        let client = transport.client().endpoints(cluster.addresses()).call_timeout(CALL_TIMEOUT).build().unwrap();
        let error = client.put("nobody", "").await.expect_err("nobody is there");
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::NotApplied), "{error}");
        cluster.start_all().await;
        let written = wait::until("a write of a client that saw it all", wait::TIMEOUT, || async {
            client.put("afterwards", "").await.ok()
        })
        .await;
        assert!(written.header.revision.get() > 0);
        load.goes_on().await;
        assert!(!load.finish().await.is_empty(), "nobody noticed that all nodes were down");
    });
    futures_util::future::join_all(outages).await;
}

#[test]
fn a_pipeline_that_goes_silent_is_noticed_and_calls_go_elsewhere() {
    network::inside(|| silence(Transport::Pipeline));
}

#[test]
fn a_connection_of_unary_calls_that_goes_silent_is_noticed_and_calls_go_elsewhere() {
    network::inside(|| silence(Transport::Unary));
}

/// Packets to and from the leader are dropped silently, first those of clients, then all.
async fn silence(transport: Transport) {
    const CALL_TIMEOUT: Duration = Duration::from_secs(2);
    let network = Some(PrivateNetwork::lay(3));
    let cluster = Cluster::start_with(Shape { network, ..Shape::stable() }).await;
    let leader = cluster.leader_term().await.leader;
    let build = |timeout| transport.client().endpoints(cluster.addresses()).call_timeout(timeout).build().unwrap();
    let load = Load::start(transport, &cluster.addresses(), CALL_TIMEOUT).await;
    let client = build(CALL_TIMEOUT);
    let before = client.put("key", "before").timeout(wait::TIMEOUT).await.unwrap().header.revision;
    let mut watching = Vec::new();
    for _ in 0..WATCHES {
        let client = build(CALL_TIMEOUT);
        // The node that serves the watch may not have applied that write yet.
        let events = client.watch("key").from(before.next()).timeout(wait::TIMEOUT).await.unwrap();
        watching.push((client, events));
    }
    cluster.network().unwrap().sever(End::Clients, End::Node(leader));
    // The node still leads; clients only see that it does not answer. Another member may forward the call in time.
    let started = Instant::now();
    let put = client.put("key", "silence").await;
    assert!(started.elapsed() <= CALL_TIMEOUT + MARGIN, "{:?}", started.elapsed());
    assert!(put.as_ref().err().is_none_or(|error| is_out_of_time(error.kind())), "{put:?}");
    let read = client.get("key").consistency(Consistency::Linearizable).timeout(wait::TIMEOUT).await.unwrap();
    assert_ne!(read.header.node_id.get(), leader, "it cannot have answered");
    // Partitioned from its followers, the node loses its leadership, and clients find its successor.
    cluster.network().unwrap().isolate(End::Node(leader), true);
    let long_timeout_client = build(wait::TIMEOUT);
    let written = long_timeout_client.put("key", "after").await.unwrap();
    assert_ne!(written.header.node_id.get(), leader);
    client.put("key", "again").timeout(wait::TIMEOUT).await.unwrap();
    // Watches at the lost node have resumed at other nodes by now, and have missed nothing.
    let mut resumed = 0;
    for (client, mut events) in watching {
        let mut values = Vec::new();
        while values.last().is_none_or(|value| value != "again") {
            let update = tokio::time::timeout(wait::TIMEOUT, events.next()).await.expect("the watch goes on");
            let update = update.unwrap().unwrap();
            values.extend(update.events.into_iter().filter_map(|event| match event {
                WatchEvent::Put { kv, .. } => Some(kv.value),
                WatchEvent::Delete { .. } => None,
            }));
        }
        let silenced = usize::from(values.len() == 3);
        assert_eq!(values[silenced..], ["after", "again"], "{values:?}");
        resumed += client.stats().watch_resumes;
    }
    assert!(resumed > 0, "nobody watched at the lost node, or nobody noticed");
    cluster.network().unwrap().heal();
    load.finish().await;
}

/// A file that is mounted over `/etc/hosts` in the mount namespace of this process.
struct Hosts(PathBuf);

impl Hosts {
    fn take_over(directory: &Path) -> Self {
        let path = directory.join("hosts");
        std::fs::write(&path, "").unwrap();
        for arguments in [
            vec!["--make-rprivate".to_owned(), "/".to_owned()],
            vec!["--bind".to_owned(), path.display().to_string(), "/etc/hosts".to_owned()],
        ] {
            assert!(Command::new("mount").args(&arguments).status().unwrap().success(), "{arguments:?}");
        }
        Self(path)
    }

    /// Replaces all names. The file is written in place, since this very file is mounted.
    fn are(&self, names: &[(&str, Vec<Ipv4Addr>)]) {
        let lines = names.iter().flat_map(|(name, addresses)| addresses.iter().map(move |ip| format!("{ip} {name}\n")));
        std::fs::write(&self.0, lines.collect::<String>()).unwrap();
    }
}

/// The client reaches the cluster by a name with several addresses, some of them dead. Then the nodes move, and only
/// the names are changed: new connections go to the new addresses.
#[test]
fn names_with_several_addresses_lead_to_the_cluster_also_when_they_change() {
    const PORT: u16 = 9090;
    network::inside(|| async {
        let directory = tempfile::tempdir().unwrap();
        let hosts = Hosts::take_over(directory.path());
        for transport in Transport::ALL {
            let mut cluster = Cluster::prepare(Shape::stable()).await;
            let names = ["n1.test", "n2.test", "n3.test"];
            // Nodes tell clients their names, and clients resolve them.
            for (id, name) in (1..).zip(names) {
                cluster.node(id).advertise(&format!("{name}:{PORT}"));
            }
            let place = |last: u8, id: u32| Ipv4Addr::new(127, 9, last, u8::try_from(id).unwrap());
            let (here, there) = (|id| place(1, id), |id| place(2, id));
            let mut proxies = Vec::new();
            for id in 1..=3 {
                let node = cluster.node(id).address;
                proxies.push(Proxy::start_at(SocketAddr::from((here(id), PORT)), node).await);
            }
            let (refusing, dead) = (place(7, 7), Ipv4Addr::new(10, 255, 255, 1));
            hosts.are(&[
                ("cluster.test", vec![dead, refusing, here(1), here(2), here(3)]),
                (names[0], vec![here(1)]),
                (names[1], vec![refusing, here(2)]),
                (names[2], vec![here(3), refusing]),
            ]);
            cluster.start_all().await;
            let seeds = [format!("cluster.test:{PORT}")];
            let client =
                transport.client().endpoints(seeds.clone()).call_timeout(wait::TIMEOUT).connect().await.unwrap();
            let written = client.put("key", "here").await.unwrap().header.revision;
            // The node that answers may not have that write yet.
            let mut events = client.watch("key").from(written.next()).await.unwrap();
            let leader = cluster.leader(&[]).await;
            assert!(proxies.iter().all(|proxy| proxy.address().ip() != here(leader) || proxy.connections() > 0));

            // The nodes move; nothing listens at their former addresses.
            let mut moved = Vec::new();
            for id in 1..=3 {
                let node = cluster.node(id).address;
                moved.push(Proxy::start_at(SocketAddr::from((there(id), PORT)), node).await);
            }
            hosts.are(&[
                ("cluster.test", vec![dead, there(1), refusing, there(2), there(3)]),
                (names[0], vec![refusing, there(1)]),
                (names[1], vec![there(2)]),
                (names[2], vec![there(3)]),
            ]);
            for proxy in &proxies {
                proxy.refuse().await;
            }
            drop(proxies);
            client.put("key", "there").await.unwrap();
            // Until then, another member may forward the client's requests.
            wait::until("the client to reach the leader at its new address", wait::TIMEOUT, || async {
                client.put("other", "").await.unwrap();
                (moved[leader as usize - 1].connections() > 0).then_some(())
            })
            .await;
            let event = tokio::time::timeout(wait::TIMEOUT, events.next()).await.expect("the watch goes on");
            let update = event.unwrap().unwrap();
            assert_eq!(update.events.len(), 1, "{update:?}");
            // A new client finds the nodes, too.
            let newcomer = transport.client().endpoints(seeds).call_timeout(wait::TIMEOUT).connect().await.unwrap();
            assert_eq!(newcomer.get("key").await.unwrap().into_value().as_deref(), Some(&b"there"[..]));
        }
    });
}
