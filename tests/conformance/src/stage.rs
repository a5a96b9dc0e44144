//! The stage for scenarios: a cluster of real servers with fault points, behind proxies that can drop messages.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use d_engine_client::{Client, Consistency, KeyRange, KeyValue, Revision, TlsOptions};
use d_engine_proto::v1;
use d_engine_tests::cluster::balancer::{Balancer, BalancerKind};
use d_engine_tests::cluster::{Cluster, LeaderTerm, Shape};
use d_engine_tests::faults::proxy::{Proxy, ProxyFault, Way};
use d_engine_tests::wait;
use serde_json::{Value, json};

use crate::embedded::Learners;
use crate::scenario::{self, Kind, Open};
use crate::users;

/// Timeout of calls that must not run out of time, however busy the machine is.
const LONG_MS: u64 = 40_000;

/// A long lease, so that a busy machine causes no unexpected elections, and idle servers have little to do.
const LEASE: &str = "[raft.read_consistency]\nlease_duration_ms = 1000\n";

/// See the module's description.
#[derive(Debug)]
pub struct Stage {
    kind: Kind,
    /// The only way of the drivers to the cluster, if there is one.
    balancer: Option<Balancer>,
    cluster: Cluster,
    certificates: Option<PathBuf>,
    /// `None` unless the drivers embed an engine.
    learners: Option<Learners>,
    /// The runner's own client.
    client: Client,
    /// Whether the user of the drivers has lost its permissions.
    denied: bool,
    /// Fault points that may still be armed.
    armed: Vec<String>,
    /// How many calls had arrived at the nodes when the scenario began.
    arrived: BTreeMap<String, usize>,
}

impl Stage {
    /// Starts a cluster; `embedded`: drivers join it as learners.
    ///
    /// # Errors
    /// What keeps it from starting. If the cluster itself does not start, this panics instead.
    pub async fn start(kind: Kind, embedded: bool, balancer: Option<BalancerKind>) -> Result<Self, String> {
        let narrow = "[raft.backpressure]\nmax_pending_bytes = 4194304\n\
                      [raft.snapshot]\nmax_log_entries_before_snapshot = 20\nretained_log_entries = 1\n";
        let (nodes, extra) = match kind {
            Kind::Three => (3, LEASE.to_owned()),
            Kind::Narrow => (1, format!("{LEASE}{narrow}")),
            Kind::Full => (1, format!("{LEASE}[store]\nmax_bytes = 1\n")),
            // Its configuration is written once the certificates exist.
            Kind::Tls => (1, String::new()),
            Kind::Users => (1, LEASE.to_owned()),
        };
        let proxied = matches!(kind, Kind::Three | Kind::Narrow);
        let shape = Shape { nodes, extra, proxied, faulty: true, ..Shape::default() };
        let mut cluster = Cluster::prepare(shape).await;
        let certificates = if kind == Kind::Tls { Some(certify(&cluster).await?) } else { None };
        let balancer = match balancer {
            Some(balancer) => Some(Balancer::start(balancer, &mut cluster).await),
            None => None,
        };
        // An embedded engine joins as a learner.
        if embedded && nodes == 1 {
            cluster.node(1).accepts_members();
        }
        cluster.start_all().await;
        let client = connect(kind, &cluster, certificates.as_deref())?;
        if kind == Kind::Users {
            users::enable(&client).await?;
            std::fs::write(users::password_file(&cluster), users::DRIVER).map_err(|error| error.to_string())?;
        }
        let learners = embedded.then(Learners::default);
        Ok(Self {
            kind,
            balancer,
            cluster,
            certificates,
            learners,
            client,
            denied: false,
            armed: Vec::new(),
            arrived: BTreeMap::new(),
        })
    }

