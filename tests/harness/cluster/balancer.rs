//! Real load balancers in front of a cluster, with the configurations that the documentation shows.

use std::net::SocketAddr;
use std::path::Path;

use super::Cluster;
use super::process::{Process, bound_to_this_thread};
use crate::wait;

const PAGE: &str = "docs/operating/load-balancers.md";
/// On the cluster's own loopback address. Nothing listens on the ports just above it.
const PORT: u16 = 9480;

/// The program that balances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalancerKind {
    /// Chooses a member for each TCP connection.
    Haproxy,
    /// Chooses a member for each HTTP/2 stream.
    Nginx,
}

/// A running load balancer. Killed on drop.
#[derive(Debug)]
pub struct Balancer {
    /// Where clients connect.
    pub address: SocketAddr,
    _process: Process,
}

impl Balancer {
    /// Starts a prepared cluster of up to three members, and a balancer in front of it. The members advertise addresses
    /// that clients cannot reach.
    ///
    /// # Panics
    /// When the balancer does not start.
    pub async fn start(kind: BalancerKind, cluster: &mut Cluster) -> Self {
        let address = SocketAddr::new(cluster.nodes()[0].address.ip(), PORT);
        for (node, port) in cluster.nodes().iter().zip(PORT + 1..) {
            node.advertise(&SocketAddr::new(address.ip(), port).to_string());
        }
        cluster.start_all().await;

        let name = if kind == BalancerKind::Haproxy { "haproxy" } else { "nginx" };
        let (mut text, file) = (configuration(name, address, cluster), cluster.directory().join("balancer.conf"));
        let mut command = bound_to_this_thread(Path::new(name));
        if kind == BalancerKind::Haproxy {
            text = format!("global\n maxconn 400\n{text}");
            command.args(["-db", "-f"]).arg(&file);
        } else {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};"));
            text = format!(
                "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {}\n{text} }}",
                paths.concat()
            );
            command.args(["-e", "stderr", "-p"]).arg(cluster.directory()).arg("-c").arg(&file);
        }
        std::fs::write(&file, text).expect("the configuration can be written");
        let mut process = Process::start(command, &cluster.directory().join("balancer.log"));
        wait::until("the balancer to listen", wait::TIMEOUT, || {
            assert!(process.ended().is_none(), "{name} has exited: {}", process.output());
            async move { tokio::net::TcpStream::connect(address).await.ok() }
        })
        .await;
        Self { address, _process: process }
    }
}

/// The page's block in this language, with the addresses of the cluster.
fn configuration(language: &str, address: SocketAddr, cluster: &Cluster) -> String {
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(PAGE)).expect("the page");
    let block = page.split("```").find_map(|block| block.strip_prefix(language)).expect("a block in this language");
    let mut text = block.replace(" 10.0.0.10:9081", &format!(" {address}"));
    for (node, address) in cluster.nodes().iter().zip(cluster.addresses()) {
        text = text.replace(&format!(" 10.0.0.{}:9081", node.id), &format!(" {address}"));
        let check = |port| format!("{address} check port {port}");
        text = text.replace(&check(9181), &check(node.http_address.port()));
    }
    // A smaller cluster lacks some of the page's members.
    text.split_inclusive('\n').filter(|line| !line.contains(" 10.0.0.")).collect()
}
