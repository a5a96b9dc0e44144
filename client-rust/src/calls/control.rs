//! The control stream: it renews all leases of the client, and its member announces the leader and the members.
//!
//! Any member serves the stream, so it stays on its member when the leader changes. It moves to another member when it
//! breaks, when a response is overdue, or when its member has known no leader for too long. The old stream is then read
//! for a while, so that a late result still counts.
//!
//! The stream shares the connection of the client's watches. If it falls behind the client's own bulk data there, it
//! gets a connection of its own: HTTP/2 cannot overtake what is already in the buffers of a socket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_common::{guard, reached};
use d_engine_proto::{DetailedStatus, ErrorCode, v1};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryFutureExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::renewals::{Renewal, Renewed};
use super::shared::Shared;
use crate::connection::{Address, ConnectTimeouts, Connection, PING_PERIOD, ReceivedBytes};
use crate::protocol::{Failure, Problem, stream_failure};
use crate::topology::{LEADERLESS_MAX, ServedBy};
use crate::types::LossReason;

const METHOD: &str = "/d_engine.v1.Control/Exchange";
/// A renewal is overdue after a sixth of its TTL, within these bounds. A ping gets the upper bound.
const TIMEOUT_MIN: Duration = Duration::from_millis(25);
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// A renewal that a follower forwards and the leader commits takes up to so many round trips.
const RENEWAL_ROUND_TRIPS: u32 = 4;
/// An HTTP/2 proxy may pass any stream to a hung member. A working member responds to a new stream at once, so this many
/// streams of a connection get only an eighth of the time for their first response.
const PROXY_RETRIES: u32 = 7;
/// Renewals in one request. With the largest holders, that is about 1 MiB.
const BATCH_MAX: usize = 256;
/// The limit for renewals that await their result. A member reads no more than this at once.
const PENDING_MAX: usize = 1024;
/// With this much other data under way, the client's own traffic may be why a response is overdue.
const BULK_BYTES: u64 = 32 << 10;
/// How long the client works without a control stream after a member has rejected the stream.
const FALLBACK_PERIOD: Duration = Duration::from_secs(30);
/// A stream that was served for this long counts as working: earlier failures no longer lengthen the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct ControlState {
    /// Whether the cluster supports control streams, even if none is open at the moment.
    pub(super) is_supported: bool,
    pub(super) open: Option<ControlPeer>,
}

#[derive(Debug)]
pub(super) struct ControlPeer {
    pub(super) address: Address,
    pub(super) knows_leader: bool,
    /// Whether this member named itself as the last leader. A leader that hangs or is partitioned announces no
    /// successor.
    pub(super) has_led: bool,
}

enum StreamEnd {
    Failed(Failure),
    /// The member runs a custom state machine, or it or a proxy denies the stream to this client.
    Rejected,
    /// A response has not come within this time.
    Overdue(Duration),
    Leaderless,
}

pub(super) async fn run_control_stream(shared: Arc<Shared>) {
    loop {
        let changed = shared.changed.notified();
        if shared.state.lock().topology.is_discovered() {
            break;
        }
        changed.await;
    }
    let mut reconnect = ReconnectState::default();
    loop {
        let deadline = shared.deadline(Instant::now() + FALLBACK_PERIOD);
        if let Ok(address) = shared.choose(ServedBy::Sticky, &reconnect.tried, &deadline).await {
            reconnect.run_stream(&shared, address).await;
        }
        let pause_max = shared.renewals.shortest_ttl().map_or(Duration::MAX, |ttl| ttl / 8);
        sleep(shared.backoff(reconnect.failures).min(pause_max)).await;
        reconnect.failures = reconnect.failures.saturating_add(1);
    }
}

#[derive(Default)]
struct ReconnectState {
    /// The addresses that have failed since a stream last worked, or since all addresses were last tried.
    tried: Vec<Address>,
    failures: u32,
    needs_own_connection: bool,
}

