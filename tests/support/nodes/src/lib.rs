//! Fake nodes: they run real gRPC on loopback ports, and serve, refuse, garble or never answer calls, and break streams,
//! as a test tells them. `fake_store` has the helpers for tests of watches, caches and locks.

#![allow(clippy::unwrap_used, clippy::panic, clippy::expect_used, reason = "a failed step ends the test")]
#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::new_without_default,
    reason = "only tests use this crate"
)]

mod control;
pub mod fake_store;
mod leases;
pub mod pipeline;
pub mod store;
pub mod watches;

use std::cell::Cell;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{Client, ClientBuilder};
use d_engine_proto::v1::cluster_server::{Cluster, ClusterServer};
use d_engine_proto::v1::control_server::ControlServer;
use d_engine_proto::v1::kv_server::{Kv, KvServer};
use d_engine_proto::v1::lease_server::LeaseServer;
use d_engine_proto::v1::pipeline_server::PipelineServer;
use d_engine_proto::v1::session_server::SessionServer;
use d_engine_proto::v1::watch_server::WatchServer;
use d_engine_proto::{DetailedStatus, ErrorCode, v1};
use parking_lot::Mutex;
use pipeline::Manner;
use prost::Message;
use store::{Store, inside, refused};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tonic::transport::server::{Router, TcpIncoming};
use tonic::{Request, Response, Status};
use watches::Break;

/// How a node answers calls for keys, and renewals of leases.
#[derive(Clone, Debug, Default)]
pub enum Behaviour {
    /// Serves them.
    #[default]
    Serve,
    /// Refuses them with this error.
    Refuse(DetailedStatus),
    /// Takes them and never answers.
    Silent,
    /// Applies them, then breaks the answer with a status that no d-engine server writes.
    Garble,
    /// Applies them, then answers with this error.
    ApplyAndRefuse(DetailedStatus),
    /// Applies them, then never answers.
    ApplyAndHang,
    /// Applies them, and answers after this time.
    Slow(Duration),
}

/// A concurrent write by another client.
pub type Interference = Box<dyn FnOnce(&mut Store) + Send>;

/// The state of a fake node. A test may change it at any time.
#[derive(Default)]
pub struct Script {
    pub behaviour: Behaviour,
    pub header: v1::ResponseHeader,
    pub members: Vec<v1::Member>,
    /// The delay of its answers to requests for the members.
    pub members_after: Duration,
    /// The delay before it applies a lease grant, during which other requests overtake the grant.
    pub grants_after: Duration,
    /// Whether lease grants are applied, and get no answer.
    pub mute_grants: bool,
    pub leader: Option<v1::LeaderHint>,
    /// The state it shares with the nodes of its cluster.
    pub store: Arc<Mutex<Store>>,
    /// Refuses to register sessions with this error. Otherwise it registers them whatever its behaviour, except that a
    /// node that does not lead refuses.
    pub no_sessions: Option<DetailedStatus>,
    /// Replaces the response of the next transaction, which is applied nonetheless.
    pub txn_error: Option<DetailedStatus>,
    pub manner: Manner,
    /// The highest revision that its reads and watches show.
    pub applied_max: u64,
    /// One for each of the next streams of watches.
    pub breaks: VecDeque<Break>,
    /// The largest number of events in one answer. A revision with more is split.
    pub events_max: usize,
    /// The largest number of keys in one page of a range. Each page costs a copy of the whole store.
    pub page_keys_max: usize,
    /// How many revisions before the requested one are sent again.
    pub repeats: u64,
    /// Whether bookmarks are sent for revisions without events.
    pub bookmarks: bool,
    /// If set, ranges with another consistency are refused.
    pub only_consistency: Option<v1::Consistency>,
    /// Run once, right after the last page of a range was read: what happens between list and watch.
    pub after_list: Option<Interference>,
    /// Whether messages that keep leases alive get no answer.
    pub deaf: bool,
    /// Whether new watches get no answer.
    pub mute: bool,
    /// The next pages of a history, which only its pipeline serves. Without one, the node lacks the operation.
    pub history_pages: VecDeque<v1::HistoryResponse>,
    pub history_requests: Vec<v1::HistoryRequest>,
    /// Requests received, by method.
    pub puts: u32,
    pub gets: u32,
    pub renewals: u32,
    pub control_streams: u32,
    /// Messages of pipelines, and the operations and cancellations in them.
    pub messages: u32,
    pub operations: u32,
    pub cancels: u32,
    /// The `grpc-timeout` of the last request.
    pub timeout: Option<String>,
    /// The `traceparent` of the last put.
    pub traceparent: Option<String>,
    /// The `d-engine-forward` header of the last put.
    pub forward: Option<String>,
    /// Ranges read to their end.
    pub lists: usize,
    /// The minimum revision of each page that was read at the current revision.
    pub min_revisions: Vec<u64>,
    /// Streams of watches that are open.
    pub open_streams: usize,
    /// The requests for watches, and how many were cancelled.
    pub creates: Vec<v1::WatchCreate>,
    pub watches_cancelled: usize,
    /// Events sent, repetitions included.
    pub sent: usize,
}

