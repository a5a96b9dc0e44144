//! The phases in which a node starts. Each phase does only what the earlier ones have shown to be safe: a second start
//! of a running node fails at its ports before it touches the data, and a node that could not serve forms no cluster.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use d_engine_common::text;
use d_engine_proto::{NodeId, v1};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::etcd_mode::{self, EtcdDirectory};
use super::ports::{Ports, ServeFuture};
use super::recovered::{RecoveryAction, reject_if_former_cluster_runs};
use super::resources::{CloseHandle, ResourceCloser, Resources};
use super::revocable::RootCause;
use super::{
    Components, Node, NodeError, RequestEngine, ShutdownGuard, auto_id, check, exposure, run_blocking,
    self_replacement, stop_signal,
};
use crate::config::{
    DEFAULT_LISTEN_ADDRESS, InitialClusterState, MemberRole, MemberStatus, RaftNodeConfig, StateMachineConfig,
};
use crate::consensus::{
    AddressBook, Consensus, ConsensusConfig, FormerCluster, PeerServer, SnapshotPolicy, latest_membership,
};
use crate::engine::{CustomAdmin, CustomEngine, Engine, EngineConfig, JwtVerifier, ReadPolicy};
use crate::metrics::Metrics;
use crate::metrics::self_replacement::ReplacementStep;
use crate::monitoring::MonitoredNode;
use crate::state_machine::kv::KvStateMachine;
use crate::state_machine::{StateMachine, check_applied_state_after_open};
use crate::storage::layout::{
    NEW_CLUSTER_FILE, SNAPSHOT_DIRECTORY, effective_data_directory, record_bootstrap_member, record_closed_by_default,
};
use crate::storage::memory_limit::MemoryLimit;
use crate::storage::{FileIoGate, StorageEngine};
use crate::tls::{Exposure, NodeTls, OwnCertificates};

impl Node {
    /// Starts a node on the data that it finds.
    ///
    /// Not an `async fn`: the compiler would compile all of the node's code again for every application that starts a
    /// node, which takes minutes.
    pub(super) fn assemble(
        config: RaftNodeConfig,
        components: Components,
        opens_grpc_port: bool,
    ) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(async move {
            let mut startup = Startup::new(config, &components, opens_grpc_port);
            let mut ports = startup.bind_ports(components.shutdown_guard.clone()).await?;
            // The monitoring port responds from here on, so that a supervisor does not take a node that is loading its
            // data for a dead one.
            let monitored = MonitoredNode::starting(startup.config.cluster.node_id)
                .with_etcd_health_if_configured(&startup.config.etcd);
            let mut monitoring = ports.serve_monitoring(&monitored, &startup.metrics, &startup.stop.subscribe());
            let loaded = while_monitoring(&mut monitoring, startup.load(components)).await?;
            Ok(startup.serve(loaded, ports, &monitored, monitoring))
        })
    }
}

/// The state that the phases share.
struct Startup {
    config: RaftNodeConfig,
    opens_grpc_port: bool,
    has_built_in_components: bool,
    may_quarantine: bool,
    /// Whether the node may deny other hosts, so that the checks of [`exposure`] apply.
    checks_exposure: bool,
    metrics: Arc<Metrics>,
    tls: NodeTls,
    file_io_gate: FileIoGate,
    cause: RootCause,
    stop: watch::Sender<bool>,
}

/// A node's open log and state.
struct Data {
    storage: Arc<dyn StorageEngine>,
    state_machine: Arc<dyn StateMachine>,
    /// The state machine, if it is the key-value store.
    kv: Option<Arc<KvStateMachine>>,
}

/// A node that takes part in its cluster, but serves no gRPC port yet.
struct Loaded {
    request_engine: RequestEngine,
    peer_service: PeerServer,
    close_handle: CloseHandle,
}

impl Startup {
    fn new(config: RaftNodeConfig, components: &Components, opens_grpc_port: bool) -> Self {
        for warning in &config.warnings {
            tracing::warn!("{warning}");
        }
        let metrics = Arc::new(Metrics::for_config(&config));
        if components.was_quarantined {
            metrics.self_replacement.count(ReplacementStep::Quarantined);
        }
        Self {
            opens_grpc_port,
            has_built_in_components: components.are_built_in(),
            may_quarantine: components.are_built_in() && self_replacement::may_quarantine(&config),
            checks_exposure: opens_grpc_port && Exposure::of(&config) != Exposure::AllHosts,
            config,
            metrics,
            tls: NodeTls { clients: None, peers: None },
            file_io_gate: FileIoGate::default(),
            cause: RootCause::default(),
            stop: watch::Sender::new(false),
        }
    }

