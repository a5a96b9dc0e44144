//! The HTTP/2 connections (*links*) to other nodes, by address. There are several to each node, so that heartbeats and
//! votes never wait behind data. This module knows nothing of members or of the requests.
//!
//! A connection that carries log entries, a snapshot or forwarded requests is broken when it makes no progress, not
//! when it is slow. An HTTP/2 ping cannot tell a stuck connection from a slow connection, since the ping waits behind
//! the data. So these connections rely on `TCP_USER_TIMEOUT`, which sees each TCP acknowledgement.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use d_engine_common::net::{Dialed, Dialer, TcpStream};
use d_engine_proto::v1;
use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio_util::either::Either;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::address_book::{AddressBook, Endpoints};
use super::addresses::Addresses;
use super::timeouts::LinkTimeout;
use crate::clock::Moment;
use crate::consensus::cluster::TIMEOUT_GROWTH_MAX;
use crate::limits::{
    CONNECTION_WINDOW_BYTES, PEER_MESSAGE_BYTES_MAX, STREAM_WINDOW_BYTES, transfer_time_on_slowest_link,
};
use crate::tls::{Exposure, HostDenial, Tls};

/// Flow-control window for the responses of one stream. Responses to forwarded requests can be large.
const RESPONSE_WINDOW_BYTES: u32 = 8 << 20;

/// How long TCP may retransmit without any acknowledgement, in multiples of the link's timeout. On a congested link, a
/// few retransmissions in a row are normal.
const UNACKNOWLEDGED_TIMEOUT_FACTOR: u32 = 5;

/// By how much a link's timeout exceeds the leader timeout. A pause that is too short to cause an election must not
/// break a connection. With the default settings, a round trip that jumps to a second breaks no connection either.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionClass {
    Data,
    /// Heartbeats, votes and other small requests.
    Control,
    Snapshot,
    Forwarding,
}

/// One connection, which is opened on first use, and reopened after it breaks.
#[derive(Clone)]
pub(super) struct Link {
    channel: Channel,
    pub(super) dialer: Dialer,
    last_dial: Arc<Mutex<Option<LastDial>>>,
    pinned: PinnedAddress,
    aborted: CancellationToken,
    /// How long a small request may go without a response.
    pub(super) timeout: Duration,
}

#[derive(Clone, Copy)]
struct LastDial {
    endpoints: Endpoints,
    /// Whether it used a cached address that DNS had not confirmed. Another server may have taken over that address.
    is_unconfirmed: bool,
}

/// The IP address at which the member behind a host name responds. New connections use that address until one of them
/// fails, because a DNS cache may still have the member's previous address.
type PinnedAddress = Arc<Mutex<Option<SocketAddr>>>;

#[derive(Clone)]
struct AbortableExecutor(CancellationToken);

impl hyper::rt::Executor<BoxFuture<'static, ()>> for AbortableExecutor {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

impl Link {
    /// Closes the connection permanently, and fails its streams.
    pub(super) fn abort(&self) {
        self.aborted.cancel();
    }

    pub(super) fn client(&self) -> PeerClient<Channel> {
        PeerClient::new(self.channel.clone())
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    pub(super) async fn hello(
        &self,
        request: v1::HelloRequest,
        timeout: Duration,
    ) -> Result<v1::HelloResponse, String> {
        let response = with_timeout(timeout, self.client().hello(request)).await;
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| self.dns_error().unwrap_or_else(|| root_cause_text(&status)))
    }

    /// The DNS error, if there is no IP address to connect to. Requests time out before a slow lookup does, and their
    /// errors do not mention DNS.
    pub(super) fn dns_error(&self) -> Option<String> {
        self.dialer.dns_problem().filter(|_| !self.dialer.has_address())
    }

    pub(super) fn endpoints(&self) -> Option<Endpoints> {
        self.last_dial.lock().map(|dial| dial.endpoints)
    }