/// A fake node. Dropping it is like killing its process: its connections break at once.
pub struct FakeNode {
    pub address: String,
    pub script: Arc<Mutex<Script>>,
    /// A runtime of its own, so that all its tasks end with it. `None` after [`share_runtime`].
    runtime: Option<Runtime>,
}

#[derive(Clone)]
struct Service(Arc<Mutex<Script>>);

pub const CLUSTER: u64 = 0xc1;

thread_local! {
    static SHARES_RUNTIME: Cell<bool> = const { Cell::new(false) };
}

/// Makes the nodes that this thread starts from now on run on its runtime, and so by its clock. Dropping such a node
/// does not stop it.
pub fn share_runtime() {
    SHARES_RUNTIME.set(true);
}

impl FakeNode {
    pub fn start(id: u32) -> Self {
        Self::start_at(id, &any_port())
    }

    pub fn start_at(id: u32, address: &str) -> Self {
        Self::start_with(id, address, Store::new())
    }

    /// Starts a node that shares the state of others.
    pub fn start_with(id: u32, address: &str, store: Arc<Mutex<Store>>) -> Self {
        let listener = bind(address);
        let address = listener.local_addr().unwrap().to_string();
        let script = Arc::new(Mutex::new(Script {
            header: v1::ResponseHeader { cluster_id: CLUSTER, epoch: 1, revision: 0, node_id: id, term: 1 },
            store,
            applied_max: u64::MAX,
            events_max: usize::MAX,
            page_keys_max: 2,
            ..Script::default()
        }));
        let service = Service(Arc::clone(&script));
        let server = tonic::transport::Server::builder()
            .add_service(KvServer::new(service.clone()))
            .add_service(WatchServer::new(service.clone()))
            .add_service(LeaseServer::new(service.clone()))
            .add_service(ControlServer::new(service.clone()))
            .add_service(SessionServer::new(service.clone()))
            .add_service(PipelineServer::new(service.clone()))
            .add_service(ClusterServer::new(service));
        if SHARES_RUNTIME.get() {
            tokio::spawn(accept(listener, server));
            return Self { address, script, runtime: None };
        }
        Self { address, script, runtime: Some(serve(listener, server)) }
    }

    pub fn set(&self, change: impl FnOnce(&mut Script)) {
        change(&mut self.script.lock());
    }

    pub fn seen<T>(&self, look: impl FnOnce(&Script) -> T) -> T {
        look(&self.script.lock())
    }

    pub fn id(&self) -> u32 {
        self.script.lock().header.node_id
    }

    pub fn behave(&self, behaviour: Behaviour) {
        self.script.lock().behaviour = behaviour;
    }

    pub fn hint(&self, term: u64) -> v1::LeaderHint {
        v1::LeaderHint {
            node_id: self.id(),
            client_address: self.address.clone(),
            application_address: String::new(),
            term,
        }
    }

    pub fn puts(&self) -> u32 {
        self.script.lock().puts
    }

    pub fn gets(&self) -> u32 {
        self.script.lock().gets
    }

    pub fn renewals(&self) -> u32 {
        self.script.lock().renewals
    }