    async fn bind_ports(&mut self, shutdown_guard: ShutdownGuard) -> Result<Ports, NodeError> {
        let config = &mut self.config;
        // If this node's host name does not resolve now, the node listens on its last known address.
        let address_book = AddressBook::load(&effective_data_directory(&config.cluster.db_root_dir)).await;
        let listen_address = config.cluster.listen_address.as_deref().unwrap_or(DEFAULT_LISTEN_ADDRESS);
        let listen_address = address_book.listen_address(listen_address).await;
        if self.checks_exposure {
            let config = config.clone();
            let check = move || exposure::check_configuration(&config, Some(&address_book));
            run_blocking("checking the addresses", check).await??;
        }
        let ports =
            Ports::bind(config, self.opens_grpc_port.then_some(listen_address.as_str()), shutdown_guard).await?;
        if let Some(warning) = ports.address.and_then(|bound| config.loopback_warning(bound)) {
            tracing::warn!("{warning}");
        }
        config.set_bound_ports(ports.address.map(|it| it.port()), ports.monitoring_address.map(|it| it.port()));
        tracing::info!("{}", config.summary());
        Ok(ports)
    }

    /// The phases between binding the ports and serving them. Etcd mode turns etcd's directory into an ordinary one
    /// first, so no phase depends on the mode.
    async fn load(&mut self, components: Components) -> Result<Loaded, NodeError> {
        // Before the data directory is touched: a node that cannot serve must not form a cluster.
        let jwt_verifier = self.check_files().await?;
        let etcd_directory = match self.config.etcd.mode.is_some() && self.has_built_in_components {
            true => Some(EtcdDirectory::prepare(&self.config, self.tls.peers.clone()).await?),
            false => None,
        };
        let (data, closer) = self.open_data(components).await?;
        let starting = async {
            let has_digest = self.check_data(&data).await?;
            // Before `find_identity` replaces the configured members and state.
            let bootstraps_alone = self.config.bootstraps_alone();
            if let Some(directory) = etcd_directory {
                directory.record_start(data.storage.clone()).await?;
                self.find_identity(&data).await?;
            } else {
                self.find_identity(&data).await?;
                self.record_start().await?;
            }
            let config =
                consensus_config(&self.config, self.opens_grpc_port, bootstraps_alone, self.file_io_gate.clone());
            let (storage, machine) = (data.storage.clone(), data.state_machine.clone());
            let started = Consensus::start(config, storage, machine, self.metrics.clone(), self.tls.peers.clone());
            Ok::<_, NodeError>((started.await?, has_digest))
        };
        let started = AssertUnwindSafe(starting).catch_unwind().await;
        match started.unwrap_or(Err(NodeError::Panicked { what: "node startup" })) {
            Ok(((consensus, peer_service), has_digest)) => {
                let request_engine = self.start_engine(consensus, data, jwt_verifier, has_digest)?;
                let close_handle = closer.spawn_close_task(request_engine.clone());
                Ok(Loaded { request_engine, peer_service, close_handle })
            }
            Err(error) => {
                let _ = closer.close().await;
                Err(self.cause.replace_secondary_error(error))
            }
        }
    }

    /// Loads the certificates and the JWT keys, and runs the checks that need no open data.
    async fn check_files(&mut self) -> Result<Option<JwtVerifier>, NodeError> {
        let config = &self.config;
        if self.checks_exposure && self.has_built_in_components {
            let config = config.clone();
            run_blocking("checking the data", move || exposure::check_files(&config)).await??;
        }
        if config.tls.is_on() || config.peer.cert_file.is_some() {
            let (config, metrics) = (config.clone(), self.metrics.clone());
            self.tls = run_blocking("reading the certificates", move || load_tls(&config, &metrics)).await??;
        }
        let jwt_verifier = check::load_jwt_verifier(config, self.file_io_gate.clone())?;
        check::audit_file_is_writable(config)?;
        check::member_directory_is_readable(&config.cluster.db_root_dir)?;
        Ok(jwt_verifier)
    }

