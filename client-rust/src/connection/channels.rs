//! Connections: one HTTP/2 channel per address, made when it is first needed.
//!
//! Connecting is a separate step, shared by all callers that wait for it. If it fails, all of them get the error, and
//! certainly none of their requests was sent. They also get an error if connecting is slow, but the `handshake`
//! continues.
//!
//! The tasks of a connection belong to the client (`tasks`) and end with it.
//!
//! A connection on which attempts have received nothing at all for a while is dropped, and the next attempt makes a new
//! one. While a response is overdue, the client also requests the member list over the same connection. So a connection
//! stays silent only if it is dead or its node hangs. An address has one connection at a time, and a connection that
//! was slow to establish may stay silent for longer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use d_engine_common::net::Dialer;
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use super::address::Address;
use super::handshake::{ConnectTimeouts, race, timed_out};
use super::in_process::InProcessNode;
use super::login::{AuthChannel, Login};
use super::pipeline::Pipeline;
use super::privacy::Privacy;
use super::tasks::Tasks;
use super::transport::{Connector, ReceiveCounter};
use super::{SUSPECT_AFTER, Security};
use crate::protocol::{Failure, Problem};
use crate::types::ErrorCause;

/// A dead connection is noticed after interval plus timeout, even if nothing is in flight. Renewals with the default TTL
/// come more often, so their connection needs no pings.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A page of a range fits, so it needs no window update while it is sent.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The maximum of HTTP/2, so that flow control applies only to streams. Otherwise a few answers that their callers do
/// not read would block all others, such as the response to a lease renewal. Unread answers wait in memory, as those of
/// the pipeline do.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// Lets the answers to hundreds of gets arrive in one frame and one read. The default of HTTP/2 is 16 KiB.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// How long several attempts, each shorter than [`SUSPECT_AFTER`], must receive nothing before the connection is
/// dropped. An overloaded leader is silent for a while too, and new connections would only add to its load.
pub(super) const CUMULATIVE_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Upper bound for [`Connection::silence_allowed`]. A handshake may have been slow for a reason that has passed.
const SILENCE_ALLOWED_MAX: Duration = Duration::from_secs(4);

type Connected = (AuthChannel, ReceiveCounter, Duration);
type Connecting = Shared<BoxFuture<'static, Result<Connected, Failure>>>;

enum Slot {
    /// A connection attempt, with its generation and the notification that tells waiting callers that it is overdue.
    Connecting(u64, Connecting, Arc<Notify>),
    Ready(Arc<Connection>),
}

impl Slot {
    fn generation(&self) -> u64 {
        match self {
            Self::Connecting(generation, ..) => *generation,
            Self::Ready(connection) => connection.generation,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) channel: AuthChannel,
    pub(crate) pipeline: Arc<Pipeline>,
    receive_counter: ReceiveCounter,
    /// An upper bound for the round-trip time: the duration of the handshake, or of a faster request since.
    round_trip: Mutex<Duration>,
    /// The count of received bytes when the last attempt timed out, and since when that count has not changed.
    silence: Mutex<Option<(ReceivedBytes, Instant)>>,
    /// Tells successive connections to one address apart.
    generation: u64,
}

impl Connection {
    fn new((channel, receive_counter, handshake): Connected, generation: u64) -> Arc<Self> {
        Arc::new(Self {
            channel,
            pipeline: Arc::default(),
            receive_counter,
            round_trip: Mutex::new(handshake),
            silence: Mutex::default(),
            generation,
        })
    }

    #[cfg(test)]
    pub(crate) fn dangling() -> Arc<Self> {
        let channel = AuthChannel::new(Endpoint::from_static("http://nowhere:1").connect_lazy(), false);
        Self::new((channel, ReceiveCounter::default(), Duration::ZERO), 0)
    }

    pub(crate) fn received_bytes(&self) -> ReceivedBytes {
        ReceivedBytes(self.receive_counter.bytes())
    }

