//! Copies of the members' data run beside the cluster. A member that stops by itself fails any run.

use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_server::backup::{self, NewNode};
use d_engine_tests::wait;

use super::steps::{SECOND, assert_reached, elect, members};
use crate::clock;
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::restore::new_node;
use crate::settings::PORT;

pub(super) async fn staging_clones_stay_out_during_reboots(cluster: &'static Cluster) -> Result<(), String> {
    write(cluster).await;
    let before = cluster.members();
    let clones = members(cluster).map(|original| {
        let peers = cluster.ids().map(|id| (id, format!("staging-{id}:{PORT}"))).collect();
        let clone = cluster.add_outsider(original.id, peers);
        clone.load_image(&original.take_image().expect("it has started"));
        clone
    });
    for original in members(cluster) {
        reboot(&original, 12 * SECOND).await;
        write(cluster).await;
        assert_eq!(cluster.members(), before);
    }
    assert_reached("clone/confined");
    for clone in &clones {
        cluster.destroy(clone);
    }
    Ok(())
}

pub(super) async fn drills_stop_no_member(cluster: &'static Cluster) -> Result<(), String> {
    write(cluster).await;
    let (before, [copied, other, _]) = (cluster.members(), members(cluster));
    let elsewhere = start_drill(cluster, &copied, format!("drill:{PORT}"));
    wait::until("the drill to lead", wait::TIMEOUT, || ready(elsewhere.leads().then_some(()))).await;
    reboot(&copied, 5 * SECOND).await;
    cluster.destroy(&elsewhere);
    write(cluster).await;

    // The others have no leader yet if this member has led.
    copied.kill(clock::elapsed() + 10 * SECOND);
    let in_place = start_drill(cluster, &copied, copied.peer_address());
    wait::pass(8 * SECOND).await;
    assert!(in_place.node().is_none(), "a new cluster runs at a member's address");
    assert_reached("restore/beside-quorum");
    cluster.destroy(&in_place);
    cluster.assign_peer_address(&copied);
    reboot(&other, 3 * SECOND).await;
    write(cluster).await;
    assert_eq!(cluster.members(), before);
    Ok(())
}

/// A paused leader is taken for dead, and a copy of its data directory starts at its address. The copy has the same
/// incarnation, so the voters cannot reject the leader as replaced when it resumes.
pub(super) async fn paused_leader_ignores_the_election_of_its_copy(cluster: &'static Cluster) -> Result<(), String> {
    const PAUSE: Duration = Duration::from_secs(20);
    write(cluster).await;
    let ([original, followers @ ..], resumption) = (members(cluster), clock::elapsed() + PAUSE);
    original.pause(resumption);
    cluster.model.borrow_mut().note_clone(&original);
    let copy = cluster.add_successor(original.id);
    copy.load_image(&original.take_image().expect("it has started"));
    elect(&followers, PAUSE / 4).await;
    wait::pass(PAUSE / 4).await;
    let transfer = cluster.client().transfer_leadership().to(NodeId(copy.id)).await;
    transfer.map_err(|error| format!("the copy does not lead: {error}"))?;
    wait::pass(resumption.saturating_sub(clock::elapsed()) + 3 * SECOND).await;
    assert_reached("vote/name-removed");
    cluster.destroy(&original);
    write(cluster).await;
    Ok(())
}

/// Recovers a cluster of one from a copy of the member's data.
fn start_drill(cluster: &Cluster, member: &Machine, peer_address: String) -> Rc<Machine> {
    let image = member.take_image().expect("it has started");
    let drill = cluster.add_outsider(member.id, [(member.id, peer_address.clone())].into());
    let node = NewNode { peer_address, ..new_node(member.id, drill.directory.clone()) };
    drill.host.enter(|| backup::recover(image.write_log(), &node)).expect("the copy can be recovered");
    drill.move_log_to_disk();
    drill
}

async fn reboot(machine: &Machine, downtime: Duration) {
    machine.kill(clock::elapsed() + downtime);
    wait::pass(downtime + SECOND).await;
}

async fn write(cluster: &Cluster) {
    let client = cluster.client();
    wait::until("a write", wait::TIMEOUT, || async { client.put("key", "").await.ok() }).await;
}