    /// The state it shares with the nodes of its cluster.
    pub fn store(&self) -> Arc<Mutex<Store>> {
        Arc::clone(&self.script.lock().store)
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The address of a node that was just dropped is free a moment later.
fn bind(address: &str) -> std::net::TcpListener {
    let begun = std::time::Instant::now();
    loop {
        match std::net::TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(error) => assert!(begun.elapsed() < TIMEOUT, "{address}: {error}"),
        }
        std::thread::park_timeout(Duration::from_millis(1));
    }
}

/// An address to bind. On Linux it has a loopback address of its own, so that no other test gets the port once it is
/// closed.
pub fn any_port() -> String {
    let [a, b, c, ..] = RandomState::new().hash_one(()).to_le_bytes();
    if cfg!(target_os = "linux") {
        format!("127.{}.{b}.{}:0", 1 + a % 254, 1 + c % 254)
    } else {
        "127.0.0.1:0".to_owned()
    }
}

/// An address on which no server listens.
pub fn unused_address() -> String {
    std::net::TcpListener::bind(any_port()).unwrap().local_addr().unwrap().to_string()
}

/// The old name of [`unused_address`], which the last release's CLI tests import.
#[doc(hidden)]
pub use unused_address as nobody;

/// Starts a proxy before the node at `target`. `join` gets each connection to it, and one to the node.
pub async fn proxy(target: String, mut join: impl FnMut(TcpStream, TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            if let Ok(server) = TcpStream::connect(&target).await {
                // This fails only for a connection that is closed already.
                let _ = (client.set_nodelay(true), server.set_nodelay(true));
                join(client, server);
            }
        }
    });
    address
}

/// Serves every connection to `listener`, on a runtime of its own.
pub fn serve(listener: std::net::TcpListener, server: Router) -> Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.spawn(accept(listener, server));
    runtime
}

async fn accept(listener: std::net::TcpListener, server: Router) {
    listener.set_nonblocking(true).unwrap();
    // As on a real node. Otherwise the kernel holds small responses back for up to 40 ms.
    let incoming = TcpIncoming::from(TcpListener::from_std(listener).unwrap()).with_nodelay(Some(true));
    server.serve_with_incoming(incoming).await.unwrap();
}

/// Starts `count` nodes that know each other, with the first as leader of term 1.
pub fn cluster(count: u32) -> Vec<FakeNode> {
    let nodes: Vec<_> = (1..=count).map(FakeNode::start).collect();
    let store = nodes[0].store();
    for node in &nodes[1..] {
        node.script.lock().store = Arc::clone(&store);
    }
    introduce(&nodes);
    elect(&nodes, 0, 1);
    nodes
}

/// Tells every node of all members.
pub fn introduce(nodes: &[FakeNode]) {
    let member = |node: &FakeNode| v1::Member {
        id: node.id(),
        role: v1::MemberRole::Voter.into(),
        peer_address: node.address.clone(),
        client_address: node.address.clone(),
        application_address: String::new(),
        promotable: false,
    };
    let members: Vec<_> = nodes.iter().map(member).collect();
    for node in nodes {
        node.script.lock().members = members.clone();
    }
}

/// Tells every node that the one at `leader` leads `term`; the others refuse writes and name it.
pub fn elect(nodes: &[FakeNode], leader: usize, term: u64) {
    let hint = nodes[leader].hint(term);
    for (index, node) in nodes.iter().enumerate() {
        let behaviour =
            if index == leader { Behaviour::Serve } else { Behaviour::Refuse(not_leader(Some(hint.clone()))) };
        let mut script = node.script.lock();
        script.behaviour = behaviour;
        script.leader = Some(hint.clone());
        script.header.term = term;
    }
}

pub fn refusal(code: ErrorCode, outcome: v1::Outcome, retry_safe: bool) -> DetailedStatus {
    let detail =
        v1::ErrorDetail { code: code.number(), outcome: outcome.into(), retry_safe, ..v1::ErrorDetail::default() };
    DetailedStatus { message: code.meaning().to_owned(), detail }
}

pub fn not_leader(leader: Option<v1::LeaderHint>) -> DetailedStatus {
    let mut status = refusal(ErrorCode::NotLeader, v1::Outcome::NotApplied, true);
    status.detail.leader = leader;
    status
}

/// A client that starts from these nodes.
pub fn client(seeds: &[&FakeNode], timeout: Duration) -> Client {
    builder(seeds, timeout).build().unwrap()
}

pub fn builder(seeds: &[&FakeNode], timeout: Duration) -> ClientBuilder {
    let endpoints = seeds.iter().map(|node| node.address.clone());
    Client::builder().endpoints(endpoints).call_timeout(timeout)
}

/// A generous bound on everything a test waits for.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of tasks that the runtime of this test has.
pub fn tasks() -> usize {
    tokio::runtime::Handle::current().metrics().num_alive_tasks()
}

/// Waits until `condition` holds.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, waiting).await.is_ok(), "never came true: {what}");
}

