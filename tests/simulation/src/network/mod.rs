//! TCP and DNS between the hosts, each of which has one port.
//!
//! As with TCP, a connection delivers in order, and a partition only holds packets back. Messages are reordered between
//! connections, and lost when a connection is reset. A name can pass to another host, while the former host keeps its
//! connections and can open new ones.

pub(crate) mod proxy;
mod socket;
pub(crate) mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use d_engine_common::net::{NETWORK, Network, TcpListener, TcpStream};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::host::{CLIENTS, Delays};
use crate::settings::PORT;
use crate::{clock, host};
use socket::{Connection, End};

/// How long a packet usually takes at most.
const LATENCY_MAX: Duration = Duration::from_millis(15);
const BACKLOG_MAX: usize = 1024;

static STATE: LazyLock<Mutex<State>> = LazyLock::new(Mutex::default);

/// One direction of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    /// Connections are numbered in the order in which they were opened.
    pub(crate) connection: u64,
    pub(crate) from: u16,
    pub(crate) to: u16,
    pub(crate) is_from_caller: bool,
}

impl Route {
    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from, is_from_caller: !self.is_from_caller, ..self }
    }

    pub(crate) fn touches(self, host: u16) -> bool {
        self.from == host || self.to == host
    }
}

/// What a fault does to packets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Hold,
    /// They take up to so long.
    Delay(Duration),
    /// Each takes so much longer than usual.
    Lag(Duration),
}

struct Fault {
    effect: Effect,
    end: Duration,
    affects: Box<dyn Fn(Route) -> bool + Send>,
}

enum Packet {
    Open,
    Data(Vec<u8>),
    Close,
}

struct InFlight {
    sent: Duration,
    due: Duration,
    connection: Arc<Connection>,
    packet: Packet,
}

/// For each receiver and sender: when the latest packet was sent that has arrived.
pub(crate) type Heard = BTreeMap<(u16, u16), Duration>;

#[derive(Default)]
struct State {
    heard: Heard,
    names: BTreeMap<String, u16>,
    listeners: BTreeMap<u16, mpsc::Sender<TcpStream>>,
    connections: Vec<Weak<Connection>>,
    in_flight: BTreeMap<Route, VecDeque<InFlight>>,
    faults: Vec<Fault>,
    delays: BTreeMap<u16, Delays>,
    last_late_delivery: Duration,
    fast_until: Duration,
}

/// Makes nodes and clients use this network.
pub(crate) fn install() {
    NETWORK.get_or_init(|| &Simulated);
}

/// From now on, new connections to `address` reach this host.
pub(crate) fn assign(address: &str, host: u16) {
    STATE.lock().names.insert(address.to_owned(), host);
}

pub(crate) fn unassign(address: &str) {
    STATE.lock().names.remove(address);
}

pub(crate) fn resolve(address: &str) -> Option<u16> {
    STATE.lock().names.get(address).copied()
}

/// Adds a fault of some routes, until `end`.
pub(crate) fn disturb(effect: Effect, end: Duration, affects: impl Fn(Route) -> bool + Send + 'static) {
    STATE.lock().faults.push(Fault { effect, end, affects: Box::new(affects) });
}

/// Until `end`, packets between nodes take no time, unless a fault delays them.
pub(crate) fn speed_up(end: Duration) {
    let fast_until = &mut STATE.lock().fast_until;
    *fast_until = end.max(*fast_until);
}

pub(crate) fn is_fast() -> bool {
    clock::elapsed() < STATE.lock().fast_until
}

/// From now on, every packet from or to this host is delayed.
pub(crate) fn set_delays(host: u16, delays: Delays) {
    STATE.lock().delays.insert(host, delays);
}

/// Closes both ends of some connections. Their packets in flight are lost.
pub(crate) fn reset(affects: impl Fn(Route) -> bool) {
    let open: Vec<_> = STATE.lock().connections.iter().filter_map(Weak::upgrade).collect();
    for connection in open.iter().filter(|connection| affects(connection.route)) {
        connection.at_caller.lock().receive(Packet::Close);
        connection.at_listener.lock().receive(Packet::Close);
    }
}

/// When the last packet arrived that a fault had delayed.
pub(crate) fn last_late_delivery() -> Duration {
    STATE.lock().last_late_delivery
}

pub(crate) fn heard() -> Heard {
    STATE.lock().heard.clone()
}