    /// The options with which a driver opens a client.
    ///
    /// # Errors
    /// When the configuration of an embedded engine cannot be written, or a certificate cannot be read.
    pub fn opening(&self, open: &Open) -> Result<Value, String> {
        let addresses = self.cluster.addresses();
        let nodes: Vec<u32> =
            if open.nodes.is_empty() { (1..).take(addresses.len()).collect() } else { open.nodes.clone() };
        let endpoints = nodes.iter().map(|node| match node.checked_sub(1) {
            Some(index) => addresses.get(index as usize).cloned().unwrap_or_default(),
            // An address on the same host without a listener.
            None => format!("{}:9", self.cluster.nodes()[0].address.ip()),
        });
        let mut with = json!({
            "endpoints": endpoints.collect::<Vec<_>>(),
            "call_timeout_ms": if open.call_timeout_ms == 0 { LONG_MS } else { open.call_timeout_ms },
        });
        if let Some(balancer) = &self.balancer {
            with["endpoints"] = json!([balancer.address.to_string()]);
        }
        if self.kind == Kind::Users {
            with["user"] = users::DRIVER.into();
            if open.secrets {
                with["password_file"] = users::password_file(&self.cluster).display().to_string().into();
            } else {
                with["password"] = users::DRIVER.into();
            }
        }
        if open.connect {
            with["connect"] = true.into();
        }
        if open.only_endpoints {
            with["only_endpoints"] = true.into();
        }
        if open.follow_restore {
            with["follow_restore"] = true.into();
        }
        if open.without_session {
            with["without_session"] = true.into();
        }
        if let Some(learners) = &self.learners {
            with["engine"] = learners.configure(&self.cluster, LEASE)?.display().to_string().into();
        }
        if let Some(certificates) = &self.certificates {
            let strange = certificates.join("../../strange/certificates");
            let file = |directory: &Path, name: &str| directory.join(name).display().to_string();
            let identity = |directory| (file(directory, "client.pem"), file(directory, "client.key"));
            let (ca, (cert, key)) = match &*open.tls {
                "none" => return Ok(with),
                "trusts" => (file(certificates, "peer-ca.pem"), <_>::default()),
                "trusts_another" => (file(&strange, "peer-ca.pem"), identity(certificates)),
                "shows_another" => (file(certificates, "peer-ca.pem"), identity(&strange)),
                "guest" => {
                    let guest = (file(certificates, "guest.pem"), file(certificates, "guest.key"));
                    (file(certificates, "peer-ca.pem"), guest)
                }
                _ => (file(certificates, "peer-ca.pem"), identity(certificates)),
            };
            let text = |path: &str| std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
            with["tls"] = if open.secrets {
                json!({ "ca_pem": text(&ca)?, "cert_pem": text(&cert)?, "key_pem": text(&key)? })
            } else {
                json!({ "ca_file": ca, "cert_file": cert, "key_file": key })
            };
        }
        Ok(with)
    }

    /// Waits for a leader, and remembers the present counts, so that calls of the scenario can be told apart.
    pub async fn begin(&mut self) {
        self.leader_term().await;
        self.arrived = self.counts().await;
    }

    /// The current leader and its term.
    pub async fn leader_term(&self) -> LeaderTerm {
        if matches!(self.kind, Kind::Tls | Kind::Users) {
            return LeaderTerm { leader: self.cluster.leader(&[]).await, term: 0 };
        }
        self.cluster.leader_term().await
    }

    fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.cluster.nodes().iter().filter_map(|node| node.proxy.as_ref())
    }

    /// Arms a fault point of the leader.
    pub async fn fault(&mut self, fault: &scenario::Fault) {
        let leader = self.leader_term().await.leader;
        self.armed.push(fault.at.clone());
        self.cluster.node_mut(leader).faults().arm(&fault.at, fault.times, &fault.does).await;
    }

    /// Disturbs a message.
    ///
    /// # Errors
    /// When there is no such disturbance.
    pub async fn mishap(&self, mishap: &scenario::ProxyFault, about: &str) -> Result<(), String> {
        let way = match &*mishap.way {
            "request" => Way::Request,
            "answer" => Way::Answer,
            other => return Err(format!("no way: {other}")),
        };
        let is = match &*mishap.is {
            "reset" => ProxyFault::Reset,
            "truncate" => ProxyFault::Truncate,
            "black hole" => ProxyFault::BlackHole,
            "half open" => ProxyFault::HalfOpen,
            "goaway" => ProxyFault::GoAway,
            "goaway later" => ProxyFault::GoAwayLater,
            "refuse stream" => ProxyFault::RefuseStream,
            other => return Err(format!("no mishap: {other}")),
        };
        let leader = self.leader_term().await.leader;
        if let Some(proxy) = &self.cluster.node(leader).proxy {
            proxy.plan_fault(way, about, is);
        }
        Ok(())
    }

    /// Whether the proxies see a request with these bytes during `work`.
    pub async fn sees<T>(&self, bytes: &str, work: impl Future<Output = T>) -> (bool, T) {
        // A proxy counts its faults, and this one does nothing.
        let count = || self.proxies().map(Proxy::cancel_planned_fault).sum::<usize>();
        let before = count();
        self.proxies().for_each(|proxy| proxy.plan_fault(Way::Request, bytes, ProxyFault::Delay(Duration::ZERO)));
        let result = work.await;
        (count() > before, result)
    }

    /// Breaks every connection.
    pub fn cut(&self) {
        self.proxies().for_each(Proxy::cut);
    }

    /// Stops the proxies of these nodes from listening, and lets the others listen.
    pub async fn unreachable(&self, unreachable: &[u32]) {
        for node in self.cluster.nodes() {
            let Some(proxy) = &node.proxy else { continue };
            if unreachable.contains(&node.id) {
                proxy.refuse().await;
                proxy.cut();
            } else {
                proxy.accept().await;
            }
        }
    }

    /// Moves leadership to another node.
    pub async fn depose(&mut self) {
        let leader_term = self.leader_term().await;
        let point = "received/Delete".to_owned();
        self.cluster.node_mut(leader_term.leader).faults().arm(&point, 1, "step-down").await;
        self.armed.push(point);
        let leader = self.cluster.node(leader_term.leader).direct(wait::TIMEOUT);
        let request = leader.timed(v1::DeleteRequest { key: "nobody".into(), ..v1::DeleteRequest::default() });
        // The node does not lead any more by then.
        let _ = leader.kv().delete(request).await;
        wait::until("another leader", wait::TIMEOUT, || async {
            (self.leader_term().await != leader_term).then_some(())
        })
        .await;
    }

    /// Kills the leader.
    pub async fn kill_leader(&mut self) {
        let leader = self.leader_term().await.leader;
        self.cluster.node_mut(leader).kill();
    }

    /// Starts every node that does not run.
    pub async fn start_all(&mut self) {
        self.cluster.accept_exits();
        self.cluster.start_all().await;
    }

    /// Takes all permissions from the user of the drivers, until the scenario ends.
    ///
    /// # Errors
    /// That of the client.
    pub async fn deny(&mut self) -> Result<(), String> {
        self.denied = true;
        users::deny(&self.client).await
    }

    pub(crate) async fn permit(&mut self) -> Result<(), String> {
        users::permit(&self.client).await?;
        self.denied = false;
        Ok(())
    }

    pub(crate) async fn back_up(&self) -> Result<(), String> {
        users::back_up(&self.cluster).await
    }

    /// Restores the cluster from its backup.
    ///
    /// # Errors
    /// The output of the command that failed.
    pub async fn restore(&mut self) -> Result<(), String> {
        users::restore(&mut self.cluster).await?;
        self.client = connect(self.kind, &self.cluster, None)?;
        Ok(())
    }

    /// Writes keys without the proxies, one after the other.
    ///
    /// # Errors
    /// That of the client.
    pub async fn write(&self, keys: Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), String> {
        // A client, because the leader may change between two keys.
        let client = self.unproxied_client()?;
        for (key, value) in keys {
            client.put(key, value).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// A client that reaches the nodes even while the drivers cannot.
    pub(crate) fn unproxied_client(&self) -> Result<Client, String> {
        let addresses: Vec<String> = self.cluster.nodes().iter().map(|node| node.address.to_string()).collect();
        let mut client = Client::builder().endpoints(addresses).only_endpoints(true).call_timeout(wait::TIMEOUT);
        if self.kind == Kind::Users {
            client = client.user(users::ROOT).password(users::ROOT);
        }
        client.default_consistency(Consistency::Linearizable).build().map_err(|error| error.to_string())
    }

    pub(crate) async fn keep_history(&self, prefix: Vec<u8>) -> Result<(), String> {
        let day = Duration::from_secs(24 * 3600);
        self.client.keep_history(prefix, day).await.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Compacts the history before a revision, on every node.
    ///
    /// # Errors
    /// That of the client.
    pub async fn compact(&self, revision: u64) -> Result<(), String> {
        self.client.compact(Revision(revision)).await.map_err(|error| error.to_string())?;
        // A node that lags behind has not compacted yet.
        for node in self.cluster.nodes() {
            let node = node.direct(wait::TIMEOUT);
            wait::until("every node to forget it", wait::TIMEOUT, || async {
                node.at(revision.saturating_sub(1)).await.is_err().then_some(())
            })
            .await;
        }
        if let Some(learners) = &self.learners {
            let status = self.cluster.nodes()[0].direct(wait::TIMEOUT).status().await;
            let index = status.map_err(|error| error.to_string())?.applied_index;
            learners.wait_until_applied(&self.cluster, &self.client, index).await;
        }
        Ok(())
    }

    /// All keys below a prefix. No fault may be active.
    ///
    /// # Errors
    /// That of the client.
    pub async fn state(&self, prefix: &[u8]) -> Result<Vec<KeyValue>, String> {
        self.client.range(KeyRange::prefix(prefix.to_vec())).all().await.map_err(|error| error.to_string())
    }

    /// How many calls of this method have arrived at the nodes since the scenario began, once there are at least
    /// `least`.
    ///
    /// # Panics
    /// When there never are.
    pub async fn arrived(&mut self, method: &str, least: usize) -> usize {
        let point = format!("received/{method}");
        let before = self.arrived.get(&point).copied().unwrap_or_default();
        let begun = Instant::now();
        loop {
            let arrived = self.counts().await.get(&point).copied().unwrap_or_default().saturating_sub(before);
            if arrived >= least {
                return arrived;
            }
            assert!(begun.elapsed() < wait::TIMEOUT, "{arrived} calls of {method} came to the nodes, not {least}");
            wait::pass(Duration::from_millis(10)).await;
        }
    }

    async fn counts(&mut self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        let ids: Vec<u32> = self.cluster.nodes().iter().map(|node| node.id).collect();
        for id in ids {
            let runs = self.cluster.node(id).runs();
            let faults = self.cluster.node_mut(id).faults();
            if runs {
                // Its answer comes after all earlier reports.
                faults.disarm("received/Nothing").await;
            }
            for method in ["Put", "Get", "Txn", "Delete", "CompareAndSwap", "Increment"] {
                let point = format!("received/{method}");
                *counts.entry(point.clone()).or_default() += faults.reached(&point);
            }
        }
        counts
    }

    /// Removes all faults, for the next scenario.
    pub async fn heal(&mut self) {
        for proxy in self.proxies() {
            proxy.cancel_planned_fault();
            proxy.accept().await;
        }
        self.cluster.accept_exits();
        let ids: Vec<u32> = self.cluster.nodes().iter().map(|node| node.id).collect();
        let armed = std::mem::take(&mut self.armed);
        for id in ids.into_iter().filter(|id| self.cluster.node(*id).runs()).collect::<Vec<_>>() {
            for point in &armed {
                self.cluster.node_mut(id).faults().disarm(point).await;
            }
        }
        self.start_all().await;
        self.denied = self.denied && users::permit(&self.client).await.is_err();
        self.leader_term().await;
    }
}

/// Builds the runner's own client.
fn connect(kind: Kind, cluster: &Cluster, certificates: Option<&Path>) -> Result<Client, String> {
    let mut client = Client::builder().endpoints(cluster.addresses()).default_consistency(Consistency::Linearizable);
    if let Some(certificates) = certificates {
        let file = |name| certificates.join(name);
        let tls = TlsOptions::new().ca_file(file("peer-ca.pem"));
        client = client.tls(tls.identity_files(file("client.pem"), file("client.key")));
    }
    if kind == Kind::Users {
        client = client.user(users::ROOT).password(users::ROOT);
    }
    client.call_timeout(Duration::from_millis(LONG_MS)).build().map_err(|error| error.to_string())
}

/// Runs a command on a thread of its own, because the proxies of all stages run on this runtime.
pub(crate) async fn execute(mut command: Command) -> Result<(), String> {
    let shown = format!("{command:?}");
    match tokio::task::spawn_blocking(move || command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        failed => Err(format!("{shown}: {failed:?}")),
    }
}

/// Creates certificates of an authority, in a directory of their own.
async fn make_certificates(cluster: &Cluster, authority: &str) -> Result<PathBuf, String> {
    let directory = cluster.directory().join(authority);
    std::fs::create_dir(&directory).map_err(|error| error.to_string())?;
    for arguments in [&["all"][..], &["client", "guest"]] {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/tls/make-certificates");
        let mut command = Command::new(script);
        command.args(arguments).current_dir(&directory);
        command.env("HOSTS", format!("localhost {}", cluster.nodes()[0].address.ip()));
        execute(command).await?;
    }
    Ok(directory.join("certificates"))
}

/// Gives every node a certificate, and creates some for clients: valid ones, and ones of an unknown authority.
async fn certify(cluster: &Cluster) -> Result<PathBuf, String> {
    let certificates = make_certificates(cluster, "known").await?;
    make_certificates(cluster, "strange").await?;
    let access_file = certificates.join("access.toml");
    let access = "[client]\nadmin = true\n[guest]\nwrite = [\"guest/\"]\n";
    std::fs::write(&access_file, access).map_err(|error| error.to_string())?;
    let members = cluster.members();
    for node in cluster.nodes() {
        let file = |name: &str| certificates.join(name);
        let tls = format!(
            "{LEASE}[tls]\ncert_file = {:?}\nkey_file = {:?}\nclient_ca_file = {:?}\npeer_ca_file = {:?}\n\
             peer_name = \"peer.d-engine\"\naccess_file = {access_file:?}\n",
            file(&format!("n{}.pem", node.id)),
            file(&format!("n{}.key", node.id)),
            file("client-ca.pem"),
            file("peer-ca.pem"),
        );
        node.write_config(&members, &tls);
    }
    Ok(certificates)
}
