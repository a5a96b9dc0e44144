//! Drills, staging clones, outdated flags and resets with `d-engine etcd`: none of them takes a cluster down.

use d_engine_proto::etcd;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::{self, TIMEOUT};

use super::binary::{Members, put};
use super::recovery::{member_list, shell};

/// A cluster in which every member has a key, and its `--initial-cluster`.
async fn formed(all: &[u16]) -> (Members, String) {
    let mut members = Members::new("http");
    let list = members.initial_cluster(all);
    for n in all {
        members.start(*n, &list);
    }
    members.put(1, put("key", "v")).await;
    for n in all {
        members.get(*n, "key").await;
    }
    (members, list)
}

async fn peer_urls(members: &Members, n: u16) -> Vec<String> {
    let list =
        || async { members.client(n).cluster.member_list(etcd::MemberListRequest { linearizable: true }).await.ok() };
    let listed = wait::until("the members", TIMEOUT, list).await.into_inner().members;
    listed.into_iter().flat_map(|member| member.peer_ur_ls).collect()
}

#[tokio::test]
async fn copies_of_a_stopped_member_leave_its_cluster_alone() {
    let (mut members, list) = formed(&[1, 2, 3]).await;
    let before = peer_urls(&members, 1).await;
    members.running.remove(&3);
    let copy = "rm -rf m9.etcd/member; mkdir -p m9.etcd; cp -a m3.etcd/member m9.etcd";
    let elsewhere = format!("--name m3 --data-dir m9.etcd --initial-cluster m3={}", members.url(2389));
    shell(&members, copy);
    members.start(9, &elsewhere);
    members.logs(9, "may be a copy, and stays out").await;
    // Clients would follow the list to the originals.
    let listed = members.client(9).cluster.member_list(etcd::MemberListRequest { linearizable: false }).await;
    assert_eq!(listed.map_or(0, |listed| listed.get_ref().members.len()), 0);
    for _drill in 0..2 {
        members.running.remove(&9);
        shell(&members, copy);
        members.start(9, &format!("{elsewhere} --force-new-cluster"));
        assert_eq!(member_list(&members, 9).await.1, 1);
    }

    // The drill's data is recovered a second time, at the member's address.
    members.running.remove(&9);
    shell(&members, "mkdir twice; cp -a m9.etcd/member twice");
    members.start(3, &format!("{list} --data-dir twice --force-new-cluster"));
    members.logs(3, "which still has its quorum").await;

    let restore = "snapshot restore --from-data-dir m3.etcd --data-dir recovered --name m3";
    shell(&members, &format!("'{}' {restore} {}", d_engine().display(), members.initial_cluster(&[3])));
    for flags in ["--force-new-cluster", "--data-dir recovered"] {
        members.start(3, &format!("{list} {flags}"));
        members.logs(3, "which still has its quorum").await;
    }
    members.start(3, &list);
    assert_eq!(member_list(&members, 3).await.1, 3);
    assert_eq!(peer_urls(&members, 1).await, before);
}

/// Stops a cluster of three, and starts copies of its first two members as 4 and 5.
async fn start_two_copies(members: &mut Members, listed: &[u16]) {
    members.running.clear();
    let list = members.initial_cluster(listed).replace("m4=", "m1=").replace("m5=", "m2=").replace("m6=", "m3=");
    for (original, copy) in [(1, 4), (2, 5)] {
        shell(members, &format!("cp -a m{original}.etcd m{copy}.etcd"));
        members.start(copy, &format!("{list} --name m{original} --data-dir m{copy}.etcd"));
    }
    let has_moved = || async { (!peer_urls(members, 4).await.contains(&members.url(2381))).then_some(()) };
    wait::until("the new addresses", TIMEOUT, has_moved).await;
    members.put(4, put("key", "copy")).await;
}

#[tokio::test]
async fn quorum_of_copies_leaves_the_returning_originals_alone() {
    let (mut members, list) = formed(&[1, 2, 3]).await;
    let before = peer_urls(&members, 1).await;
    start_two_copies(&mut members, &[4, 5, 6]).await;
    assert!(peer_urls(&members, 4).await.iter().all(|url| !before.contains(url)));
    for n in [3, 1] {
        members.start(n, &list);
    }
    assert_eq!(members.get(3, "key").await[0].value, "v");
    assert_eq!(peer_urls(&members, 3).await, before);
}

