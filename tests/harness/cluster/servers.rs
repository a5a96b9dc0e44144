//! A cluster of real server processes in directories of its own.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use d_engine_client::Client;
use tempfile::TempDir;

use crate::cluster::endpoints::Endpoints;
use crate::cluster::http;
use crate::cluster::network::{End, PrivateNetwork};
use crate::cluster::node::Node;
use crate::faults::disk::Disk;
use crate::faults::dns::{self, Dns};
use crate::faults::nemesis::FaultScope;
use crate::faults::proxy::Proxy;
use crate::faults::wall_clock::WallClock;
use crate::wait;

/// A node's port for clients and peers, minus its id.
pub const GRPC_PORT: u16 = 9080;
/// A node's port for HTTP, minus its id.
pub const HTTP_PORT: u16 = 9180;

/// The leader and its term. A term has only one leader, so if two of these are equal, the node has led all the time
/// between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    /// The leader.
    pub leader: u32,
    /// Its term.
    pub term: u64,
}

/// The settings of a cluster.
#[derive(Debug)]
pub struct Shape {
    /// Number of nodes, all voters, with ids from 1.
    pub nodes: u32,
    /// TOML added to the end of every node's configuration.
    pub extra: String,
    /// The leader lease, and with it the election timeouts, unless `extra` sets one. `None` keeps the server's default,
    /// with which a loaded machine can be without a leader for a minute.
    pub lease: Option<Duration>,
    /// A network in which links can be cut; without it the nodes share a loopback address.
    pub network: Option<PrivateNetwork>,
    /// With it, the nodes know each other and themselves by host name.
    pub dns: Option<Dns>,
    /// Whether clients reach the nodes only through proxies that can lose answers.
    pub proxied: bool,
    /// Whether the nodes have fault points: see [`crate::faults::faulty`].
    pub faulty: bool,
    /// The size of the disk that each node has for itself, in mebibytes; without it they share the machine's. Needs
    /// mounts of one's own, like a network.
    pub disks: Option<u32>,
    /// Whether each node has a wall clock of its own.
    pub wall_clocks: bool,
    /// Whether each node is an application that embeds the engine, and prints when it believed to lead: see
    /// [`crate::checkers::claim::Claim`].
    pub embedding: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            nodes: 3,
            extra: String::new(),
            lease: Some(Duration::from_secs(1)),
            network: None,
            dns: None,
            proxied: false,
            faulty: false,
            disks: None,
            wall_clocks: false,
            embedding: false,
        }
    }
}

impl Shape {
    /// Three nodes with the server's default timeouts, for measurements and for tests of those timeouts.
    #[must_use]
    pub fn production() -> Self {
        Self { lease: None, ..Self::default() }
    }
}

/// A cluster. When the test fails, its directory is kept and named.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    network: Option<PrivateNetwork>,
    dns: Option<Dns>,
    disks: Vec<Disk>,
    wall_clocks: Vec<WallClock>,
    // Dropped after the disks, which are mounted in it.
    directory: Option<TempDir>,
}

impl Cluster {
    /// Starts a cluster of `nodes` voters on loopback and waits until each is ready.
    pub async fn start(nodes: u32) -> Self {
        Self::start_with(Shape { nodes, ..Shape::default() }).await
    }

    /// Starts a cluster with these settings and waits until each node is ready.
    pub async fn start_with(shape: Shape) -> Self {
        let mut cluster = Self::prepare(shape).await;
        cluster.start_all().await;
        cluster
    }

