//! The server binary of the last release, which `make upgrade` builds.

use std::path::{Path, PathBuf};

use d_engine_tests::cluster::{Cluster, Shape};

pub(crate) fn released() -> PathBuf {
    std::env::var_os("RELEASED_D_ENGINE").expect("the server of a release").into()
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