impl ReconnectState {
    async fn run_stream(&mut self, shared: &Arc<Shared>, address: Address) {
        if self.tried.contains(&address) {
            self.tried.clear();
        }
        self.tried.push(address.clone());
        let connections = &shared.network.connections;
        let connecting = async {
            if self.needs_own_connection {
                connections.unshared(&address).await
            } else {
                connections.get(&address).await
            }
        };
        // The connect timeout covers neither a DNS lookup nor a login.
        let ConnectTimeouts { wait, handshake } = shared.settings.connect_timeouts;
        let mut limit = 2 * wait;
        if self.needs_own_connection {
            // The next attempt cannot take over this handshake, so it gets more time.
            limit = wait.saturating_mul(self.failures.max(1)).min(2 * handshake);
        }
        // An unreachable member must not use up a short lease. After further failures, a slow one gets more time.
        if let Some(ttl) = shared.renewals.shortest_ttl() {
            limit = limit.min((ttl / 6).max(TIMEOUT_MIN).saturating_mul(self.failures.max(1)));
        }
        let connection = match timeout(limit, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(failure)) => return shared.note_stream_failure(&address, &failure),
            Err(_) => return,
        };
        let opened = Instant::now();
        let mut retries = if shared.state.lock().topology.may_be_balancer(&address) { PROXY_RETRIES } else { 0 };
        let (stream, end) = loop {
            let mut stream = ControlStream::open(shared, &address, &connection, retries > 0 && guard!("proxy-retries"));
            let end = stream.run().await;
            shared.renewals.put_back(stream.pending.values().map(|pending| pending.renewal.clone()));
            match end {
                StreamEnd::Overdue(after) if stream.is_probing() => stream.read_late_results(after),
                end => break (stream, end),
            }
            retries -= 1;
        };
        shared.state.lock().control.open = None;
        if stream.last_served.is_some_and(|served| served >= opened + STABLE_AFTER) {
            (self.tried, self.failures) = (vec![address.clone()], 0);
        }
        match end {
            StreamEnd::Rejected => self.fall_back(shared).await,
            StreamEnd::Failed(failure) if failure.is_rejected_with(ErrorCode::Unauthenticated) => {
                shared.network.log_in(&address, &connection);
                self.tried.pop();
                // Only a shared connection can log in.
                self.needs_own_connection = false;
                if !shared.should_reauthenticate(&failure) {
                    self.fall_back(shared).await;
                }
            }
            StreamEnd::Failed(failure) => stream.fail(&failure),
            StreamEnd::Leaderless => stream.leave(TIMEOUT_MAX),
            StreamEnd::Overdue(after) if stream.leaderless_at.is_some() => stream.leave(after),
            StreamEnd::Overdue(after) if !self.needs_own_connection && stream.is_behind_bulk_data() => {
                self.needs_own_connection = true;
                stream.read_late_results(after);
            }
            StreamEnd::Overdue(after) => {
                let failure = Failure::TimedOut { sent: true, after };
                shared.repair_connection(&address, &connection, stream.received_bytes, &failure).await;
                stream.leave(after);
            }
        }
    }

    /// Works without a control stream for a while. Renewals wait during the next attempt to open a stream, so that
    /// attempt goes to the member that has just responded, after the shortest backoff.
    async fn fall_back(&mut self, shared: &Shared) {
        run_without_stream(shared).await;
        (self.tried, self.failures) = (Vec::new(), 0);
    }
}

/// The fallback for `FALLBACK_PERIOD`: each lease is renewed by a request of its own, and the member list is polled.
async fn run_without_stream(shared: &Shared) {
    if std::mem::take(&mut shared.state.lock().control.is_supported) {
        shared.network.refresh_requested.notify_one();
    }
    let end = Instant::now() + FALLBACK_PERIOD;
    while let Ok(renewals) = tokio::time::timeout_at(end, shared.renewals.take(BATCH_MAX)).await {
        renewals.into_iter().for_each(|renewal| renewal.finish(Renewed::NoStream));
    }
}

struct Pending {
    renewal: Renewal,
    sent: Moment,
    begun: Instant,
    timeout: Duration,
}

struct ControlStream {
    shared: Arc<Shared>,
    address: Address,
    connection: Arc<Connection>,
    requests: mpsc::Sender<v1::ControlRequest>,
    responses: BoxStream<'static, Result<v1::ControlResponse, Status>>,
    pending: BTreeMap<u64, Pending>,
    last_id: u64,
    /// When the ping was sent that has no response yet.
    pinged: Option<Instant>,
    /// The connection's count of received bytes when the stream began to wait for a response.
    received_bytes: ReceivedBytes,
    /// When to give up on a member that knows no leader.
    leaderless_at: Option<Instant>,
    /// When the member last responded while it knew a leader.
    last_served: Option<Instant>,
    has_retry: bool,
    round_trip: Option<Duration>,
    /// A random factor for timeouts, so that the clients of one member do not all leave at once.
    jitter: f64,
}

