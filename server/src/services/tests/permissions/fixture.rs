//! The test fixture: a cluster with a member in every state, and every kind of caller.
//!
//! Requests go to the services without a connection, so that any certificate and any address can be claimed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use axum::Router;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::{self, AccessMode};
use d_engine_proto::{EncodedCodec, LogIndex};
use futures_util::{Stream, StreamExt, stream};
use prost::Message;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tonic::service::Routes;
use tonic::{Request, Status, Streaming};

use super::samples::CONTROL;
use crate::cluster::{
    ApplyGate, PausableStore, TEST_TIMEOUT, consensus_config, engine_config, listen, member, pause_apply,
    pause_apply_from, plain_port, stable_config, until, until_plans_are_accepted,
};
use crate::config::AuditScope;
use crate::consensus::Consensus;
use crate::engine::{Deadline, Engine, EngineConfig, JwtVerifier};
use crate::metrics::Metrics;
use crate::services::authenticator::Authenticator;
use crate::services::deadline::DeadlinePolicy;
use crate::services::dispatcher::Dispatcher;
use crate::services::{etcd, serve_clients};
use crate::state_machine::kv::KvStateMachine;
use crate::storage::MemoryStorageEngine;
use crate::tls::{AccessFile, CertificateIdentity, ConnectionInfo};

pub(super) const PASSWORD: &str = "hunter2";
/// Has only keys under `team/`.
pub(super) const TEAM_LEASE: u64 = 7;
/// Has a key that only administrators may read.
pub(super) const HIDDEN_LEASE: u64 = 8;
/// Opened by the application that embeds the leader.
pub(super) const SESSION: u64 = 1;

const ACCESS_FILE: &str = "[listed]\nwrite = [\"team/\"]\n[neighbour]\nwrite = [\"team/\"]\n[operator]\nadmin = true\n";

/// Audit log lines, grouped by the client's address.
pub(super) type AuditLog = BTreeMap<Option<IpAddr>, Vec<Value>>;

pub(super) struct TestCluster {
    pub(super) leader: Member,
    pub(super) follower: Member,
    /// Has not applied the last changes of users.
    pub(super) behind: Member,
    /// Started empty, and has applied only the keys from before authentication was enabled.
    pub(super) empty: Member,
    pub(super) clients: Vec<Client>,
    holds: Vec<SyncSender<()>>,
}

pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) engine: Engine,
    pub(super) kv: Arc<KvStateMachine>,
    port: Router,
    in_process: Router,
    _serving: (oneshot::Sender<()>, watch::Sender<bool>),
    directory: tempfile::TempDir,
}

#[derive(Clone, Default)]
pub(super) struct Client {
    pub(super) name: &'static str,
    token: Option<String>,
    certificate: Option<&'static str>,
    is_embedded: bool,
    /// Whether the client currently has every permission.
    pub(super) is_admin: bool,
    /// Whether the lagging member has stale permissions for this client.
    pub(super) has_changed: bool,
}

pub(super) fn password_hash() -> String {
    bcrypt::hash_with_salt(PASSWORD, 4, [0; 16]).unwrap().to_string()
}

pub(super) fn soon() -> Deadline {
    Deadline::now() + TEST_TIMEOUT
}

/// An address that no other request has, by which its lines in the audit log are found.
pub(super) fn new_address() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(10 << 24);
    NEXT.fetch_add(1, Ordering::Relaxed).into()
}

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

fn jwt(user: &str, auth_revision: u64) -> String {
    let claims = json!({ "username": user, "revision": auth_revision, "exp": 1_u64 << 40 });
    let message =
        [json!({ "alg": "EdDSA" }), claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signing_key().sign(message.as_bytes())))
}

fn user(name: &str) -> v1::UserPassword {
    let password = Some(Engine::password_from_bcrypt(&password_hash()).unwrap());
    v1::UserPassword { user: name.to_owned(), password, keep_old: false }
}

