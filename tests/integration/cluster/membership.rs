//! Membership changes on real processes: the command line grows and shrinks a cluster under load, members move, lose
//! their disk or see only some of the others, and clusters have two nodes.

use std::process::Command;
use std::time::Duration;

use d_engine_client::{Client, Member, MemberRole, NodeId};
use d_engine_proto::v1::TransferLeadershipRequest;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::process::{Process, d_engine};
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, LONG_LEASE, Node, Shape};
use d_engine_tests::load::callers::Load;
use d_engine_tests::wait;
use tonic::Code;

fn client(cluster: &Cluster, nodes: usize) -> Client {
    let endpoints = &cluster.addresses()[..nodes];
    Client::builder().endpoints(endpoints).call_timeout(wait::TIMEOUT).build().unwrap()
}

/// `d-engine member ...`
fn member_command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(d_engine());
    let endpoints = cluster.addresses().join(",");
    command.args(["--endpoints", &endpoints, "--timeout", "20s", "member"]).args(arguments);
    command
}

/// Runs `d-engine member ...` and returns its output.
fn member(cluster: &Cluster, arguments: &[&str]) -> impl Future<Output = Result<String, String>> + use<> {
    let mut command = member_command(cluster, arguments);
    async move {
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

async fn voters(client: &Client) -> Vec<u32> {
    let members = client.members().await.unwrap().members;
    members.iter().filter(|member| member.role == MemberRole::Voter).map(|member| member.id.get()).collect()
}

async fn until_voters(client: &Client, wanted: &[u32]) {
    wait::until("these voters", wait::TIMEOUT, || async { (voters(client).await == wanted).then_some(()) }).await;
}

/// A cluster of five, of which the first `founders` have formed the cluster; the others are to join.
async fn prepared(founders: u32) -> Cluster {
    let mut cluster = Cluster::prepare(Shape { nodes: 5, ..Shape::default() }).await;
    let members = cluster.members();
    for id in 1..=5 {
        let known = members.iter().filter(|(other, _)| *other <= founders || *other == id);
        cluster.node(id).write_config(&known.copied().collect::<Vec<_>>(), LONG_LEASE);
    }
    if founders == 1 {
        cluster.node(1).accepts_members();
    }
    for id in 1..=founders {
        cluster.node_mut(id).start();
    }
    for id in 1..=founders {
        cluster.node_mut(id).ready().await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_becomes_five_and_three_under_load_without_a_failed_call() {
    let mut cluster = prepared(1).await;
    let client = client(&cluster, 1);
    let load = Load::start(Transport::Pipeline, &cluster.addresses()[..1], wait::TIMEOUT).await;
    // Two nodes ask to join, two are added by hand.
    for id in 2..=5 {
        if id < 4 {
            cluster.node(id).joins();
        }
        cluster.node_mut(id).start();
        if id >= 4 {
            let address = cluster.node(id).address.to_string();
            let added = wait::until("the node to be added", wait::TIMEOUT, || async {
                member(&cluster, &["add", &address]).await.ok()
            })
            .await;
            assert!(added.contains(&address), "{added}");
        }
        cluster.node_mut(id).ready().await;
        until_voters(&client, &(1..=id).collect::<Vec<_>>()).await;
    }
    let said = member(&cluster, &["transfer", "4"]).await.unwrap();
    assert!(said.contains("node 4 is the leader"), "{said}");
    // The leader is removed: it transfers leadership first.
    for left in [4, 3] {
        let leader = cluster.leader_term().await.leader;
        let said = member(&cluster, &["remove", &leader.to_string()]).await.unwrap();
        assert!(said.contains("removed"), "{said}");
        let (well, output) = cluster.node_mut(leader).exit().await;
        assert!(!well && output.contains("was removed from the cluster"), "{output}");
        assert_eq!(voters(&client).await.len(), left);
    }
    let refused = member(&cluster, &["remove", "77"]).await.unwrap_err();
    assert!(refused.contains("is not a member"), "{refused}");
    load.has_succeeded().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_accepts_members_only_once_it_cannot_bootstrap_again() {
    const SETTING: &str = "cluster.initial_cluster_state = \"existing\"";
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::default() }).await;
    let (alone, client) = ([cluster.members()[0]], client(&cluster, 1));
    cluster.node(2).joins();
    // A joining node is not needed for a bootstrap, so to list it is no safer than to list none.
    let listing = std::fs::read_to_string(cluster.node(1).config()).unwrap();
    let second = format!("address = \"{}\"", cluster.node(2).address);
    std::fs::write(cluster.node(1).config(), listing.replace(&second, &format!("{second}, status = \"joining\"")))
        .unwrap();
    cluster.node_mut(1).start();
    client.put("owner", "ada").await.unwrap();
    cluster.node_mut(2).start();
    let logs = async |node: &Node, words: &str| {
        wait::until(words, wait::TIMEOUT, || async { node.output().contains(words).then_some(()) }).await;
    };
    logs(cluster.node(1), SETTING).await;
    let rejected = client.add_learner(&cluster.node(2).address.to_string()).await.unwrap_err();
    assert!(rejected.to_string().contains(SETTING), "{rejected}");
    assert_eq!(client.members().await.unwrap().members.len(), 1);

    cluster.node_mut(1).stop().await;
    cluster.node(1).accepts_members();
    cluster.start_all().await;
    until_voters(&client, &[1, 2]).await;

    // The configuration of a cluster that grew under an earlier release does not stop a node that has data.
    cluster.node_mut(1).stop().await;
    cluster.node(1).write_config(&alone, LONG_LEASE);
    cluster.start_all().await;
    assert_eq!(client.get("owner").await.unwrap().into_value().unwrap(), "ada");
    logs(cluster.node(1), "its configuration lists only itself").await;

    cluster.kill_all();
    cluster.node(1).accepts_members();
    cluster.node(1).lose_data();
    cluster.node_mut(1).start();
    logs(cluster.node(1), "this node has no data, but cluster.initial_cluster_state says").await;
}

/// Waits until every running node shows these numbers of voters and learners, and only the leader shows how far the
/// others are behind.
async fn until_metrics_tell(cluster: &Cluster, voters: usize, learners: usize) {
    let counts = [
        format!("d_engine_members{{role=\"voter\"}} {voters}"),
        format!("d_engine_members{{role=\"learner\"}} {learners}"),
    ];
    let lag = |id: u32| format!("d_engine_member_lag_entries{{member=\"{id}\"}}");
    for node in cluster.nodes().iter().filter(|node| node.runs()) {
        wait::until(&format!("node {} to show {counts:?}", node.id), wait::TIMEOUT, || async {
            let (_, text) = http::get(node.http_address, "/metrics").await.ok()?;
            let shows = |wanted: &str| text.lines().any(|line| line == wanted);
            let lags = cluster.nodes().iter().filter(|other| text.contains(&lag(other.id))).count();
            let followed = if shows("d_engine_raft_is_leader 1") { voters + learners - 1 } else { 0 };
            (counts.iter().all(|count| shows(count)) && lags == followed).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_of_every_node_tell_who_belongs_to_the_cluster_and_the_leaders_what_was_changed() {
    let mut cluster = prepared(3).await;
    until_metrics_tell(&cluster, 3, 0).await;
    cluster.node_mut(4).start();
    let address = cluster.node(4).address.to_string();
    wait::until("the node to be added", wait::TIMEOUT, || async {
        member(&cluster, &["add", &address, "--learner"]).await.ok()
    })
    .await;
    cluster.node_mut(4).ready().await;
    until_metrics_tell(&cluster, 3, 1).await;
    wait::until("the learner to catch up", wait::TIMEOUT, || async { member(&cluster, &["promote", "4"]).await.ok() })
        .await;
    until_metrics_tell(&cluster, 4, 0).await;
    member(&cluster, &["demote", "4"]).await.unwrap();
    until_metrics_tell(&cluster, 3, 1).await;
    member(&cluster, &["remove", "4"]).await.unwrap();
    cluster.node_mut(4).exit().await;
    until_metrics_tell(&cluster, 3, 0).await;
    member(&cluster, &["remove", "77"]).await.unwrap_err();
    let mut counted = String::new();
    for node in cluster.nodes().iter().filter(|node| node.runs()) {
        counted.push_str(&http::get(node.http_address, "/metrics").await.unwrap().1);
    }
    // On whichever node led at the time.
    for (change, outcome) in
        [("add", "done"), ("promote", "done"), ("demote", "done"), ("remove", "done"), ("remove", "refused")]
    {
        let series = format!("d_engine_membership_changes_total{{change=\"{change}\",outcome=\"{outcome}\"}}");
        assert!(counted.contains(&series), "{series}: {counted}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_move_are_followed_by_clients_and_peers() {
    let mut cluster = Cluster::start(3).await;
    let before = cluster.addresses();
    let client = client(&cluster, 3);
    let load = Load::start(Transport::Pipeline, &before, wait::TIMEOUT).await;
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        cluster.node_mut(id).move_by(20);
        cluster.node_mut(id).start();
        cluster.node_mut(id).ready().await;
        let address = cluster.node(id).address.to_string();
        wait::until("the membership to say where it is", wait::TIMEOUT, || async {
            let members = client.members().await.ok()?.members;
            let here = |member: &Member| member.id.get() == id && member.client_address == address;
            let votes = |member: &Member| member.role == MemberRole::Voter;
            members.iter().any(|member| here(member) && member.peer_address == address && votes(member)).then_some(())
        })
        .await;
    }
    assert!(cluster.addresses().iter().all(|address| !before.contains(address)), "all have moved");
    client.put("after", "x").await.unwrap();
    load.has_succeeded().await;
    // All move at once: the nodes find each other by their configurations.
    let members: Vec<_> = (1..=3)
        .map(|id| {
            cluster.node_mut(id).kill();
            cluster.node_mut(id).move_by(20);
            (id, cluster.node(id).address)
        })
        .collect();
    for id in 1..=3 {
        cluster.node(id).write_config(&members, "");
    }
    cluster.start_all().await;
    let moved = self::client(&cluster, 3);
    assert_eq!(moved.get("after").await.unwrap().into_value().as_deref(), Some(&b"x"[..]));
}

/// The process at the former address could be a copy, so the leader must not accept it without the other voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_configuration_does_not_authorize_a_move_back() {
    let mut cluster = Cluster::start_stable(3).await;
    let (client, leader) = (client(&cluster, 3), cluster.leader(&[]).await);
    let id = leader % 3 + 1;
    let until_voter_at = async |address: String| {
        wait::until("the member to vote at this address", wait::TIMEOUT, || async {
            let members = client.members().await.ok()?.members;
            members.into_iter().find(|member| member.peer_address == address && member.role == MemberRole::Voter)
        })
        .await;
    };
    let node = cluster.node_mut(id);
    let (first_address, first_config) = (node.address, std::fs::read(node.config()).unwrap());
    node.stop().await;
    node.move_by(20);
    node.start();
    until_voter_at(node.address.to_string()).await;

    node.stop().await;
    std::fs::write(node.config(), first_config).unwrap();
    node.start();
    until_voter_at(first_address.to_string()).await;
    let demotion = format!("will vote again once it has caught up node={id} peer=\"{first_address}\"");
    wait::until("the log to show a demotion", wait::TIMEOUT, || async {
        (1..=3).find(|id| cluster.node(*id).output().contains(&demotion))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_lost_its_disk_never_votes_until_it_is_replaced() {
    let mut cluster = Cluster::start(3).await;
    let client = client(&cluster, 3);
    client.put("key", "kept").await.unwrap();
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    cluster.node(3).lose_data();
    // If the node led until now, its lease goes on for a moment.
    wait::until("node 1 to lead no more", wait::TIMEOUT, || async {
        cluster.leader_now(&[]).await.is_none().then_some(())
    })
    .await;
    // With the vote of node 3, node 1 would lead, although node 2, which is down, may know more.
    cluster.node_mut(3).start();
    let (well, output) = cluster.node_mut(3).exit().await;
    assert!(!well && output.contains("with another data directory"), "{output}");
    assert_eq!(cluster.leader_now(&[]).await, None, "a voter without its data has voted");
    cluster.node_mut(2).start();
    // A leader that has heard from node 3 recently still counts on its vote.
    let silent = format!("member 3 at {} does not respond", cluster.node(3).address);
    wait::until("the leader to miss node 3", wait::TIMEOUT, || async {
        cluster.node(cluster.leader_now(&[]).await?).output().contains(&silent).then_some(())
    })
    .await;
    assert_eq!(client.get("key").await.unwrap().into_value().as_deref(), Some(&b"kept"[..]));
    let refused = member(&cluster, &["remove", "1"]).await.unwrap_err();
    assert!(refused.contains("would lose quorum"), "{refused}");
    let refused = member(&cluster, &["replace", "1"]).await.unwrap_err();
    assert!(refused.contains("has its data"), "{refused}");
    let replacement = tokio::spawn(member(&cluster, &["replace", "3"]));
    until_voters(&client, &[1, 2]).await;
    // Restarted as by systemd: it ends again unless its removal is complete.
    wait::until("the node to be replaced", wait::TIMEOUT, || {
        cluster.accept_exits();
        if !cluster.node(3).runs() {
            cluster.node_mut(3).start();
        }
        let is_over = replacement.is_finished();
        async move { is_over.then_some(()) }
    })
    .await;
    let said = replacement.await.unwrap().unwrap();
    assert!(said.contains("replaced"), "{said}");
    until_voters(&client, &[1, 2, 3]).await;
    cluster.node_mut(3).ready().await;
    wait::until("node 3 to lead", wait::TIMEOUT, || async { client.transfer_leadership().to(NodeId(3)).await.ok() })
        .await;
    assert_eq!(client.get("key").await.unwrap().into_value().as_deref(), Some(&b"kept"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_that_is_interrupted_says_what_is_left_to_do() {
    let mut cluster = Cluster::start_stable(3).await;
    cluster.node_mut(3).kill();
    let log = cluster.directory().join("replacement.log");
    let mut replacement = Process::start(member_command(&cluster, &["replace", "3"]), &log);
    wait::until("the member to be removed", wait::TIMEOUT, || {
        let said = replacement.output();
        async move { said.contains("is removed").then_some(()) }
    })
    .await;
    replacement.kill();
    let (said, address) = (replacement.output(), cluster.node(3).address);
    assert!(said.contains(&format!("d-engine member add {address}")), "{said}");
    let refused = member(&cluster, &["replace", "3"]).await.unwrap_err();
    assert!(refused.contains("removed already") && refused.contains("d-engine member add"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_stops_writes_is_forced_and_made_once_enough_voters_are_back() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.leader_term().await.leader;
    let (second, down) = (first % 3 + 1, (first + 1) % 3 + 1);
    let (first, second) = (first.to_string(), second.to_string());
    cluster.node_mut(down).kill();
    // A leader elected now has never heard from the node that is down, so no time has to pass.
    wait::until("another leader", wait::TIMEOUT, || async { member(&cluster, &["transfer", &second]).await.ok() })
        .await;
    let refused = member(&cluster, &["remove", &first]).await.unwrap_err();
    assert!(refused.contains("would lose quorum"), "{refused}");

    let forced = tokio::spawn(member(&cluster, &["remove", &first, "--force"]));
    wait::until("the removal to begin", wait::TIMEOUT, || async {
        let begun = |node: &Node| node.output().contains("demoting a voter to a learner");
        cluster.nodes().iter().any(begun).then_some(())
    })
    .await;
    cluster.node_mut(down).start();
    // A leader that is without a majority for too long leaves the removal to its successor, which has to be asked
    // again.
    wait::until("nobody to be left to remove", wait::TIMEOUT, || async {
        let refused = member(&cluster, &["remove", &first, "--force"]).await.err()?;
        refused.contains("is not a member").then_some(())
    })
    .await;
    client(&cluster, 3).put("key", "value").await.unwrap();
    let _ = forced.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_go_on_after_either_was_away() {
    let mut cluster = Cluster::start(2).await;
    let load = Load::start(Transport::Pipeline, &cluster.addresses(), wait::TIMEOUT).await;
    for round in 0..2 {
        let leader = cluster.leader(&[]).await;
        cluster.node_mut(if round == 0 { leader } else { 3 - leader }).stop().await;
        cluster.start_all().await;
        load.goes_on().await;
    }
    load.has_succeeded().await;
}

#[test]
fn nodes_that_see_only_some_of_the_others_elect_and_make_progress() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(3));
        let cluster = Cluster::start_with(Shape { network, ..Shape::default() }).await;
        let client = client(&cluster, 3);
        let leader = cluster.leader_term().await.leader;
        let other = leader % 3 + 1;
        let third = other % 3 + 1;
        // One node always sees both others: first the leader and a follower are partitioned from each other, then other
        // pairs.
        for pair in [[leader, other], [other, third], [third, leader]] {
            cluster.network().unwrap().sever(End::Node(pair[0]), End::Node(pair[1]));
            for number in 0..20 {
                client.put("key", format!("{pair:?} {number}")).await.unwrap();
            }
            let read = client.get("key").await.unwrap().into_value();
            assert_eq!(read.as_deref(), Some(format!("{pair:?} 19").as_bytes()));
            cluster.network().unwrap().heal();
            cluster.leader_term().await;
        }
    });
}

#[test]
fn two_nodes_that_do_not_see_each_other_take_no_write_and_go_on_when_they_do() {
    network::inside(|| async {
        let network = Some(PrivateNetwork::lay(2));
        let cluster = Cluster::start_with(Shape { nodes: 2, network, ..Shape::default() }).await;
        let client = client(&cluster, 2);
        client.put("key", "before").await.unwrap();
        cluster.network().unwrap().sever(End::Node(1), End::Node(2));
        let hasty = cluster.client(Duration::from_secs(2));
        assert!(hasty.put("key", "alone").await.is_err(), "half of two is no majority");
        cluster.network().unwrap().heal();
        client.put("key", "healed").await.unwrap();
        cluster.leader_term().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_to_a_paused_voter_fails_with_an_error_that_clients_do_not_retry() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader(&[]).await;
    let paused = leader % 3 + 1;
    cluster.node_mut(paused).process().pause();

    let node = cluster.node(leader).direct(wait::TIMEOUT);
    let request = node.timed(TransferLeadershipRequest { to: paused });
    let status = node.cluster().transfer_leadership(request).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    let failures = r#"d_engine_leadership_transfers_total{outcome="failed"}"#;
    cluster.node(leader).until_metric(failures, |count| count >= 1.0).await;
}