/// Delivers the packets that are due. Returns whether there were any.
pub(crate) fn deliver() -> bool {
    let due = take_due();
    let has_packets = !due.is_empty();
    for (route, InFlight { connection, packet, .. }) in due {
        match packet {
            Packet::Open if route.is_from_caller => accept(End { connection, route: route.reversed() }),
            packet => connection.inbox(route).lock().receive(packet),
        }
    }
    has_packets
}

fn take_due() -> Vec<(Route, InFlight)> {
    let State { heard, in_flight, faults, last_late_delivery, .. } = &mut *STATE.lock();
    let (now, mut due) = (clock::elapsed(), Vec::new());
    faults.retain(|fault| now < fault.end);
    in_flight.retain(|route, packets| {
        while let Some(mut first) = packets.pop_front_if(|first| first.due <= now) {
            match faults.iter().find(|fault| fault.effect == Effect::Hold && (fault.affects)(*route)) {
                Some(fault) => {
                    // Each connection retransmits at a time of its own.
                    first.due = fault.end + latency(10 * LATENCY_MAX);
                    packets.push_front(first);
                }
                None => due.push((*route, first)),
            }
        }
        !packets.is_empty()
    });
    for (route, packet) in due.iter().filter(|(_, it)| matches!(it.packet, Packet::Data(_))) {
        let latest = heard.entry((route.to, route.from)).or_default();
        *latest = packet.sent.max(*latest);
    }
    if due.iter().any(|(_, packet)| packet.sent + 2 * LATENCY_MAX < now) {
        *last_late_delivery = now;
    }
    due
}

/// The operating system accepts a connection, also for a process that is paused.
fn accept(end: End) {
    let listener = STATE.lock().listeners.get(&end.route.from).cloned();
    if let Some(slot) = listener.and_then(|listener| listener.try_reserve_owned().ok()) {
        end.send(Packet::Open);
        slot.send(end.into_stream());
    }
}

fn send(connection: &Arc<Connection>, route: Route, packet: Packet) {
    let mut state = STATE.lock();
    let sent = clock::elapsed();
    let is_fast = sent < state.fast_until && !route.touches(CLIENTS);
    let usual = || if is_fast { Duration::ZERO } else { latency(LATENCY_MAX) };
    let delay = state.faults.iter().find_map(|fault| match fault.effect {
        Effect::Delay(time) if (fault.affects)(route) => Some(latency(time)),
        Effect::Lag(time) if (fault.affects)(route) => Some(time + usual()),
        _ => None,
    });
    let is_connecting = matches!(packet, Packet::Open) && route.is_from_caller;
    let ends = [route.from, route.to].into_iter().filter_map(|host| state.delays.get(&host));
    let lasting = ends.map(|it| it.round_trip / 2 + if is_connecting { it.connect } else { Duration::ZERO }).max();
    let due = sent + lasting.unwrap_or_default() + delay.unwrap_or_else(usual);
    state.in_flight.entry(route).or_default().push_back(InFlight {
        sent,
        due,
        connection: Arc::clone(connection),
        packet,
    });
}

/// A quarter of `max` on average.
fn latency(max: Duration) -> Duration {
    max.mul_f64(fastrand::f64() * fastrand::f64())
}

fn socket_address(host: u16) -> SocketAddr {
    let [high, low] = host.to_be_bytes();
    ([10, 0, high, low], PORT).into()
}

struct Simulated;

impl Network for Simulated {
    fn bind(&self, _: &str) -> io::Result<TcpListener> {
        let (host, (sender, backlog)) = (host::current().number, mpsc::channel(BACKLOG_MAX));
        STATE.lock().listeners.insert(host, sender);
        Ok(TcpListener::new(socket_address(host), backlog))
    }

    fn lookup(&self, address: &str) -> io::Result<SocketAddr> {
        resolve(address).map(socket_address).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>> {
        let IpAddr::V4(ip) = address.ip() else { unreachable!("names resolve to IPv4") };
        let [.., high, low] = ip.octets();
        let (from, to) = (host::current().number, u16::from_be_bytes([high, low]));
        let connections = &mut STATE.lock().connections;
        let route = Route { connection: connections.len() as u64, from, to, is_from_caller: true };
        let connection = Arc::new(Connection {
            route,
            at_caller: Mutex::default(),
            at_listener: Mutex::default(),
            reader: Mutex::default(),
        });
        connections.push(Arc::downgrade(&connection));
        Box::pin(async move {
            let end = End { connection, route };
            end.send(Packet::Open);
            poll_fn(|cx| end.poll_accepted(cx)).await?;
            Ok(end.into_stream())
        })
    }
}
