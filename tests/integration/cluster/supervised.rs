//! What a node that loads its data reports to Kubernetes, systemd and the like, for as long as that takes.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::{Cluster, Shape, http};
use d_engine_tests::wait;
use tokio::net::UnixDatagram;

/// A file that a node has to read at its start, and whose content is held back.
struct Unread {
    path: PathBuf,
    content: Vec<u8>,
}

impl Unread {
    fn below(directory: &Path) -> Self {
        let find = Command::new("find").arg(directory).args(["-name", "FORMAT"]).output().unwrap();
        let path = PathBuf::from(String::from_utf8(find.stdout).unwrap().lines().next().expect("a file FORMAT"));
        let content = std::fs::read(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        Self { path, content }
    }

    /// Replaces the pipe with the original file.
    fn restore(&self) {
        std::fs::remove_file(&self.path).unwrap();
        std::fs::write(&self.path, &self.content).unwrap();
    }

    /// Supplies the content to the waiting reader, and to all later ones.
    async fn supply(self) {
        let written = tokio::task::spawn_blocking(move || {
            let mut pipe = File::create(&self.path)?;
            self.restore();
            pipe.write_all(&self.content)
        });
        tokio::time::timeout(wait::TIMEOUT, written).await.expect("somebody reads it").unwrap().unwrap();
    }
}

/// The socket to which node 1 reports, as to systemd, once its environment names it.
fn notify_socket(cluster: &Cluster) -> PathBuf {
    cluster.directory().join("notify")
}

/// Waits until a node reports to `systemd` that it has started.
async fn started(systemd: &UnixDatagram) {
    let mut message = [0; 16];
    let received = tokio::time::timeout(wait::TIMEOUT, systemd.recv(&mut message)).await;
    let length = received.expect("systemd is told in time").unwrap();
    assert_eq!(&message[..length], b"READY=1");
}

/// A cluster of one node that is loading a key, as its probes say.
async fn loading() -> (Cluster, Unread) {
    // A node that is ready stays so, however busy the machine is.
    let extra = "[raft.read_consistency]\nlease_duration_ms = 8000\n".to_owned();
    let mut cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    cluster.node(1).direct(wait::TIMEOUT).put("key", "value").await.unwrap();
    cluster.node_mut(1).stop().await;
    let unread = Unread::below(&cluster.node(1).data().join("state"));
    let socket = notify_socket(&cluster);
    cluster.node_mut(1).set_environment("NOTIFY_SOCKET", socket);
    cluster.node_mut(1).start();
    let address = cluster.node(1).http_address;
    wait::until("the node to say that it lives", wait::TIMEOUT, || async {
        matches!(http::get(address, "/health").await, Ok((200, _))).then_some(())
    })
    .await;
    for path in ["/ready", "/primary", "/replica", "/metrics"] {
        let (code, answer) = http::get(address, path).await.unwrap();
        assert!(code == 503 && answer.contains("is loading its data"), "{path}: {code} {answer}");
    }
    (cluster, unread)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_loads_its_data_is_alive_and_not_ready() {
    let (cluster, unread) = loading().await;
    // Whatever the node has reported before this would be lost.
    let systemd = UnixDatagram::bind(notify_socket(&cluster)).unwrap();
    unread.supply().await;
    started(&systemd).await;
    let (code, answer) = http::get(cluster.node(1).http_address, "/ready").await.unwrap();
    assert_eq!(code, 200, "{answer}");
    let found = cluster.node(1).direct(wait::TIMEOUT).get("key", Consistency::Linearizable, 0).await.unwrap();
    assert_eq!(&found.kv.unwrap().value[..], b"value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_told_to_stop_while_it_loads_its_data_does_not_load_it_first() {
    let (mut cluster, unread) = loading().await;
    cluster.node_mut(1).stop().await;
    unread.restore();
    cluster.start_all().await;
}

/// systemd would not return to the script that starts one node after another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_waits_for_the_other_members_counts_as_started() {
    let mut cluster = Cluster::prepare(Shape::default()).await;
    let socket = notify_socket(&cluster);
    let systemd = UnixDatagram::bind(&socket).unwrap();
    cluster.node_mut(1).set_environment("NOTIFY_SOCKET", socket);
    cluster.node_mut(1).start();
    started(&systemd).await;
}