    /// How long a silence may be due to a slow link alone.
    pub(crate) fn silence_allowed(&self) -> Duration {
        SILENCE_ALLOWED_MAX.min(2 * *self.round_trip.lock())
    }

    pub(crate) fn note_response(&self, latency: Duration) {
        let mut round_trip = self.round_trip.lock();
        *round_trip = latency.min(*round_trip);
    }

    /// Whether the connection should be dropped: an attempt that lasted `after` got no answer, and nothing was received
    /// since it began with `received_bytes`. The silences of several attempts add up, because each attempt may be
    /// shorter than a response takes.
    pub(crate) fn is_dead(&self, received_bytes: ReceivedBytes, after: Duration) -> bool {
        if self.channel.is_in_process() || self.received_bytes() != received_bytes {
            return false;
        }
        let now = Instant::now();
        let begun = now.checked_sub(after).unwrap_or(now);
        let mut silence = self.silence.lock();
        let since = match *silence {
            Some((before, since)) if before == received_bytes => since.min(begun),
            _ => begun,
        };
        *silence = Some((received_bytes, since));
        let silence_max = if after < SUSPECT_AFTER { CUMULATIVE_SILENCE_MAX } else { SUSPECT_AFTER };
        now.saturating_duration_since(since) >= silence_max.max(self.silence_allowed())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedBytes(pub(super) u64);

impl ReceivedBytes {
    pub(crate) fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

pub(crate) struct Connections {
    timeouts: ConnectTimeouts,
    security: Security,
    /// `None`: the client has no user.
    login: Option<Arc<Login>>,
    allows_clear_text: bool,
    /// If set, every connection leads to this node, and no socket is ever opened.
    in_process: Option<Arc<InProcessNode>>,
    tasks: Tasks,
    slots: Mutex<Slots>,
    /// The dialers outlive connections, so that only the first connection to a host name waits for DNS.
    dialers: Mutex<BTreeMap<Address, Dialer>>,
    /// Called when a connection was dropped, before a new one can be made.
    on_discard: Box<dyn Fn() + Send + Sync>,
    /// Whether the next connection to an address may lead to another member. It is called without any lock.
    may_be_balancer: Arc<dyn Fn(&Address) -> bool + Send + Sync>,
}

#[derive(Default)]
struct Slots {
    by_address: BTreeMap<Address, Slot>,
    next_generation: u64,
}

impl Connections {
    pub(crate) fn new(
        timeouts: ConnectTimeouts,
        security: Security,
        login: Option<Login>,
        tasks: Tasks,
        on_discard: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let (login, on_discard) = (login.map(Arc::new), Box::new(on_discard));
        let (slots, dialers) = (Mutex::default(), Mutex::default());
        Self {
            timeouts,
            security,
            login,
            allows_clear_text: false,
            in_process: None,
            tasks,
            slots,
            dialers,
            on_discard,
            may_be_balancer: Arc::new(|_| true),
        }
    }

    pub(crate) fn with_balancers(self, may_be_balancer: impl Fn(&Address) -> bool + Send + Sync + 'static) -> Self {
        Self { may_be_balancer: Arc::new(may_be_balancer), ..self }
    }

    pub(crate) fn with_in_process(self, in_process: Option<Arc<InProcessNode>>) -> Self {
        Self { in_process, ..self }
    }

    pub(crate) fn with_clear_text(self, allows_clear_text: bool) -> Self {
        Self { allows_clear_text, ..self }
    }

    pub(crate) fn ready(&self, address: &Address) -> Option<Arc<Connection>> {
        match self.slots.lock().by_address.get(address) {
            Some(Slot::Ready(connection)) => Some(Arc::clone(connection)),
            _ => None,
        }
    }

    /// The connection to `address`, made if there is none. No request was sent if this fails.
    pub(crate) async fn get(&self, address: &Address) -> Result<Arc<Connection>, Failure> {
        loop {
            let (generation, connecting, overdue) = {
                let mut slots = self.slots.lock();
                match slots.by_address.get(address) {
                    Some(Slot::Ready(connection)) => return Ok(Arc::clone(connection)),
                    Some(Slot::Connecting(generation, connecting, overdue)) if !has_failed(connecting) => {
                        (*generation, connecting.clone(), Arc::clone(overdue))
                    }
                    // The caller that started the failed attempt is gone, maybe since long ago.
                    Some(Slot::Connecting(..)) | None => {
                        slots.next_generation += 1;
                        let generation = slots.next_generation;
                        let overdue = Arc::default();
                        let connecting = self.connect(address, Arc::clone(&overdue));
                        let slot = Slot::Connecting(generation, connecting.clone(), Arc::clone(&overdue));
                        slots.by_address.insert(address.clone(), slot);
                        (generation, connecting, overdue)
                    }
                }
            };
            let connected = tokio::select! {
                biased;
                connected = connecting => connected,
                () = overdue.notified() => return Err(Failure::NotSent(timed_out(self.timeouts.wait))),
            };
            let mut slots = self.slots.lock();
            match (slots.by_address.get(address), connected) {
                // Another waiting caller was faster, and its connection is used, so that there is one pipeline for all.
                (Some(Slot::Ready(connection)), Ok(_)) if connection.generation == generation => {
                    return Ok(Arc::clone(connection));
                }
                (Some(slot), Ok(connected)) if slot.generation() == generation => {
                    let connection = Connection::new(connected, generation);
                    slots.by_address.insert(address.clone(), Slot::Ready(Arc::clone(&connection)));
                    return Ok(connection);
                }
                // Discarded in the meantime. A connection without a slot would never be closed.
                (_, Ok(_)) => {}
                (slot, Err(failure)) => {
                    if slot.is_some_and(|slot| slot.generation() == generation) {
                        slots.by_address.remove(address);
                    }
                    return Err(failure);
                }
            }
        }
    }

    /// Whether a handshake with `address` is still under way, or has succeeded.
    pub(crate) fn may_connect(&self, address: &Address) -> bool {
        self.slots.lock().by_address.contains_key(address)
    }

    /// A new connection that no other caller gets. It ends when it is dropped.
    pub(crate) async fn unshared(&self, address: &Address) -> Result<Arc<Connection>, Failure> {
        let connected = self.connect(address, Arc::default()).await?;
        // The generations of shared connections begin at 1.
        Ok(Connection::new(connected, 0))
    }

    /// Why there is no IP address for `address`, if its DNS lookup is slow or has failed.
    pub(crate) fn unresolved(&self, address: &Address) -> Option<Problem> {
        let message = self.dialers.lock().get(address).filter(|dialer| !dialer.has_address())?.dns_problem()?;
        Some(Problem::new(ErrorCause::DnsFailed, message))
    }

    fn connect(&self, address: &Address, overdue: Arc<Notify>) -> Connecting {
        if let Some(node) = &self.in_process {
            let connected = (AuthChannel::in_process(Arc::clone(node)), ReceiveCounter::default(), Duration::ZERO);
            return std::future::ready(Ok(connected)).boxed().shared();
        }
        let new_dialer = || Dialer::new(address.as_str(), None);
        let dialer = self.dialers.lock().entry(address.clone()).or_insert_with(new_dialer).clone();
        let (security, timeouts, tasks) = (self.security.clone(), self.timeouts, self.tasks.clone());
        let (address, login, allows_clear_text) = (address.clone(), self.login.clone(), self.allows_clear_text);
        let may_be_balancer = Arc::clone(&self.may_be_balancer);
        self.spawn(async move {
            // Not part of the connect timeout: each caller waits as long as its own deadline allows.
            let resolved = dialer.resolve().await;
            resolved.map_err(|error| Failure::NotSent(Problem::new(ErrorCause::DnsFailed, error.to_string())))?;
            let opened = race(
                timeouts,
                &overdue,
                || may_be_balancer(&address),
                |timeout, is_accepted| {
                    let (begun, tasks) = (Instant::now(), tasks.clone());
                    open(&address, dialer.clone(), security.clone(), timeout, is_accepted, |endpoint| {
                        endpoint.executor(tasks)
                    })
                    .map_ok(move |opened| (opened, begun.elapsed()))
                },
            );

            let ((channel, receive_counter, privacy), handshake) = opened.await.map_err(Failure::NotSent)?;
            let mut channel = AuthChannel::new(channel, privacy.is_exposed() && !allows_clear_text);
            if let Some(login) = login {
                channel = login.attach(channel).await?;
            }
            Ok((channel, receive_counter, handshake))
        })
    }

    fn spawn(&self, connect: impl Future<Output = Result<Connected, Failure>> + Send + 'static) -> Connecting {
        let connecting = self.tasks.spawn_until_closed(connect);
        // If the task gives no result, the client was closed or its runtime has ended.
        let gone = || Failure::NotSent(Problem::text("the client was closed"));
        async move { connecting.await.ok().flatten().unwrap_or_else(|| Err(gone())) }.boxed().shared()
    }

    pub(crate) fn can_log_in(&self) -> bool {
        self.login.is_some()
    }

    pub(crate) fn is_logging_in(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_under_way())
    }

    /// Authenticates over a connection on which the node has rejected the client, because its token is missing or has
    /// expired. Requests to that node wait for the login, and get a new pipeline. Operations in flight are answered as
    /// before.
    pub(crate) fn log_in(&self, address: &Address, connection: &Connection) {
        let Some(login) = self.login.clone() else { return };
        {
            let Slots { by_address, next_generation } = &mut *self.slots.lock();
            if let Some(slot) = by_address.get_mut(address).filter(|slot| slot.generation() == connection.generation) {
                let (channel, receive_counter) = (connection.channel.clone(), connection.receive_counter.clone());
                let handshake = *connection.round_trip.lock();
                let logging_in =
                    self.spawn(async move { Ok((login.renew(channel).await?, receive_counter, handshake)) });
                *next_generation += 1;
                *slot = Slot::Connecting(*next_generation, logging_in, Arc::default());
            }
        }
        // This also runs if another call has begun the login, because that call may not have reached this line yet.
        (self.on_discard)();
        connection.pipeline.drain();
    }

    pub(crate) async fn keep_token_fresh(&self) {
        let Some(login) = &self.login else { return };
        let open_channels = || {
            let slots = self.slots.lock();
            let ready = slots.by_address.values().filter_map(|slot| match slot {
                Slot::Ready(connection) => Some(connection.channel.clone()),
                Slot::Connecting(..) => None,
            });
            ready.collect()
        };
        login.keep_token_fresh(open_channels).await;
    }

    /// Drops a broken connection; the next request makes a new one. The old one ends once its operations in flight have
    /// ended.
    pub(crate) fn discard(&self, address: &Address, connection: &Connection) {
        {
            let mut slots = self.slots.lock();
            if slots.by_address.get(address).is_some_and(|slot| slot.generation() == connection.generation) {
                slots.by_address.remove(address);
            }
        }
        (self.on_discard)();
        connection.pipeline.drain();
    }

    pub(crate) fn close(&self, address: &Address) {
        if let Some(connection) = self.ready(address) {
            return self.discard(address, &connection);
        }
        // A handshake may have ended after its callers had left.
        let slots = &mut self.slots.lock().by_address;
        if matches!(slots.get(address), Some(Slot::Connecting(_, result, _)) if result.clone().now_or_never().is_some())
        {
            slots.remove(address);
        }
    }

    pub(crate) fn retain(&self, keep: impl Fn(&Address) -> bool) {
        self.dialers.lock().retain(|address, _| keep(address));
        let discarded: Vec<_> = self.slots.lock().by_address.extract_if(.., |address, _| !keep(address)).collect();
        if !discarded.is_empty() {
            (self.on_discard)();
        }
        for (_, slot) in discarded {
            if let Slot::Ready(connection) = slot {
                connection.pipeline.drain();
            }
        }
    }
}

fn has_failed(connecting: &Connecting) -> bool {
    matches!(connecting.clone().now_or_never(), Some(Err(_)))
}

/// Returns a channel once its first connection is established and the server has sent something.
pub(super) async fn open(
    address: &Address,
    dialer: Dialer,
    security: Security,
    timeout: Duration,
    is_accepted: Arc<AtomicBool>,
    adapt: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<(Channel, ReceiveCounter, Privacy), Problem> {
    let scheme = if security.is_enabled() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}")).map_err(|error| Problem::of(&error))?;
    let endpoint = endpoint
        .connect_timeout(timeout)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .max_frame_size(FRAME_BYTES_MAX)
        // Late answers to cancelled calls count as errors of the server. After 1024 of them, HTTP/2 would close the
        // connection with everything in flight on it.
        .http2_max_local_error_reset_streams(None)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let endpoint = adapt(endpoint);
    let receive_counter = ReceiveCounter::default();
    let (connector, first_read_result) =
        Connector::new(dialer, security, timeout, receive_counter.clone(), is_accepted);
    let privacy = connector.privacy.clone();
    let connecting = async {
        let channel = endpoint.connect_with_connector(connector).await.map_err(|error| Problem::of(&error))?;
        first_read_result
            .await
            .unwrap_or_else(|_| Err(Problem::text("the connection closed before the server responded")))?;
        Ok((channel, receive_counter, privacy))
    };
    match tokio::time::timeout(timeout, connecting).await {
        Ok(connected) => connected,
        Err(_) => Err(timed_out(timeout)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::runtime::Handle;

    use super::*;

    /// The first message of an HTTP/2 server: settings, all defaults.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    async fn server() -> (TcpListener, Address, Connections) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let tasks = Tasks::new(&Handle::current());
        (
            listener,
            address,
            Connections::new(ConnectTimeouts::fixed(Duration::from_secs(120)), Security::default(), None, tasks, || ()),
        )
    }

    async fn greet(listener: TcpListener) {
        let mut greeted: Vec<TcpStream> = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(&SETTINGS).await.unwrap();
            greeted.push(stream);
        }
    }

    #[tokio::test]
    async fn an_abandoned_connect_failure_does_not_reach_a_later_caller() {
        let (listener, address, connections) = server().await;
        assert!(connections.get(&address).now_or_never().is_none(), "given up before it was connected");
        drop(listener.accept().await.unwrap());
        let connecting = match connections.slots.lock().by_address.get(&address) {
            Some(Slot::Connecting(_, connecting, _)) => connecting.clone(),
            _ => panic!("it goes on connecting"),
        };
        assert!(connecting.await.is_err());
        tokio::spawn(greet(listener));
        assert!(connections.get(&address).await.is_ok());
    }

    #[tokio::test]
    async fn a_late_caller_gets_a_new_connection_instead_of_a_discarded_one() {
        let (listener, address, connections) = server().await;
        tokio::spawn(greet(listener));
        let mut late = Box::pin(connections.get(&address));
        assert!(late.as_mut().now_or_never().is_none());
        let first = connections.get(&address).await.unwrap();
        connections.discard(&address, &first);
        let next = late.await.unwrap();
        assert!(connections.ready(&address).is_some_and(|ready| Arc::ptr_eq(&ready, &next)), "it can be closed");
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_that_are_too_short_for_an_answer_add_up_to_a_silence() {
        let connection = Connection::dangling();
        let (received_bytes, short) = (connection.received_bytes(), CUMULATIVE_SILENCE_MAX / 4);
        for _ in 0..3 {
            tokio::time::advance(short).await;
            assert!(!connection.is_dead(received_bytes, short), "a leader with much to do may take as long");
        }
        tokio::time::advance(short).await;
        assert!(connection.is_dead(received_bytes, short));
        connection.receive_counter.add(1);
        assert!(!connection.is_dead(received_bytes, short));
        assert!(!connection.is_dead(connection.received_bytes(), short), "a new silence");
        assert!(connection.is_dead(connection.received_bytes(), SUSPECT_AFTER), "one attempt was long enough");
    }
}