fn role(user: &str, role: &str) -> v1::UserRole {
    v1::UserRole { user: user.to_owned(), role: role.to_owned() }
}

impl TestCluster {
    pub(super) async fn start() -> Self {
        let listeners = [listen().await, listen().await, listen().await, listen().await];
        // With one voter, no election can move the leader.
        let initial = |id: u32| v1::InitialMember {
            learner: id > 1,
            joining: id == 4,
            ..member(id, &listeners[id as usize - 1])
        };
        let members = [1, 2, 3, 4].map(initial);
        let [first, second, third, fourth] = listeners;
        let (behind_hold, empty_hold) = (ApplyGate::default(), ApplyGate::default());
        let leader = Member::start("leader", 1, first, &members[..3], &ApplyGate::default()).await;
        let follower = Member::start("follower", 2, second, &members[..3], &ApplyGate::default()).await;
        let behind = Member::start("follower that is behind", 3, third, &members[..3], &behind_hold).await;
        until("a leader", || leader.engine.is_leader()).await;
        for member in [&leader, &follower, &behind] {
            until_plans_are_accepted(&member.kv).await;
        }

        leader.write_keys().await;
        let before_users = leader.applied();
        leader.add_users().await;
        let clients = leader.clients().await;
        behind.engine.wait_for_read_barrier(soon()).await.unwrap();
        let holds = vec![pause_apply(&behind_hold), pause_apply_from(&empty_hold, LogIndex(before_users.get() + 1))];

        leader.change(Change::SetPassword(user("revoked"))).await;
        leader.change(Change::TakeRole(role("demoted", "root"))).await;
        leader.change(Change::GiveRole(role("promoted", "root"))).await;
        leader.put("hidden/newer", HIDDEN_LEASE).await;
        let empty = Member::start("follower that is empty", 4, fourth, &members, &empty_hold).await;
        until("the replay of the first keys", || empty.applied() == before_users).await;
        for member in [&leader, &follower] {
            let members = member.engine.consensus().membership_changes();
            until("the member to be added", || members.borrow().members.len() == 4).await;
        }
        follower.engine.wait_for_read_barrier(soon()).await.unwrap();
        for member in [&follower, &behind, &empty] {
            until("the leader to be known", || member.engine.leader().is_some()).await;
        }
        Self { leader, follower, behind, empty, clients, holds }
    }

    /// All members catch up once the result is dropped.
    pub(super) fn take_holds(&mut self) -> Vec<SyncSender<()>> {
        std::mem::take(&mut self.holds)
    }

    pub(super) fn client(&self, name: &str) -> &Client {
        self.clients.iter().find(|client| client.name == name).unwrap()
    }
}