impl Service {
    /// Gives access to the state, and the header of an answer with the last revision that the node has applied.
    fn look<T>(&self, look: impl FnOnce(&mut Store, v1::ResponseHeader) -> T) -> T {
        let (store, header, applied_max) = {
            let script = self.0.lock();
            (Arc::clone(&script.store), script.header, script.applied_max)
        };
        let mut store = store.lock();
        let revision = store.revision().min(applied_max);
        look(&mut store, v1::ResponseHeader { revision, ..header })
    }

    fn answer<T>(
        &self,
        answer: impl FnOnce(&mut Store, v1::ResponseHeader) -> Result<T, DetailedStatus>,
    ) -> Result<Response<T>, Status> {
        self.look(answer).map(Response::new).map_err(Status::from)
    }

    /// Answers as the behaviour says; `answer` serves the call.
    async fn behave<T>(
        &self,
        answer: impl FnOnce(&mut Store, v1::ResponseHeader) -> Result<T, DetailedStatus>,
    ) -> Result<Response<T>, Status> {
        self.behave_as(self.receive(|_| {}), answer).await
    }

    /// Records a request and returns the behaviour for it, in one step: a test that has seen the request arrive may
    /// change the behaviour without affecting it.
    fn receive(&self, record: impl FnOnce(&mut Script)) -> Behaviour {
        let mut script = self.0.lock();
        record(&mut script);
        script.behaviour.clone()
    }

    async fn behave_as<T>(
        &self,
        behaviour: Behaviour,
        answer: impl FnOnce(&mut Store, v1::ResponseHeader) -> Result<T, DetailedStatus>,
    ) -> Result<Response<T>, Status> {
        match behaviour {
            Behaviour::Refuse(status) => return Err(status.into()),
            Behaviour::Silent => return std::future::pending().await,
            _ => {}
        }
        let answer = self.answer(answer);
        match behaviour {
            Behaviour::Garble => Err(Status::unavailable("the proxy lost its upstream")),
            Behaviour::ApplyAndRefuse(status) => Err(status.into()),
            Behaviour::ApplyAndHang => std::future::pending().await,
            Behaviour::Slow(pause) => {
                // The fault itself, which no condition ends.
                let _ = tokio::time::timeout(pause, std::future::pending::<()>()).await;
                answer
            }
            _ => answer,
        }
    }

    /// Answers a write as the behaviour says. It is applied once only if it is under a session.
    async fn write<R: Message + Default, A: Message + Default>(
        &self,
        request: Request<R>,
        session: fn(&mut R) -> &mut Option<v1::SessionCall>,
        header: fn(&mut A) -> &mut Option<v1::ResponseHeader>,
        apply: fn(&mut Store, R) -> Result<A, DetailedStatus>,
    ) -> Result<Response<A>, Status> {
        self.behave(|store, told| {
            let mut answer = store.mutate(request.into_inner(), session, apply)?;
            *header(&mut answer) = Some(v1::ResponseHeader { revision: store.revision(), ..told });
            Ok(answer)
        })
        .await
    }

    /// Serves a request regardless of the scripted behaviour, unless the node is scripted to reply `NotLeader`.
    fn lead<T>(
        &self,
        answer: impl FnOnce(&mut Store, v1::ResponseHeader) -> Result<T, DetailedStatus>,
    ) -> Result<Response<T>, Status> {
        let behaviour = self.0.lock().behaviour.clone();
        match behaviour {
            Behaviour::Refuse(status) if status.code() == Some(ErrorCode::NotLeader) => Err(status.into()),
            _ => self.answer(answer),
        }
    }
}

fn timeout_of<T>(request: &Request<T>) -> Option<String> {
    request.metadata().get("grpc-timeout").map(|value| value.to_str().unwrap().to_owned())
}

#[tonic::async_trait]
impl Kv for Service {
    async fn put(&self, request: Request<v1::PutRequest>) -> Result<Response<v1::PutResponse>, Status> {
        let behaviour = self.receive(|script| {
            script.puts += 1;
            script.timeout = timeout_of(&request);
            let header = |name| request.metadata().get(name).map(|value| value.to_str().unwrap().to_owned());
            script.traceparent = header(d_engine_proto::TRACEPARENT);
            script.forward = header(d_engine_proto::FORWARD_HEADER);
        });
        self.behave_as(behaviour, |store, header| {
            let response = store.mutate(request.into_inner(), |put| &mut put.session, Store::put)?;
            Ok(v1::PutResponse {
                header: Some(v1::ResponseHeader { revision: store.revision(), ..header }),
                ..response
            })
        })
        .await
    }

    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::GetResponse>, Status> {
        let behaviour = self.receive(|script| {
            script.gets += 1;
            script.timeout = timeout_of(&request);
        });
        self.behave_as(behaviour, |store, mut header| {
            let request = request.into_inner();
            let kv = store.read(request.read, &mut header)?.remove(&request.key);
            Ok(v1::GetResponse { header: Some(header), kv })
        })
        .await
    }

