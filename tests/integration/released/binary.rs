//! The server binary of a release, which `make upgrade` builds.

use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_tests::cluster::{Cluster, Shape};

use super::folder::run;

pub(crate) fn released() -> PathBuf {
    std::env::var_os("RELEASED_D_ENGINE").expect("the server of a release").into()
}

/// The major and minor version that it prints. 0.6.0 prints 0.5.0.
pub(crate) fn printed_version() -> (u32, u32) {
    let printed = run(Command::new(released()).arg("--version"));
    let mut numbers = printed.split([' ', '.']).filter_map(|word| word.parse().ok());
    numbers.next().zip(numbers.next()).expect(&printed)
}

/// Starts a cluster whose members all run the release.
pub(crate) async fn released_cluster(shape: Shape) -> Cluster {
    let ids = 1..=shape.nodes;
    let mut cluster = Cluster::prepare(shape).await;
    for id in ids {
        cluster.node_mut(id).runs_from_now_on(&released());
    }
    cluster.start_all().await;
    cluster
}

pub(crate) async fn restart_with(cluster: &mut Cluster, id: u32, binary: &Path) {
    let node = cluster.node_mut(id);
    node.stop().await;
    node.runs_from_now_on(binary);
    node.start();
    node.ready().await;
}