/// A cluster whose members `m1` and `m2` have moved to 4 and 5, while `m3` is down.
async fn moved_without_third() -> Members {
    let (mut members, _) = formed(&[1, 2, 3]).await;
    start_two_copies(&mut members, &[4, 5]).await;
    assert_eq!(peer_urls(&members, 4).await, [members.url(2384), members.url(2385)]);
    members
}

#[tokio::test]
async fn member_that_missed_the_move_of_its_cluster_rejoins_through_the_leader_or_a_follower() {
    for (name, port, leader) in [("m1", 2384, "m1"), ("m1", 2384, "m2"), ("m2", 2385, "m1")] {
        let mut members = moved_without_third().await;
        members.move_leader(members.lists(4, leader, |member| member.name == leader).await.id).await;
        members.start(3, &format!("{},{name}={}", members.initial_cluster(&[3]), members.url(port)));
        assert_eq!(members.get(3, "key").await[0].value, "copy");
    }
}

#[tokio::test]
async fn member_with_an_outdated_list_names_the_missing_members_and_joins_no_copies() {
    let mut members = moved_without_third().await;
    // The list is outdated: a copy runs at the address of `m4`, which is no member.
    members.start(3, &members.initial_cluster(&[3, 4]));
    members.logs(3, &format!("missing: node 1 at {}:2381", members.host)).await;
    assert_eq!(peer_urls(&members, 4).await, [members.url(2384), members.url(2385)]);
}

#[tokio::test]
async fn force_flag_stays_spent_across_an_upgrade_and_a_downgrade() {
    let (mut members, list) = formed(&[1]).await;
    let before = member_list(&members, 1).await;
    shell(&members, "echo '--force-new-cluster is ignored while this file exists.' >m1.etcd/FORCED_NEW_CLUSTER");
    for _start in 0..2 {
        members.start(1, &format!("{list} --force-new-cluster"));
        assert_eq!(member_list(&members, 1).await, before);
    }
    shell(&members, "cmp m1.etcd/FORCED_NEW_CLUSTER m1.etcd/member/d-engine/FORCED_NEW_CLUSTER");
}

#[tokio::test]
async fn members_move_after_a_crash_but_not_to_outdated_addresses() {
    let (mut members, list) = formed(&[1, 2]).await;
    let moved = [members.url(2391), members.url(2392)];
    for list in [list.replace(":238", ":239"), list] {
        members.running.clear();
        for (n, url) in (1..).zip(&moved) {
            members.start(n, &format!("{list} --listen-peer-urls={url}"));
        }
        wait::until("the new addresses", TIMEOUT, || async { (peer_urls(&members, 1).await == moved).then_some(()) })
            .await;
    }
    for n in [1, 2] {
        members.logs(n, "keeps its peer address").await;
        members.put(n, put("key", "after")).await;
    }
    assert_eq!(peer_urls(&members, 1).await, moved);
}

#[tokio::test]
async fn members_that_are_wiped_one_by_one_form_a_new_cluster() {
    let (mut members, list) = formed(&[1, 2]).await;
    members.wipe(1);
    members.start(1, &list);
    members.logs(1, "must not vote without its data").await;
    members.wipe(2);
    for n in [1, 2] {
        members.start(n, &list);
    }
    assert!(members.get(1, "key").await.is_empty());
}

#[tokio::test]
async fn force_flag_stays_spent_when_the_member_moves_but_acts_on_a_copy() {
    let (mut members, list) = formed(&[1]).await;
    members.start(1, &format!("{list} --force-new-cluster"));
    let before = member_list(&members, 1).await;
    let moved = members.url(2391);
    members.start(1, &format!("--initial-cluster=m1={moved} --listen-peer-urls={moved} --force-new-cluster"));
    assert_eq!(member_list(&members, 1).await, before);

    let drill = format!("{} --force-new-cluster", members.initial_cluster(&[9]));
    for _drill in 0..2 {
        members.running.clear();
        shell(&members, "rm -rf m9.etcd/member; mkdir -p m9.etcd; cp -a m1.etcd/member m9.etcd");
        members.start(9, &drill);
        assert_ne!(member_list(&members, 9).await, before);
    }
}

#[tokio::test]
async fn member_without_a_peer_url_is_forced_only_without_a_quorum_and_stops_the_old_members() {
    let (mut members, list) = formed(&[1, 2, 3]).await;
    members.start(1, "--force-new-cluster");
    members.logs(1, "which still has its quorum").await;

    members.running.clear();
    members.start(1, "--force-new-cluster");
    assert_eq!(member_list(&members, 1).await.1, 1);
    members.start(2, &list);
    members.logs(2, "permanently removed from the cluster").await;
}
