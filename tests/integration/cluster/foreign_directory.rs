//! A data directory in the wrong place: of another cluster, or of a newer version. The node that finds it says whose it
//! is; the directory and both clusters stay as they were.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;

use crate::{every_node_shows, is_refused};

/// Writes through the leader and returns the cluster's id.
async fn write(cluster: &Cluster, key: &str, value: &str) -> u64 {
    let leader = cluster.leader(&[]).await;
    let response = cluster.node(leader).direct(wait::TIMEOUT).put(key, value).await.unwrap();
    response.header.unwrap().cluster_id
}

/// Two clusters take turns at the same addresses; the data of the inactive one is set aside.
fn set_aside(cluster: &Cluster, id: u32, name: &str) {
    std::fs::rename(cluster.node(id).data(), aside(cluster, id, name)).unwrap();
}

fn bring_back(cluster: &Cluster, id: u32, name: &str) {
    std::fs::rename(aside(cluster, id, name), cluster.node(id).data()).unwrap();
}

fn aside(cluster: &Cluster, id: u32, name: &str) -> PathBuf {
    cluster.directory().join(format!("{name}-{id}"))
}

#[tokio::test]
async fn the_data_directory_of_another_cluster_is_reported_and_harms_neither() {
    let mut cluster = Cluster::start_stable(3).await;
    let first = write(&cluster, "key", "first").await;
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        set_aside(&cluster, id, "first");
    }
    cluster.start_all().await;
    let second = write(&cluster, "key", "second").await;
    assert_ne!(first, second);

    // A follower of the second cluster finds the directory it had in the first.
    let victim = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(victim).stop().await;
    let leader_term = cluster.leader_term().await;
    set_aside(&cluster, victim, "second");
    bring_back(&cluster, victim, "first");
    cluster.node_mut(victim).start();
    cluster.node(victim).until_logged(&format!("the data directory belongs to cluster {first:016x}")).await;
    cluster.node_mut(victim).stop().await;
    assert_eq!(cluster.leader_term().await, leader_term, "the others did not notice");
    write(&cluster, "key", "second, by two").await;

    set_aside(&cluster, victim, "first");
    bring_back(&cluster, victim, "second");
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "second, by two").await;

    // The first cluster still works, although one of its directories was started among nodes of the second.
    for id in 1..=3 {
        cluster.node_mut(id).stop().await;
        set_aside(&cluster, id, "second");
        bring_back(&cluster, id, "first");
    }
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "first").await;
    assert_eq!(write(&cluster, "key", "first, again").await, first);
}

#[tokio::test]
async fn a_directory_of_a_newer_format_is_refused_by_name_and_left_alone() {
    let mut cluster = Cluster::start_stable(3).await;
    write(&cluster, "key", "value").await;
    let victim = cluster.leader(&[]).await % 3 + 1;
    cluster.node_mut(victim).stop().await;
    for part in ["log", "state"] {
        let directory = cluster.node(victim).data().join(part);
        let marker = directory.join("FORMAT");
        let own = std::fs::read_to_string(&marker).unwrap();
        let (newer, version) = with_later_version(&own);
        std::fs::write(&marker, newer).unwrap();
        let before = content(&directory);
        let place = directory.display().to_string();
        is_refused(&mut cluster, victim, &[&place, &format!("format {version}"), "newer version"]).await;
        assert_eq!(content(&directory), before, "{place} was changed");
        std::fs::write(&marker, own).unwrap();
    }
    write(&cluster, "key", "meanwhile").await;
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "meanwhile").await;
}

/// The marker `d-engine <kind> <version> <checksum>` of a much later version, and that version. It is counted from the
/// marker's own, since a store may begin with an older format than the newest that it knows.
fn with_later_version(marker: &str) -> (String, u32) {
    let words: Vec<&str> = marker.split_whitespace().collect();
    let [magic, kind, version, _] = words[..] else { panic!("an unknown marker: {marker:?}") };
    let version = version.parse::<u32>().unwrap() + 100;
    let content = format!("{magic} {kind} {version}");
    (format!("{content} {:08x}\n", crc32c::crc32c(content.as_bytes())), version)
}

/// Every file below `directory`.
fn content(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| match path.is_dir() {
            true => content(&path),
            false => BTreeMap::from([(path.clone(), std::fs::read(&path).unwrap())]),
        })
        .collect()
}