impl ControlStream {
    fn open(shared: &Arc<Shared>, address: &Address, connection: &Arc<Connection>, has_retry: bool) -> Self {
        // The channel fits each pending renewal in a request of its own, and a ping.
        let (requests, mut queue) = mpsc::channel(PENDING_MAX + 1);
        let mut grpc = Grpc::new(connection.channel.clone());
        let opening = async move {
            grpc.ready().await.map_err(|error| Status::unavailable(Problem::of(&error).message))?;
            let requests = tonic::Request::new(stream::poll_fn(move |context| queue.poll_recv(context)));
            let codec = ProstCodec::<v1::ControlRequest, v1::ControlResponse>::default();
            grpc.streaming(requests, PathAndQuery::from_static(METHOD), codec).await.map(tonic::Response::into_inner)
        };
        Self {
            shared: Arc::clone(shared),
            address: address.clone(),
            connection: Arc::clone(connection),
            requests,
            responses: opening.try_flatten_stream().boxed(),
            pending: BTreeMap::new(),
            last_id: 0,
            pinged: None,
            received_bytes: connection.received_bytes(),
            leaderless_at: None,
            last_served: None,
            has_retry,
            round_trip: None,
            jitter: 1.0 + shared.state.lock().rng.f64() / 4.0,
        }
    }

    async fn run(&mut self) -> StreamEnd {
        let mut next_ping = self.send(Vec::new());
        loop {
            let awaited = self.pending.values().map(|pending| (pending.begun, self.timeout_of(pending)));
            let awaited = awaited.chain(self.pinged.map(|begun| (begun, TIMEOUT_MAX.mul_f64(self.jitter))));
            let overdue = awaited.map(|(begun, timeout)| (begun + timeout, timeout)).min();
            let capacity = BATCH_MAX.min(PENDING_MAX - self.pending.len());
            tokio::select! {
                biased;
                response = self.responses.next() => match self.receive(response) {
                    Ok(Some(members)) => self.announce(&members),
                    Ok(None) => {}
                    Err(end) => return end,
                },
                renewals = self.shared.renewals.take(capacity), if capacity > 0 => next_ping = self.send(renewals),
                () = sleep_until(overdue.map_or(next_ping, |(at, _)| at)) => match overdue {
                    Some((_, timeout)) => return StreamEnd::Overdue(timeout),
                    None => next_ping = self.send(Vec::new()),
                },
                () = sleep_until(self.leaderless_at.unwrap_or(next_ping)), if self.leaderless_at.is_some() => {
                    return StreamEnd::Leaderless;
                }
            }
        }
    }

    /// The timeout of a renewal, scaled by the round-trip time. Over a slow link, the client would otherwise leave a
    /// working member at every renewal, maybe for a member that hangs.
    fn timeout_of(&self, pending: &Pending) -> Duration {
        if self.is_probing() {
            return self.connection.silence_allowed().clamp(pending.timeout / 8, pending.timeout);
        }
        let round_trip = self.round_trip.filter(|_| guard!("renewal-timeout")).unwrap_or_default();
        (RENEWAL_ROUND_TRIPS * round_trip).clamp(pending.timeout, 2 * pending.timeout)
    }

    fn is_probing(&self) -> bool {
        self.has_retry && self.round_trip.is_none() && !self.pending.is_empty()
    }

    /// Sends renewals, or a ping if there are none. Returns when the next ping is due.
    fn send(&mut self, renewals: Vec<Renewal>) -> Instant {
        let (sent, begun) = (Moment::now(), Instant::now());
        if self.pending.is_empty() && self.pinged.is_none() {
            self.received_bytes = self.connection.received_bytes();
        }
        if renewals.is_empty() {
            self.pinged = Some(begun);
        }
        let mut request = v1::ControlRequest::default();
        for renewal in renewals {
            self.last_id += 1;
            request.renewals.push(renewal.hold.renewal(self.last_id, sent));
            let timeout = (renewal.hold.renewal_ttl() / 6).clamp(TIMEOUT_MIN, TIMEOUT_MAX).mul_f64(self.jitter);
            self.pending.insert(self.last_id, Pending { renewal, sent, begun, timeout });
        }
        // If the stream has ended, its responses say why.
        let _ = self.requests.try_send(request);
        begun + PING_PERIOD
    }