    /// Opens the log and the state. From here on, `cluster.db_root_dir` is the directory that holds them.
    async fn open_data(&mut self, components: Components) -> Result<(Data, ResourceCloser), NodeError> {
        if let Some(warning) = check::data_directory_is_usable(&self.config.cluster.db_root_dir)? {
            tracing::warn!("{warning}");
        }
        self.config.cluster.db_root_dir = effective_data_directory(&self.config.cluster.db_root_dir);
        let (config, gate, cause) = (self.config.clone(), self.file_io_gate.clone(), self.cause.clone());
        let open = move || Resources::open(&config, components, gate, &cause);
        let (resources, kv) = run_blocking("opening the data directories", open).await??;
        let data = Data { storage: resources.storage.clone(), state_machine: resources.state_machine.clone(), kv };
        Ok((data, ResourceCloser::new(resources)))
    }

    /// Runs the checks that need the open data. Returns whether the state machine is a custom one with a digest.
    async fn check_data(&self, data: &Data) -> Result<bool, NodeError> {
        let mut has_digest = false;
        if data.kv.is_none() {
            check_applied_state_after_open(&data.state_machine.applied())?;
            has_digest = offers_digest(&self.config, data.state_machine.clone()).await?;
        }
        if self.checks_exposure {
            let (config, log, machine, kv) =
                (self.config.clone(), data.storage.clone(), data.state_machine.clone(), data.kv.clone());
            let check = move || exposure::check_data(&config, &*log, &*machine, kv.as_deref());
            run_blocking("reading the members", check).await??;
        }
        Ok(has_digest)
    }

    /// Checks that a node whose data comes from disaster recovery may run at its address, and finds the ID of a node
    /// with `cluster.auto_node_id`.
    async fn find_identity(&mut self, data: &Data) -> Result<(), NodeError> {
        let (config, tls) = (&mut self.config, &self.tls.peers);
        if !config.cluster.auto_node_id && FormerCluster::read_all(&config.cluster.db_root_dir).is_empty() {
            return Ok(());
        }
        let (log, applied) = (data.storage.clone(), data.state_machine.applied());
        let membership = run_blocking("reading the members", move || latest_membership(&*log, &applied)).await??;
        // Once other members have joined the new cluster, the operator has evidently chosen it over the former one.
        if membership.members.len() == 1 {
            reject_if_former_cluster_runs(config, &config.cluster.db_root_dir, tls.clone(), RecoveryAction::Start)
                .await?;
        }
        if config.cluster.auto_node_id {
            auto_id::assign_node_ids(config, &data.storage.state()?, &membership, tls.clone()).await;
        }
        Ok(())
    }

    async fn record_start(&self) -> Result<(), NodeError> {
        // An operator who wants a new cluster has to allow it on the member that bootstraps it. If that is
        // another member, its ID and address are saved, so that the CLI can send the operator there.
        let (root, other) = (self.config.cluster.db_root_dir.clone(), other_bootstrap_member(&self.config));
        let record = move || {
            record_bootstrap_member(&root, other);
            record_closed_by_default(&root);
        };
        run_blocking("marking the data directory", record).await
    }

    fn start_engine(
        &self,
        consensus: Consensus,
        data: Data,
        jwt_verifier: Option<JwtVerifier>,
        has_digest: bool,
    ) -> Result<RequestEngine, NodeError> {
        let (config, engine_config) = (&self.config, engine_config(&self.config));
        let certificates = OwnCertificates::new(config, &self.tls);
        consensus.set_leader_priority(config.cluster.leader_priority);
        let Some(kv) = data.kv else {
            let mut engine = CustomEngine::new(consensus, data.state_machine, engine_config.read_policy);
            engine.admin = Some(CustomAdmin::start(&engine, engine_config, has_digest, certificates, &self.metrics));
            return Ok(RequestEngine::Custom(engine));
        };
        let engine = Engine::new(consensus, kv, engine_config, self.metrics.clone());
        engine.set_storage_quota(config.store.max_bytes);
        engine.enforce_memory_limit(MemoryLimit(config.store.memory_limit_bytes));
        if let Some(path) = &config.access.audit_file {
            let opened = engine.open_audit_log(path, config.access.audit_scope, config.access.audit_max_bytes);
            opened.map_err(|error| check::unwritable_audit_file(path, &error))?;
        }
        if let Some(jwt_verifier) = jwt_verifier {
            engine.set_jwt_verifier(jwt_verifier);
        }
        engine.monitor_certificates(certificates);
        Ok(RequestEngine::Kv(engine))
    }

