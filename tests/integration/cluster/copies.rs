//! Data directories that were copied: cloned machines, restored images. Two processes never act as one member, and the
//! one that is refused names the other.

use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_client::{Client, MemberRole, NodeId};
use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use crate::every_node_shows;

/// How much higher the ports of copies are.
const PORTS: u16 = 300;

/// What a copy is configured with.
#[derive(Clone, Copy)]
enum CopyAddress {
    /// It has an address of its own, and finds the other members where they are.
    Own,
    /// As all members were copied, and are to be a cluster of their own.
    AllAreCopies,
    /// The original's, though it does not run there.
    OfTheOriginal,
}

/// A copy of a node's data directory, and the configuration of a server for it.
struct Copy {
    config: PathBuf,
    log: PathBuf,
}

impl Copy {
    /// Copies the data of a node, which must not run.
    fn of(cluster: &Cluster, id: u32, place: CopyAddress) -> Self {
        let node = cluster.node(id);
        assert!(!node.runs(), "node {id} runs");
        let directory = cluster.directory().join(format!("copy-{id}"));
        copy(&node.data(), &directory);
        let moved = |text: String, id: u32, key: &str| {
            let address = cluster.node(id).address;
            let mut there = address;
            there.set_port(address.port() + PORTS);
            text.replace(&format!("{key} = \"{address}\""), &format!("{key} = \"{there}\""))
        };
        let text = std::fs::read_to_string(node.config()).unwrap();
        let text = text.replace(&node.data().display().to_string(), &directory.display().to_string());
        let text = text.replace(&node.http_address.to_string(), &format!("{}:0", node.http_address.ip()));
        let text = moved(text, id, "listen_address");
        let text = match place {
            CopyAddress::Own => moved(text, id, "address"),
            CopyAddress::AllAreCopies => (1..=3).fold(text, |text, id| moved(text, id, "address")),
            CopyAddress::OfTheOriginal => text,
        };
        let (config, log) = (directory.with_extension("toml"), directory.with_extension("log"));
        std::fs::write(&config, text).unwrap();
        Self { config, log }
    }

    fn start(&self) -> Process {
        let mut command = bound_to_this_thread(&d_engine());
        command.args(["server", "--config"]).arg(&self.config);
        Process::start(command, &self.log)
    }

    /// Deletes the data, which leaves a new node with the same ID.
    fn empty(&self) {
        std::fs::remove_dir_all(self.config.with_extension("")).unwrap();
    }