    /// Writes the configurations; starts nothing yet.
    pub async fn prepare(shape: Shape) -> Self {
        let directory = tempfile::Builder::new().prefix("d-engine-test-").tempdir().expect("a temporary directory");
        let loopback = if shape.network.is_some() { Ipv4Addr::LOCALHOST } else { free_loopback(shape.nodes) };
        let ids = 1..=shape.nodes;
        let mut nodes: Vec<Node> = ids
            .map(|id| {
                let (ip, port) = match shape.network {
                    Some(_) => (End::Node(id).address(), 0),
                    None => (loopback, id as u16),
                };
                let directory = directory.path().join(format!("n{id}"));
                std::fs::create_dir(&directory).expect("an empty temporary directory");
                let [address, http_address] = [GRPC_PORT, HTTP_PORT].map(|base| SocketAddr::from((ip, base + port)));
                Node::new(id, address, http_address, directory, &shape)
            })
            .collect();
        if shape.proxied {
            let ip = if shape.network.is_some() { End::Clients.address() } else { loopback };
            for node in &mut nodes {
                node.proxy = Some(Proxy::start(ip, node.address).await);
            }
        }
        let members: Vec<(u32, SocketAddr)> = nodes.iter().map(|node| (node.id, node.address)).collect();
        for node in &mut nodes {
            node.write_config(&members, &shape.extra);
        }
        let disks = match shape.disks {
            Some(mebibytes) => nodes.iter().map(|node| Disk::in_file(&node.data(), mebibytes)).collect(),
            None => Vec::new(),
        };
        let wall_clocks = match shape.wall_clocks {
            true => nodes.iter_mut().map(|node| WallClock::give(node, directory.path())).collect(),
            false => Vec::new(),
        };
        let (network, dns, directory) = (shape.network, shape.dns, Some(directory));
        let cluster = Self { nodes, network, dns, disks, wall_clocks, directory };
        if cluster.dns.is_some() {
            cluster.configure_names();
            cluster.publish_names();
        }
        cluster
    }

    fn configure_names(&self) {
        for node in &self.nodes {
            let mut config = std::fs::read_to_string(node.config()).expect("it has a configuration");
            for (id, address) in self.members() {
                config = config.replace(&address.to_string(), &self.member_address(id));
            }
            std::fs::write(node.config(), config).expect("the configuration can be written");
        }
    }

    /// The `host:port` by which the other nodes know this one.
    #[must_use]
    pub fn member_address(&self, id: u32) -> String {
        let address = self.node(id).address;
        match self.dns {
            Some(_) => format!("{}:{}", dns::host_name(id), address.port()),
            None => address.to_string(),
        }
    }

    /// The DNS that resolves the nodes' names.
    ///
    /// # Panics
    /// If the cluster was prepared without one.
    #[must_use]
    pub fn dns(&self) -> &Dns {
        self.dns.as_ref().expect("the cluster was prepared with DNS")
    }

    /// Makes DNS resolve each node's name to its address.
    pub fn publish_names(&self) {
        self.dns().publish(self.nodes.iter().map(|node| (node.id, node.address.ip())));
    }

    /// Waits until every node has saved the addresses of all nodes, so that it can restart without DNS.
    pub async fn until_addresses_are_saved(&self) {
        for file in self.nodes.iter().map(|node| node.data().join("PEER_ADDRESSES")) {
            wait::until("the addresses to be saved", wait::TIMEOUT, || async {
                (std::fs::read_to_string(&file).ok()?.lines().count() == self.nodes.len()).then_some(())
            })
            .await;
        }
    }