    /// Spawns the tasks that reload certificates and JWT keys, and the one that measures the disk.
    fn spawn_file_tasks(&self, request_engine: &RequestEngine) {
        let fatal_error = request_engine.consensus().fatal_error();
        for tls in self.tls.distinct_ports().cloned() {
            let gate = self.file_io_gate.clone();
            let reloading = self.until_stopped(async move { tls.run_reload_loop(&gate).await });
            tokio::spawn(fatal_error.guard("the certificate reload task", reloading));
        }
        if let RequestEngine::Kv(engine) = request_engine
            && let Some(jwt_verifier) = engine.jwt_verifier().cloned()
        {
            let reloading = self.until_stopped(jwt_verifier.keep_reloading_key_file());
            tokio::spawn(fatal_error.guard("the JWT key reload task", reloading));
        }
        let (metrics, root, gate) =
            (self.metrics.clone(), self.config.cluster.db_root_dir.clone(), self.file_io_gate.clone());
        tokio::spawn(self.until_stopped(async move { metrics.measure_disk(&root, &gate).await }));
    }

    fn until_stopped<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let stop_requested = stop_signal(self.stop.subscribe());
        async move {
            tokio::select! {
                () = stop_requested => {}
                () = task => {}
            }
        }
    }

    fn serve(self, loaded: Loaded, ports: Ports, monitored: &MonitoredNode, monitoring: Option<ServeFuture>) -> Node {
        let Loaded { request_engine, peer_service, close_handle } = loaded;
        self.spawn_file_tasks(&request_engine);
        let Self { config, may_quarantine, metrics, tls, cause, stop, .. } = self;
        let (address, monitoring_address) = (ports.address, ports.monitoring_address);
        let serving =
            ports.serve(&request_engine, peer_service, &config, &tls, &metrics, &stop.subscribe()).map(tokio::spawn);
        match &request_engine {
            RequestEngine::Kv(engine) => monitored.mark_started(engine.clone()),
            RequestEngine::Custom(engine) => monitored.mark_started(engine.clone()),
        }
        let fatal_error = request_engine.consensus().fatal_error();
        let monitoring = monitoring.map(|serving| tokio::spawn(fatal_error.guard("the monitoring port", serving)));
        tracing::info!(
            node = config.cluster.node_id,
            address = config.cluster.listen_address.as_deref().unwrap_or("none"),
            data = %text::path(&config.cluster.db_root_dir),
            tls = config.tls.is_on(),
            "node started"
        );
        Node {
            request_engine,
            address,
            monitoring_address,
            tls,
            stop,
            serving,
            monitoring,
            stop_requested: Box::pin(std::future::pending()),
            close_handle,
            quarantine_directory: may_quarantine.then(|| config.cluster.db_root_dir.clone()),
            auto_id_directory: config.cluster.auto_node_id.then_some(config.cluster.db_root_dir),
            cause,
        }
    }
}

/// Runs `work`, and meanwhile serves the monitoring port, if there is one. Dropping the future stops both.
async fn while_monitoring<T>(port: &mut Option<ServeFuture>, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    if let Some(serving) = port {
        tokio::select! {
            done = &mut work => return done,
            _ = serving => *port = None,
        }
    }
    work.await
}

/// Reads the certificates. Blocks. Auto-TLS writes certificates into the data directory, and replaces those of etcd, so
/// a directory on which the node cannot start is rejected first: etcd may have to run on it again.
fn load_tls(config: &RaftNodeConfig, metrics: &Arc<Metrics>) -> Result<NodeTls, NodeError> {
    if (config.tls.self_signed || config.peer.self_signed) && !etcd_mode::will_convert_etcd_data(config)? {
        check::data_directory_is_usable(&config.cluster.db_root_dir)?;
    }
    Ok(NodeTls::load(config, metrics)?)
}