    pub(super) fn pin_ip_address(&self) {
        // A simulation has no DNS.
        *self.pinned.lock() = self.endpoints().map(|endpoints| endpoints.remote).filter(|_| !cfg!(simulation));
    }

    pub(super) fn unpin_ip_address(&self) {
        *self.pinned.lock() = None;
    }

    pub(super) fn uses_unconfirmed_address(&self) -> bool {
        self.last_dial.lock().is_some_and(|dial| dial.is_unconfirmed)
    }
}

struct Destination {
    dialer: Dialer,
    pinned: PinnedAddress,
    links: BTreeMap<ConnectionClass, Link>,
    timeout: Arc<Mutex<LinkTimeout>>,
    measurement: Option<DropGuard>,
}

pub(crate) struct Links {
    destinations: Mutex<BTreeMap<String, Destination>>,
    pub(super) address_book: Arc<AddressBook>,
    tls: Option<Arc<Tls>>,
    /// The base timeout between members. Longer timeouts and intervals are multiples of it.
    pub(super) base_timeout: Duration,
    /// How long a small request may go without a response, unless its link is slow.
    shortest_timeout: Duration,
    peer_count: AtomicUsize,
    /// Decides which addresses this node may connect to. `None`: all addresses.
    addresses: Option<Arc<Addresses>>,
    exposure: Exposure,
}

impl Links {
    pub(crate) fn new(address_book: Arc<AddressBook>, tls: Option<Arc<Tls>>, base_timeout: Duration) -> Self {
        Self {
            destinations: Mutex::default(),
            address_book,
            tls,
            base_timeout,
            shortest_timeout: base_timeout,
            peer_count: AtomicUsize::new(0),
            addresses: None,
            exposure: Exposure::AllHosts,
        }
    }

    pub(crate) fn with_timeout_above(self, leader_timeout: Duration) -> Self {
        Self { shortest_timeout: self.base_timeout.max(leader_timeout + TIMEOUT_MARGIN), ..self }
    }

    /// Fails connections to hosts that `exposure` does not cover. Otherwise a leader without TLS would send all data to
    /// a member that an operator adds on another host.
    pub(crate) fn restricted_to_hosts(self, exposure: Exposure) -> Self {
        Self { exposure, ..self }
    }

    pub(super) fn restricted_to_allowed_addresses(self, addresses: Arc<Addresses>) -> Self {
        Self { addresses: Some(addresses), ..self }
    }

    pub(super) fn set_peer_count(&self, count: usize) {
        self.peer_count.store(count, Ordering::Relaxed);
    }

    pub(super) fn peer_count(&self) -> usize {
        self.peer_count.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, address: &str, class: ConnectionClass) -> Result<Link, Status> {
        if self.addresses.as_ref().is_some_and(|addresses| !addresses.current().may_contact(address)) {
            return Err(Status::unavailable(
                "this node may be a copy, and its configuration does not list that address",
            ));
        }
        self.get_for_any_address(address, class)
    }

    /// As [`get`](Self::get), but also to an address that a confined node may not contact.
    pub(super) fn get_for_any_address(&self, address: &str, class: ConnectionClass) -> Result<Link, Status> {
        if address.is_empty() {
            return Err(Status::unavailable("its address is unknown: start it with the other members' addresses"));
        }
        let mut destinations = self.destinations.lock();
        if let Some(destination) = destinations.get(address)
            && let Some(link) = destination.links.get(&class)
            && !link.aborted.is_cancelled()
            // The timeout of a connection's pings cannot be changed, so a new timeout needs a new connection.
            && link.timeout == destination.timeout.lock().current
        {
            return Ok(link.clone());
        }
        let destination = destinations.entry(address.to_owned()).or_insert_with(|| Destination {
            dialer: Dialer::new(address, self.address_book.get(address)),
            pinned: PinnedAddress::default(),
            links: BTreeMap::new(),
            timeout: Arc::new(Mutex::new(LinkTimeout::new(self.shortest_timeout))),
            measurement: None,
        });
        let timeout = destination.timeout.lock().current;
        let link = self.open(address, class, destination.dialer.clone(), Arc::clone(&destination.pinned), timeout)?;
        destination.links.insert(class, link.clone());
        Ok(link)
    }