impl Member {
    async fn start(
        name: &'static str,
        id: u32,
        listener: TcpListener,
        members: &[v1::InitialMember],
        hold: &ApplyGate,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let config = stable_config();
        let (kv, metrics) = (Arc::new(KvStateMachine::open(&path("state")).unwrap()), Arc::new(Metrics::new()));
        let (storage, held) =
            (Arc::new(MemoryStorageEngine::default()), Arc::new(PausableStore::new(kv.clone(), hold.clone())));
        let consensus_config = consensus_config(id, members, &config, directory.path());
        let (consensus, peers) =
            Consensus::start(consensus_config, storage, held, metrics.clone(), None).await.unwrap();
        let engine_config = EngineConfig { data_directories: vec![directory.path().to_owned()], ..engine_config() };
        let engine = Engine::new(consensus, kv.clone(), engine_config, metrics.clone());
        engine.open_audit_log(&path("audit"), AuditScope::All, 0).unwrap();
        // The `SubjectPublicKeyInfo` of an Ed25519 key, as in RFC 8410.
        let key =
            [&b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00"[..], signing_key().public_key().as_ref()].concat();
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", BASE64_STANDARD.encode(key));
        std::fs::write(path("jwt.pem"), pem).unwrap();
        engine.set_jwt_verifier(
            JwtVerifier::load(&path("jwt.pem"), &config.access, engine.consensus().file_io_gate().clone()).unwrap(),
        );
        std::fs::write(path("access.toml"), ACCESS_FILE).unwrap();
        let file = AccessFile::load(&path("access.toml"));

        let (draining, deadlines) = (watch::Sender::new(false), DeadlinePolicy::new(TEST_TIMEOUT));
        let services = |authenticator: Authenticator| {
            let dispatcher = Dispatcher {
                authenticator: authenticator.clone(),
                deadlines,
                metrics: metrics.clone(),
                draining: draining.subscribe(),
            };
            let routes = Routes::from(dispatcher.add_routes_to(Router::new()));
            etcd::add_routes(routes, &authenticator, deadlines, etcd::Settings::from_config(&config), &metrics)
                .prepare()
                .into_axum_router()
        };
        let port = services(Authenticator::new(engine.clone(), Some(file.unwrap())));
        let in_process = services(Authenticator::in_process(engine.clone()));
        let (stop, stopped) = oneshot::channel::<()>();
        let shutdown = async {
            let _ = stopped.await;
        };
        tokio::spawn(serve_clients(plain_port(listener), engine.clone(), Some(peers), &config, metrics, shutdown));
        Self { name, engine, kv, port, in_process, _serving: (stop, draining), directory }
    }

    fn applied(&self) -> LogIndex {
        self.kv.current().state().position.map_or(LogIndex(0), |position| position.index)
    }

    async fn put(&self, key: &'static str, lease: u64) {
        let put = v1::PutRequest { key: key.into(), lease, ..Default::default() };
        self.engine.put(put, soon()).await.unwrap();
    }

    async fn write_keys(&self) {
        for lease in [TEAM_LEASE, HIDDEN_LEASE] {
            let grant = v1::LeaseGrantRequest { lease, ttl_ms: 3_600_000, session: None };
            self.engine.grant_lease(grant, soon()).await.unwrap();
        }
        self.put("team/key", 0).await;
        self.put("team/election/1", TEAM_LEASE).await;
        self.put("hidden/key", HIDDEN_LEASE).await;
        let register = v1::SessionRegisterRequest { ttl_ms: 600_000 };
        assert_eq!(self.engine.register_session(register, soon()).await.unwrap().session, SESSION);
    }

    pub(super) async fn change(&self, change: Change) {
        let change = Some(v1::AccessChange { change: Some(change) });
        self.engine.change_auth(v1::ChangeAccessRequest { change }, soon()).await.unwrap();
    }

    async fn add_users(&self) {
        let range = Some(v1::KeyRange { start: "team/".into(), end: "team0".into() });
        let grant = Some(v1::Grant { range, read: true, write: true });
        self.change(Change::AddRole("team".to_owned())).await;
        self.change(Change::Grant(v1::RoleGrant { role: "team".to_owned(), grant })).await;
        for name in ["root", "revoked", "demoted", "promoted", "team", "hidden"] {
            self.change(Change::AddUser(user(name))).await;
        }
        for (user, name) in [("root", "root"), ("revoked", "root"), ("demoted", "root"), ("team", "team")] {
            self.change(Change::GiveRole(role(user, name))).await;
        }
        self.change(Change::SetMode(AccessMode::On.into())).await;
    }

    async fn clients(&self) -> Vec<Client> {
        let with_token = |name, token| Client { name, token: Some(token), ..Client::default() };
        let with_password = async |name: &'static str| {
            let login = v1::LoginRequest { user: name.to_owned(), password: PASSWORD.to_owned() };
            with_token(name, self.engine.login(login, soon()).await.unwrap().token)
        };
        let with_certificate = |name, subject| Client { name, certificate: Some(subject), ..Client::default() };
        let shown = self.engine.show_users_and_roles(v1::ShowAccessRequest::default(), soon()).await.unwrap();
        vec![
            Client { name: "anonymous", ..Client::default() },
            with_token("wrong token", "99.00".to_owned()),
            Client { is_admin: true, ..with_password("root").await },
            with_password("team").await,
            Client { has_changed: true, ..with_password("revoked").await },
            Client { has_changed: true, ..with_password("demoted").await },
            Client { has_changed: true, is_admin: true, ..with_password("promoted").await },
            with_token("JWT", jwt("team", shown.access_revision)),
            Client { has_changed: true, ..with_token("revoked JWT", jwt("revoked", shown.access_revision)) },
            with_certificate("certificate of a user", "team"),
            with_certificate("unknown certificate", "stranger"),
            with_certificate("access file entry", "listed"),
            with_certificate("other access file entry", "neighbour"),
            Client {
                name: "entry and demoted",
                certificate: Some("listed"),
                has_changed: true,
                ..with_password("demoted").await
            },
            Client { is_admin: true, ..with_certificate("access file administrator", "operator") },
            Client { is_admin: true, ..with_certificate("peer certificate", "peer") },
            Client { name: "embedded", is_embedded: true, is_admin: true, ..Client::default() },
        ]
    }