    /// Starts every node that does not run and waits until all are ready.
    pub async fn start_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.runs()) {
            node.start();
        }
        for node in &mut self.nodes {
            node.ready().await;
        }
    }

    /// Sends SIGKILL to every node that runs.
    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().filter(|node| node.runs()).for_each(Node::kill);
    }

    /// Sends SIGTERM to every node that runs, one after the other, and waits for the end of each.
    pub async fn stop_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.runs()) {
            node.stop().await;
        }
    }

    /// The nodes, by ascending id.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes as their configurations list them.
    #[must_use]
    pub fn members(&self) -> Vec<(u32, SocketAddr)> {
        self.nodes.iter().map(|node| (node.id, node.address)).collect()
    }

    /// The node of this id.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn node(&self, id: u32) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("a node of the cluster")
    }

    /// The node of this id, to do something to it.
    ///
    /// # Panics
    /// When there is none.
    pub fn node_mut(&mut self, id: u32) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a node of the cluster")
    }

    /// The network whose links can be cut, if the cluster has one.
    #[must_use]
    pub fn network(&self) -> Option<&PrivateNetwork> {
        self.network.as_ref()
    }

    /// The disk of this node, if the cluster was prepared with some.
    pub fn disk_mut(&mut self, id: u32) -> Option<&mut Disk> {
        self.disks.get_mut(id as usize - 1)
    }

    /// The wall clock of this node, if the cluster was prepared with some.
    #[must_use]
    pub fn wall_clock(&self, id: u32) -> Option<&WallClock> {
        self.wall_clocks.get(id as usize - 1)
    }

    /// The kinds of fault that the nemesis can inject into this cluster.
    #[must_use]
    pub fn fault_scope(&self) -> FaultScope {
        FaultScope {
            network: self.network.is_some(),
            packets: self.network.as_ref().is_some_and(PrivateNetwork::can_throttle),
            dns: self.dns.is_some(),
            load: true,
            disks: !self.disks.is_empty(),
            wall_clocks: !self.wall_clocks.is_empty(),
        }
    }

    /// Where clients reach it: through the proxies, if there are some.
    #[must_use]
    pub fn endpoints(&self) -> Endpoints {
        Endpoints { clients: self.addresses(), nodes: self.nodes.iter().map(Node::endpoint).collect() }
    }

    /// The addresses for clients, as `host:port`: those of the proxies, if there are some.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let address = |node: &Node| node.proxy.as_ref().map_or(node.address, Proxy::address).to_string();
        self.nodes.iter().map(address).collect()
    }

    /// A client of all nodes, with this timeout for each call. Must be called within a runtime.
    #[must_use]
    pub fn client(&self, call_timeout: Duration) -> Client {
        self.endpoints().client(call_timeout)
    }

    /// Where the cluster keeps its files.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().expect("kept until dropped").path()
    }

    /// The node that is leader, once there is one among those that run and are not listed in `except`.
    pub async fn leader(&self, except: &[u32]) -> u32 {
        wait::until("a leader", wait::TIMEOUT, || self.leader_now(except)).await
    }

    /// The node that currently reports to be the leader.
    pub async fn leader_now(&self, except: &[u32]) -> Option<u32> {
        for node in &self.nodes {
            let asked = node.runs() && !except.contains(&node.id);
            if asked && matches!(http::get(node.http_address, "/primary").await, Ok((200, _))) {
                return Some(node.id);
            }
        }
        None
    }

    /// The leader and its term, once all running nodes report the same.
    pub async fn leader_term(&self) -> LeaderTerm {
        wait::until("all nodes to name one leader", wait::TIMEOUT, || async {
            let mut common = None;
            for node in self.nodes.iter().filter(|node| node.runs()) {
                let leader = node.lasting().status().await.ok()?.leader?;
                let leader_term = LeaderTerm { leader: leader.node_id, term: leader.term };
                if *common.get_or_insert(leader_term) != leader_term {
                    return None;
                }
            }
            common
        })
        .await
    }

    /// Checks that every node that should run does.
    ///
    /// # Panics
    /// When one has ended by itself; the message carries its last lines.
    pub fn check_alive(&mut self) {
        self.nodes.iter_mut().for_each(Node::check_alive);
    }

    /// Notes which nodes have ended as intended, so that they can be started again.
    pub fn accept_exits(&mut self) {
        self.nodes.iter_mut().for_each(Node::accept_exits);
    }

    /// Keeps the directory after the test, and returns its path.
    pub fn keep(&mut self) -> PathBuf {
        let directory = self.directory.take().expect("kept until dropped").keep();
        println!("the cluster's files are kept in {}", directory.display());
        directory
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && self.directory.is_some() {
            self.keep();
        }
    }
}

/// A loopback address on which the ports of a cluster are free. On Linux, the whole of 127.0.0.0/8 is this machine, and
/// no other program gets a port there by chance. The address is reserved until this process ends, so no other caller
/// gets it, even while its nodes are down.
///
/// # Panics
/// When none is free.
#[must_use]
pub fn free_loopback(nodes: u32) -> Ipv4Addr {
    /// The port whose listener reserves an address.
    const RESERVATION_PORT: u16 = 9079;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Process ids have 22 bits and 127.0.0.0/8 has 24: tests that run at the same time begin four addresses apart.
    let first = std::process::id() << 2;
    (0..=u8::MAX)
        .map(|_| Ipv4Addr::from(127 << 24 | (first + NEXT.fetch_add(1, Ordering::Relaxed)) & 0x00ff_ffff))
        .filter(|ip| TcpListener::bind((*ip, RESERVATION_PORT)).map(std::mem::forget).is_ok())
        .find(|ip| {
            (1..=nodes as u16)
                .all(|node| [GRPC_PORT, HTTP_PORT].iter().all(|base| TcpListener::bind((*ip, base + node)).is_ok()))
        })
        .expect("a free loopback address")
}