    pub(super) fn timeout(&self, address: &str) -> Duration {
        let measured = self.destinations.lock().get(address).map(|destination| destination.timeout.lock().current);
        measured.unwrap_or(self.shortest_timeout)
    }

    /// Sends a hello on `link`, which is connected to `address`. If the hello is slow, later requests may get a longer
    /// timeout.
    pub(super) async fn hello(
        &self,
        address: &str,
        link: &Link,
        request: v1::HelloRequest,
    ) -> Result<v1::HelloResponse, String> {
        let v1::HelloRequest { protocol_version, route, .. } = request;
        let began = Moment::now();
        let response = link.hello(request, link.timeout).await;
        let now = Moment::now();
        if let Some(destination) = self.destinations.lock().get_mut(address) {
            let should_measure = destination.timeout.lock().begin_measurement(now, now.since(began));
            if should_measure {
                self.measure(address, destination, v1::HelloRequest { protocol_version, route, ..Default::default() });
            }
        }
        response
    }

    /// Times two hellos in turn, each on a new connection with the longest timeout, to adapt the [`LinkTimeout`]. One
    /// would not do, because the first hello may only have waited for the end of an outage.
    fn measure(&self, address: &str, destination: &mut Destination, request: v1::HelloRequest) {
        let longest = TIMEOUT_GROWTH_MAX * self.shortest_timeout;
        let [first, second] = [request.clone(), request].map(|request| {
            // A copy, so that a failed measurement does not unpin the address for the other connections.
            let pinned = Arc::new(Mutex::new(*destination.pinned.lock()));
            let link = self.open(address, ConnectionClass::Control, destination.dialer.clone(), pinned, longest);
            async move {
                let (link, began) = (link.ok()?, Moment::now());
                let _abort_on_drop = link.aborted.clone().drop_guard();
                link.hello(request, longest).await.ok().map(|_| Moment::now().since(began))
            }
        });
        let (timeout, cancellation) = (Arc::clone(&destination.timeout), CancellationToken::new());
        destination.measurement.replace(cancellation.clone().drop_guard());
        tokio::spawn(cancellation.run_until_cancelled_owned(async move {
            let took = async { Some((first.await?, second.await?)) }.await;
            timeout.lock().end_measurement(Moment::now(), took);
        }));
    }

    /// A connection to `address` that is not shared, and closes when it is dropped.
    pub(super) fn open_dedicated(&self, address: &str, class: ConnectionClass) -> Result<Link, Status> {
        let Link { dialer, pinned, timeout, .. } = self.get(address, ConnectionClass::Control)?;
        self.open(address, class, dialer, pinned, timeout)
    }

    /// As [`open_dedicated`](Self::open_dedicated), to the IP address that DNS lists now.
    pub(super) fn open_to_current_dns_address(&self, address: &str) -> Result<Link, Status> {
        let class = ConnectionClass::Control;
        self.open(address, class, self.get(address, class)?.dialer, PinnedAddress::default(), self.timeout(address))
    }

    /// Makes the next request use a new connection. Streams on the old one continue.
    pub(super) fn close(&self, address: &str, class: ConnectionClass) {
        if let Some(destination) = self.destinations.lock().get_mut(address) {
            destination.links.remove(&class);
        }
    }