    /// Sends a stream of messages, and returns the stream of responses.
    pub(super) async fn open_stream(
        &self,
        client: &Client,
        address: Ipv4Addr,
        (path, messages): (&str, impl Stream<Item = Vec<u8>> + Send + 'static),
        timeout: Duration,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut request = Request::new(messages);
        request.set_timeout(timeout);
        if let Some(token) = &client.token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        let identity = client.certificate.map(|name| {
            let (subject, common_name) = (format!("CN={name}"), Some(name.to_owned()));
            Arc::new(CertificateIdentity { subject, common_name, alt_names: Vec::new(), is_peer: name == "peer" })
        });
        // Without TLS, the access file does not apply.
        let (address, uses_tls) = (Some(SocketAddr::from((address, 1))), identity.is_some());
        let connection = ConnectionInfo {
            address,
            uses_tls,
            clearance: crate::tls::Clearance::Cleared,
            identity,
            has_peer_request: None,
            traffic: Arc::default(),
        };
        request.extensions_mut().insert(connection);
        let mut grpc = tonic::client::Grpc::new(if client.is_embedded { &self.in_process } else { &self.port }.clone());
        Ok(grpc.streaming(request, path.parse().unwrap(), EncodedCodec).await?.into_inner())
    }

    /// Sends one message, and returns its first response. A stream of requests stays open.
    pub(super) async fn send(
        &self,
        client: &Client,
        address: Ipv4Addr,
        (path, message, is_stream): (&str, Vec<u8>, bool),
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let is_renewal = path == CONTROL && !message.is_empty();
        let open = stream::pending().take(usize::from(is_stream));
        let messages = stream::iter([message]).chain(open);
        let mut responses = self.open_stream(client, address, (path, messages), timeout).await?;
        loop {
            let response = responses.message().await?.unwrap_or_default();
            // A member announces a change of the members or the leader at any time.
            if !is_renewal || v1::ControlResponse::decode(response.clone()).unwrap().members.is_none() {
                return Ok(response);
            }
        }
    }

    /// The lines of the audit log so far, without the fields that differ between members.
    pub(super) async fn audit_log(&self) -> AuditLog {
        const END: &str = "the end";
        self.engine.audit_permission_check(END, None, Ok(()));
        let read = || std::fs::read_to_string(self.directory.path().join("audit")).unwrap();
        until("the audit log to be written", || read().contains(END)).await;
        let mut lines = AuditLog::new();
        for line in read().lines().take_while(|line| !line.contains(END)) {
            let mut line: serde_json::Map<String, Value> = serde_json::from_str(line).unwrap();
            let address = line.remove("address").map(|address| address.as_str().unwrap().parse().unwrap());
            line.retain(|field, _| !["time", "node", "revision"].contains(&field.as_str()));
            lines.entry(address).or_default().push(line.into());
        }
        lines
    }
}