    async fn range(&self, request: Request<v1::RangeRequest>) -> Result<Response<v1::RangeResponse>, Status> {
        let descending = request.get_ref().order() == v1::RangeOrder::Descending;
        let v1::RangeRequest { range, read, .. } = request.into_inner();
        {
            let (mut script, read) = (self.0.lock(), read.unwrap_or_default());
            if script
                .only_consistency
                .is_some_and(|only| ![v1::Consistency::Unspecified, only].contains(&read.consistency()))
            {
                return Err(refused(ErrorCode::FailedPrecondition).into());
            }
            if read.revision == 0 {
                script.min_revisions.push(read.min_revision);
            }
        }
        let keys_max = self.0.lock().page_keys_max;
        let page = self.behave(|store, mut header| {
            let range = range.unwrap();
            let mut kvs: Vec<_> =
                store.read(read, &mut header)?.into_values().filter(|kv| inside(&range, &kv.key)).collect();
            if descending {
                kvs.reverse();
            }
            // The start of the next page, or its exclusive end.
            let next =
                kvs.get(keys_max).map(|next| if descending { kvs[keys_max - 1].key.clone() } else { next.key.clone() });
            let count = next.is_none().then_some(kvs.len() as u64);
            kvs.truncate(keys_max);
            let header = Some(header);
            Ok(v1::RangeResponse { header, kvs, count, more: next.is_some(), next: next.unwrap_or_default() })
        });
        let page = page.await?;
        if !page.get_ref().more {
            let (store, interfere) = {
                let mut script = self.0.lock();
                script.lists += 1;
                (Arc::clone(&script.store), script.after_list.take())
            };
            if let Some(interfere) = interfere {
                interfere(&mut store.lock());
            }
        }
        Ok(page)
    }

    async fn get_many(&self, request: Request<v1::GetManyRequest>) -> Result<Response<v1::GetManyResponse>, Status> {
        self.behave(|store, mut header| {
            let request = request.into_inner();
            let all = store.read(request.read, &mut header)?;
            let kvs = request.keys.iter().filter_map(|key| all.get(key)).cloned().collect();
            Ok(v1::GetManyResponse { header: Some(header), kvs })
        })
        .await
    }

    async fn delete(&self, request: Request<v1::DeleteRequest>) -> Result<Response<v1::DeleteResponse>, Status> {
        self.write(request, |delete| &mut delete.session, |answer| &mut answer.header, Store::delete).await
    }

    async fn delete_range(
        &self,
        request: Request<v1::DeleteRangeRequest>,
    ) -> Result<Response<v1::DeleteRangeResponse>, Status> {
        self.write(request, |delete| &mut delete.session, |answer| &mut answer.header, Store::delete_range).await
    }

    async fn compare_and_swap(
        &self,
        _: Request<v1::CompareAndSwapRequest>,
    ) -> Result<Response<v1::CompareAndSwapResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn increment(&self, _: Request<v1::IncrementRequest>) -> Result<Response<v1::IncrementResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn txn(&self, request: Request<v1::TxnRequest>) -> Result<Response<v1::TxnResponse>, Status> {
        let response = self.write(request, |txn| &mut txn.session, |answer| &mut answer.header, Store::txn).await;
        self.0.lock().txn_error.take().map_or(response, |error| Err(error.into()))
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn members(&self, _: Request<v1::MembersRequest>) -> Result<Response<v1::MembersResponse>, Status> {
        let members_after = self.0.lock().members_after;
        let _ = tokio::time::timeout(members_after, std::future::pending::<()>()).await;
        let (members, leader) = {
            let script = self.0.lock();
            (script.members.clone(), script.leader.clone())
        };
        self.answer(|_, header| Ok(v1::MembersResponse { header: Some(header), members, leader, unix_time_ms: None }))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        self.answer(|_, header| Ok(v1::StatusResponse { header: Some(header), ..v1::StatusResponse::default() }))
    }

    async fn change_member(
        &self,
        _: Request<v1::ChangeMemberRequest>,
    ) -> Result<Response<v1::ChangeMemberResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn transfer_leadership(
        &self,
        _: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}