    pub(super) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.destinations.lock().retain(|address, _| keep(address));
    }

    fn open(
        &self,
        address: &str,
        class: ConnectionClass,
        dialer: Dialer,
        pinned: PinnedAddress,
        timeout: Duration,
    ) -> Result<Link, Status> {
        // A simulated network has no bandwidth limit, and no TCP to notice a partition.
        let carries_bulk_data = class != ConnectionClass::Control && !cfg!(simulation);
        // A ping may have to wait behind a whole flow-control window of data.
        let queued_bytes = if carries_bulk_data { STREAM_WINDOW_BYTES as usize } else { 0 };
        let ping_timeout = timeout + max_transfer_time(queued_bytes, self.peer_count());
        let aborted = CancellationToken::new();
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| Status::invalid_argument(format!("peer address {address}: {error}")))?
            .executor(AbortableExecutor(aborted.clone()))
            // The TCP connect to each IP address may take `timeout`. The remaining time is for DNS and TLS.
            .connect_timeout(2 * timeout)
            .http2_keep_alive_interval(timeout)
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(RESPONSE_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let last_dial = Arc::default();
        let connector = Connector {
            address: address.into(),
            dialer: dialer.clone(),
            pinned: Arc::clone(&pinned),
            tls: self.tls.clone(),
            exposure: self.exposure,
            timeout,
            last_dial: Arc::clone(&last_dial),
        };
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let connector = connector.clone();
            async move {
                let stream = match &connector.tls {
                    Some(tls) => tls.connect_to_peer(&connector.address, || connector.dial()).await?,
                    None => Either::Right(connector.dial().await?),
                };
                io::Result::Ok(TokioIo::new(stream))
            }
        }));
        Ok(Link { channel, dialer, last_dial, pinned, aborted, timeout })
    }
}

/// How long this many bytes may take to reach one of `peer_count` members, if all of them receive as much over the
/// slowest supported link.
pub(super) fn max_transfer_time(bytes: usize, peer_count: usize) -> Duration {
    // `transfer_time_on_slowest_link` allows for two peers, hence `peer_count / 2`. Another 50% is for headers,
    // retransmissions and uneven shares, which makes `peer_count * 3 / 4`.
    transfer_time_on_slowest_link(bytes.saturating_mul(peer_count.max(2)).saturating_mul(3) / 4)
}

/// A human-readable reason: the innermost cause, such as `Connection refused`. The outer errors only say "transport
/// error".
pub(super) fn root_cause_text(status: &Status) -> String {
    let Some(mut cause) = status.source() else { return status.message().to_owned() };
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result,
        Err(_) => Err(Status::deadline_exceeded(format!("the peer did not respond within {limit:?}"))),
    }
}

#[derive(Clone)]
struct Connector {
    address: Arc<str>,
    dialer: Dialer,
    pinned: PinnedAddress,
    tls: Option<Arc<Tls>>,
    exposure: Exposure,
    timeout: Duration,
    last_dial: Arc<Mutex<Option<LastDial>>>,
}

impl Connector {
    async fn dial(&self) -> io::Result<TcpStream> {
        let Dialed { stream, is_unconfirmed } = self.connect().await?;
        if !self.exposure.covers(&stream) {
            return Err(io::Error::other(HostDenial::UnverifiedPeer.to_string()));
        }
        // If this fails, the longer timeouts of requests and pings apply.
        let _ = require_progress(&stream, UNACKNOWLEDGED_TIMEOUT_FACTOR * self.timeout);
        let endpoints = Endpoints { remote: stream.peer_addr()?, local: stream.local_addr()?.ip() };
        *self.last_dial.lock() = Some(LastDial { endpoints, is_unconfirmed });
        Ok(stream)
    }

    async fn connect(&self) -> io::Result<Dialed> {
        let Some(remote) = *self.pinned.lock() else { return self.dialer.connect(self.timeout).await };
        let dialed = Dialer::new(&remote.to_string(), None).connect(self.timeout).await;
        let Dialed { stream, .. } = dialed.inspect_err(|_| *self.pinned.lock() = None)?;
        // DNS no longer lists the pinned address, or DNS is failing.
        let is_unconfirmed = self.dialer.is_outdated(remote) || self.dialer.dns_problem().is_some();
        Ok(Dialed { stream, is_unconfirmed })
    }
}

#[cfg(all(target_os = "linux", not(simulation)))]
fn require_progress(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

#[cfg(not(all(target_os = "linux", not(simulation))))]
fn require_progress(_: &TcpStream, _: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