    /// Starts it, and returns what it says when it ends by itself.
    async fn is_refused(&self) -> String {
        let mut process = self.start();
        let status = process.exit(wait::TIMEOUT).await;
        assert!(!status.success(), "{}", process.output());
        process.output()
    }
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Where a copy of a node runs.
fn place_of_copy(cluster: &Cluster, id: u32) -> String {
    let mut address = cluster.node(id).address;
    address.set_port(address.port() + PORTS);
    address.to_string()
}

fn client(cluster: &Cluster) -> Client {
    Client::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap()
}

/// The peer addresses of the members, sorted by id.
async fn places(client: &Client) -> Vec<String> {
    client.members().await.unwrap().members.into_iter().map(|member| member.peer_address).collect()
}

async fn until_voter_at(client: &Client, place: &str) {
    wait::until("the copy to be a voter", wait::TIMEOUT, || async {
        let members = client.members().await.ok()?.members;
        members.iter().any(|member| member.peer_address == place && member.role == MemberRole::Voter).then_some(())
    })
    .await;
}

async fn make_leader(client: &Client, id: u32) {
    let transfer = || async {
        let leader = client.transfer_leadership().to(NodeId(id)).await.ok()?.leader?;
        (leader.id == NodeId(id)).then_some(())
    };
    wait::until("the transfer", wait::TIMEOUT, transfer).await;
}

/// Waits until the node has logged both addresses.
async fn logs_both(cluster: &Cluster, id: u32) {
    let addresses = [cluster.node(id).address.to_string(), place_of_copy(cluster, id)];
    wait::until("the original to log where the copy is", wait::TIMEOUT, || async {
        let output = cluster.node(id).output();
        let line = output.lines().find(|line| line.contains("has a copy of this node's data directory"))?;
        addresses.iter().all(|address| line.contains(address)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clones_of_all_machines_stay_out_of_the_cluster_that_they_remember() {
    let mut cluster = Cluster::start(3).await;
    let client = client(&cluster);
    client.put("key", "shared").await.unwrap();
    let mut copies = Vec::new();
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        copies.push(Copy::of(&cluster, id, CopyAddress::AllAreCopies));
        cluster.start_all().await;
    }
    let mut running: Vec<_> = copies.iter().map(Copy::start).collect();
    for (id, copy) in (1..).zip(&mut running) {
        let status = copy.exit(wait::TIMEOUT).await;
        let said = copy.output();
        assert!(!status.success(), "{said}");
        // Also if it is another member's copy that it has found first.
        assert!(said.contains("a member must not run twice"), "copy of {id}: {said}");
    }
    assert_eq!(places(&client).await, cluster.addresses());
    client.put("key", "after").await.unwrap();
    cluster.check_alive();
    every_node_shows(&cluster, "key", "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_member_beside_the_original_stops_and_both_say_where_the_other_is() {
    let mut cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let id = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(id).stop().await;
    let (own, restored) = (Copy::of(&cluster, id, CopyAddress::Own), cluster.node(id).address.to_string());
    cluster.start_all().await;
    let said = own.is_refused().await;
    assert!(said.contains(&restored) && said.contains(&place_of_copy(&cluster, id)), "{said}");
    assert!(said.contains("snapshot restore --from-data-dir"), "{said}");
    logs_both(&cluster, id).await;
    assert_eq!(places(&client).await, cluster.addresses());
    cluster.check_alive();
}

/// The machine was restored from an image beside the original, and still has its configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_image_that_claims_the_original_s_address_stops() {
    let mut cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let id = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(id).stop().await;
    let copy = Copy::of(&cluster, id, CopyAddress::OfTheOriginal);
    cluster.start_all().await;
    let said = copy.is_refused().await;
    assert!(said.contains(&cluster.node(id).address.to_string()), "{said}");
    client.put("key", "after").await.unwrap();
    cluster.check_alive();
}

/// A member that comes back elsewhere has moved: nothing shows that it is a copy. Then the original is the second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_a_copy_that_starts_first_and_the_original_only_one_goes_on() {
    let mut cluster = Cluster::start(3).await;
    let client = client(&cluster);
    client.put("key", "before").await.unwrap();
    let id = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(id).stop().await;
    let copy = Copy::of(&cluster, id, CopyAddress::Own);
    // Acknowledged by the other two alone: the copy has to get it before it may vote.
    client.put("key", "meanwhile").await.unwrap();
    let mut copy = copy.start();
    let place = place_of_copy(&cluster, id);
    until_voter_at(&client, &place).await;
    cluster.node_mut(id).start();
    // The copy, if it was still looking for another process when the original came.
    let said = wait::until("one of the two to stop", wait::TIMEOUT, || {
        let original = cluster.node_mut(id).process();
        let said = |process: &mut Process| process.ended().map(|_| process.output());
        std::future::ready([&mut copy, original].into_iter().find_map(said))
    })
    .await;
    assert!(said.contains("a member must not run twice"), "{said}");
    assert!(said.contains(&place) && said.contains(&cluster.node(id).address.to_string()), "{said}");
    client.put("key", "after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_a_move_has_left_behind_does_not_take_the_member_back() {
    let mut cluster = Cluster::start(3).await;
    let (client, place) = (client(&cluster), place_of_copy(&cluster, 3));
    cluster.node_mut(3).stop().await;
    let moved = Copy::of(&cluster, 3, CopyAddress::Own);
    let mut process = moved.start();
    until_voter_at(&client, &place).await;
    // Their configurations still have the old machine.
    for id in [1, 2] {
        cluster.node_mut(id).restart().await;
    }
    process.stop(wait::TIMEOUT).await;

    cluster.node_mut(3).start();
    let (has_succeeded, said) = cluster.node_mut(3).exit().await;
    assert!(!has_succeeded && said.contains(&format!("node 3 is at {place}")), "{said}");
    let _process = moved.start();
    cluster.node_mut(1).stop().await;
    client.put("needs", "the moved member").await.unwrap();
    assert_eq!(places(&client).await[2], place);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_address_that_cannot_be_reached_is_logged() {
    let mut cluster = Cluster::start(3).await;
    cluster.node_mut(3).stop().await;
    let (moved, place) = (Copy::of(&cluster, 3, CopyAddress::Own), place_of_copy(&cluster, 3));
    let blocked = format!("{}:1", cluster.node(3).address.ip());
    let config = std::fs::read_to_string(&moved.config).unwrap();
    let config = config.replace(&format!(" address = \"{place}\""), &format!(" address = \"{blocked}\""));
    std::fs::write(&moved.config, config).unwrap();
    let _process = moved.start();
    cluster.node(1).until_logged(&format!("the firewall node=3 address=\"{blocked}\"")).await;
}

/// Pauses the leader until another process leads under its ID, and returns what is said by the one that then stops. The
/// other process has a copy of the leader's data, or is a new member.
async fn resume_replaced_leader(is_copy: bool) -> String {
    let mut cluster = Cluster::start(3).await;
    cluster.node_mut(1).stop().await;
    let successor = Copy::of(&cluster, 1, CopyAddress::Own);
    cluster.start_all().await;
    let others = Client::builder().endpoints(&cluster.addresses()[1..]).call_timeout(wait::TIMEOUT).build().unwrap();
    make_leader(&others, 1).await;
    others.put("key", "before").await.unwrap();
    cluster.node_mut(1).process().pause();
    cluster.leader(&[1]).await;

    let place = place_of_copy(&cluster, 1);
    if !is_copy {
        successor.empty();
        // The client may still take the paused process for the leader.
        wait::until("it to be removed", wait::TIMEOUT, || async {
            let _ = others.remove_member(NodeId(1)).await;
            (others.members().await.ok()?.members.len() == 2).then_some(())
        })
        .await;
    }
    let mut successor = successor.start();
    if !is_copy {
        // A change that an election interrupts may take effect although it fails.
        wait::until("it to be added", wait::TIMEOUT, || async {
            let _ = others.add_member(&place).await;
            places(&others).await.contains(&place).then_some(())
        })
        .await;
    }
    until_voter_at(&others, &place).await;
    make_leader(&others, 1).await;
    others.put("key", "after").await.unwrap();

    cluster.node_mut(1).process().resume();
    let resumed = cluster.node(1).direct(wait::TIMEOUT);
    let said = wait::until("one of the two to stop", wait::TIMEOUT, || {
        // A copy that is still looking for its original stops when it finds it.
        let said = |process: &mut Process| process.ended().map(|_| process.output());
        let said = said(cluster.node_mut(1).process()).or_else(|| said(&mut successor).filter(|_| is_copy));
        let (resumed, others) = (&resumed, &others);
        async move {
            if let Ok(read) = resumed.get("key", Consistency::Linearizable, 0).await {
                assert_eq!(read.kv.unwrap().value, "after");
            }
            if resumed.put("acknowledged", "").await.is_ok() {
                assert!(others.get("acknowledged").await.unwrap().kv.is_some());
            }
            said
        }
    })
    .await;
    assert_eq!(others.get("key").await.unwrap().kv.unwrap().value, "after");
    said
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_that_was_replaced_serves_nothing_stale_and_stops() {
    let said = resume_replaced_leader(false).await;
    assert!(said.contains("was removed from the cluster"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_and_the_copy_that_took_over_never_both_lead() {
    let said = resume_replaced_leader(true).await;
    assert!(said.contains("a member must not run twice"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_rolled_back_to_an_older_image_catches_up() {
    let mut cluster = Cluster::start_with(Shape::stable()).await;
    let client = client(&cluster);
    let leader = cluster.leader(&[]).await;
    let id = leader % 3 + 1;
    client.put("key", "before").await.unwrap();
    cluster.node_mut(id).stop().await;
    let image = cluster.directory().join("image");
    copy(&cluster.node(id).data(), &image);
    cluster.start_all().await;
    // So much that several heartbeats come before it has caught up. The reads below make the leader send them.
    for number in 0..50 {
        client.put("large", vec![0; 1 << 20]).await.unwrap();
        client.put("key", number.to_string()).await.unwrap();
    }
    // It has acknowledged all of that.
    let read = cluster.node(id).direct(wait::TIMEOUT).get("key", Consistency::Linearizable, 0).await.unwrap();
    assert_eq!(read.kv.unwrap().value, "49");
    cluster.node_mut(id).stop().await;
    cluster.node(id).lose_data();
    std::fs::remove_dir(cluster.node(id).data()).unwrap();
    std::fs::rename(&image, cluster.node(id).data()).unwrap();
    // Clients write meanwhile, so an append may find out before a heartbeat what the member lacks.
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let client = client.clone();
        writers.spawn(async move {
            loop {
                client.put("busy", "").await.unwrap();
                client.get("busy").await.unwrap();
            }
        });
    }
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "49").await;
    let said = wait::until("it to vote again", wait::TIMEOUT, || {
        std::future::ready(Some(cluster.node(id).output()).filter(|said| said.contains("can vote again")))
    })
    .await;
    drop(writers);
    assert!(said.contains("was rolled back to an older state"), "{said}");
    assert_eq!(cluster.leader(&[]).await, leader, "its successor would not have known");
}