    /// Passes the results in a response on to their keepers, and returns its announcement.
    fn receive(
        &mut self,
        response: Option<Result<v1::ControlResponse, Status>>,
    ) -> Result<Option<v1::MembersResponse>, StreamEnd> {
        let closed = || StreamEnd::Failed(Failure::Lost(Problem::text("the node closed the control stream")));
        let v1::ControlResponse { header, results, members } = response.ok_or_else(closed)?.map_err(classify)?;
        let renewed = results.first().and_then(|result| self.pending.get(&result.id)).map(|pending| pending.begun);
        let checked = match self.pinged.take_if(|_| members.is_some()).or(renewed) {
            Some(begun) => {
                let took = begun.elapsed();
                self.round_trip = Some(self.round_trip.map_or(took, |fastest| fastest.min(took)));
                self.shared.record_answer(&self.address, header.as_ref(), took)
            }
            None => {
                let identified = self.shared.state.lock().topology.check_cluster(&header.unwrap_or_default());
                identified.map_err(|wrong_cluster| Failure::WrongCluster(wrong_cluster.0))
            }
        };
        checked.map_err(StreamEnd::Failed)?;
        if members.as_ref().is_none_or(|members| members.leader.is_some()) {
            (self.last_served, self.leaderless_at) = (Some(Instant::now()), None);
        }
        for result in results {
            if let Some(Pending { renewal, sent, .. }) = self.pending.remove(&result.id) {
                renewal.finish(Renewed::Answered(sent, result));
            }
        }
        Ok(members)
    }

    fn announce(&mut self, members: &v1::MembersResponse) {
        if members.leader.is_none() && self.leaderless_at.is_none() {
            self.leaderless_at = Some(Instant::now() + LEADERLESS_MAX.mul_f64(self.jitter));
        }
        let own_id = members.header.unwrap_or_default().node_id;
        let leads = members.leader.as_ref().map(|leader| leader.node_id == own_id);
        {
            let control = &mut self.shared.state.lock().control;
            let has_led = leads.unwrap_or(control.open.as_ref().is_some_and(|known| known.has_led));
            let peer = ControlPeer { address: self.address.clone(), knows_leader: leads.is_some(), has_led };
            *control = ControlState { is_supported: true, open: Some(peer) };
        }
        self.shared.update_members(members);
    }

    fn is_behind_bulk_data(&self) -> bool {
        self.connection.received_bytes().since(self.received_bytes) + self.shared.in_flight.bytes() >= BULK_BYTES
    }

    fn fail(self, failure: &Failure) {
        tracing::debug!(address = %self.address, cause = failure.message(), "the control stream ended");
        // Any other address may merely have passed to another cluster.
        let is_at_leader = self.shared.state.lock().topology.is_leader_address(&self.address);
        match failure {
            Failure::WrongCluster(_) if is_at_leader && guard!("restore-lock") => {
                self.pending.values().for_each(|pending| pending.renewal.hold.lose(LossReason::ClusterRestored));
            }
            Failure::Lost(_) => self.shared.network.connections.discard(&self.address, &self.connection),
            _ => self.try_another_member(),
        }
        self.shared.note_stream_failure(&self.address, failure);
    }

    /// Abandons a stream that has not broken, but has been useless for the duration `after`.
    fn leave(self, after: Duration) {
        tracing::debug!(address = %self.address, ?after, "leaving a node that is slow or knows no leader");
        reached!("client/member-left");
        self.try_another_member();
        self.shared.look_for_other_members();
        self.read_late_results(after);
    }

    /// Behind a balancer, only a new connection leads to another member.
    fn try_another_member(&self) {
        if self.shared.state.lock().topology.may_be_balancer(&self.address) {
            self.shared.network.connections.discard(&self.address, &self.connection);
        }
    }

    /// Keeps reading the stream in the background, for a few times as long as the client has `waited`. That limit keeps
    /// the number of abandoned streams small.
    fn read_late_results(mut self, waited: Duration) {
        let tasks = self.shared.network.tasks.clone();
        tasks.spawn_until_closed(timeout(4 * waited, async move {
            while !self.pending.is_empty() {
                let response = self.responses.next().await;
                if self.receive(response).is_err() {
                    return;
                }
            }
        }));
    }
}

fn classify(status: Status) -> StreamEnd {
    let is_denied = DetailedStatus::from_status(&status).is_some_and(|status| status.is_permission_denied());
    if is_denied || matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) {
        return StreamEnd::Rejected;
    }
    StreamEnd::Failed(stream_failure(status))
}