/// Whether this custom state machine offers a state digest, which the consistency check compares between members. Warns
/// if the check is configured and there is no digest.
async fn offers_digest(config: &RaftNodeConfig, machine: Arc<dyn StateMachine>) -> Result<bool, NodeError> {
    const KEY: &str = "raft.state_machine.check_interval_ms";
    let has_digest = run_blocking("hashing the state", move || machine.state_digest().is_some()).await?;
    let interval = config.raft.state_machine.check_interval;
    // `location_of` finds a setting from a file, a variable or a flag. One made in code shows only in its value.
    let is_set = config.location_of(KEY).is_some() || interval != StateMachineConfig::default().check_interval;
    let is_check_requested = is_set && !interval.is_zero();
    if is_check_requested && !has_digest {
        tracing::warn!("{KEY} has no effect: the state machine offers no digest, so members are never compared");
    }
    Ok(has_digest)
}

/// With `initial_cluster_state = existing`, a cluster forms only at an operator's request, and the voter with the
/// lowest ID bootstraps it. Describes that voter. Returns `None` if that voter is this node, and also if the state is
/// not `existing`.
fn other_bootstrap_member(RaftNodeConfig { cluster, .. }: &RaftNodeConfig) -> Option<String> {
    let members = cluster.initial_cluster.iter();
    let voters = members.filter(|member| member.role != MemberRole::Learner && member.status != MemberStatus::Joining);
    let lowest = voters.min_by_key(|member| member.id)?;
    let waits_for_operator = cluster.initial_cluster_state == InitialClusterState::Existing;
    (waits_for_operator && lowest.id != cluster.node_id).then(|| format!("node {} at {}", lowest.id, lowest.address))
}

fn consensus_config(
    config: &RaftNodeConfig,
    opens_grpc_port: bool,
    bootstraps_alone: bool,
    file_io_gate: FileIoGate,
) -> ConsensusConfig {
    let initial_cluster = config
        .cluster
        .initial_cluster
        .iter()
        .map(|member| v1::InitialMember {
            id: member.id,
            address: member.address.clone(),
            learner: member.role == MemberRole::Learner,
            joining: member.status == MemberStatus::Joining,
        })
        .collect();
    ConsensusConfig {
        node_id: NodeId(config.cluster.node_id),
        initial_cluster,
        // By creating this file, an operator lets the node form a new cluster although the state is `existing`.
        new_cluster_file: (config.cluster.initial_cluster_state == InitialClusterState::Existing)
            .then(|| config.cluster.db_root_dir.join(NEW_CLUSTER_FILE)),
        bootstraps_alone,
        // Without a port there is nothing to advertise.
        client_address: config.cluster.advertise_address.clone().filter(|_| opens_grpc_port).unwrap_or_default(),
        application_address: config.application_address_for_membership(),
        timings: config.raft.timings(),
        persistence: config.raft.persistence.durability(),
        pending_bytes_max: config.raft.backpressure.max_pending_bytes,
        snapshot_directory: config.cluster.db_root_dir.join(SNAPSHOT_DIRECTORY),
        snapshot_policy: SnapshotPolicy {
            enabled: config.raft.snapshot.enabled,
            log_entries_max: config.raft.snapshot.log_entries_max,
            log_bytes_max: config.raft.snapshot.log_bytes_max,
            retained_log_entries: config.raft.snapshot.retained_log_entries,
        },
        self_replacement: config.cluster.self_replacement,
        leader_timeout: config.effective_leader_timeout(),
        peer_exposure: Exposure::of_peers(config),
        file_io_gate,
    }
}

fn engine_config(config: &RaftNodeConfig) -> EngineConfig {
    EngineConfig {
        read_policy: ReadPolicy {
            default: config.raft.read_consistency.default_policy.into(),
            allow_client_override: config.raft.read_consistency.allow_client_override,
        },
        watches_enabled: config.raft.watch.enabled,
        leases_enabled: config.raft.state_machine.lease_enabled,
        version_retention: Some(config.raft.state_machine.history_retention).filter(|time| !time.is_zero()),
        check_interval: Some(config.raft.state_machine.check_interval).filter(|time| !time.is_zero()),
        data_directories: vec![config.cluster.db_root_dir.clone()],
        request_bytes_max: config.etcd.request_bytes_max,
        retained_revisions: config.raft.state_machine.retained_revisions,
        token_ttl: config.access.token_ttl,
        token_idle_timeout: config.access.token_idle_timeout,
    }
}
