//! A proxy in front of a node that causes network faults at moments that a test chooses.
//!
//! ```text
//!   client ── frames ──> proxy ── frames ──> node
//!   client <── frames ── proxy <── frames ── node
//! ```
//!
//! It forwards HTTP/2 frames and knows their headers: length, kind, stream. So it can act in the middle of a message
//! ([`Proxy::plan_fault`]), or between two ([`GOAWAY`](ProxyFault::GoAway)), and treats unary calls like streams. A
//! frame that it tampers with breaks the connection for good.
//!
//! [`Proxy::lose_answers`] is different: requests of the client arrive, but answers of the node do not, until
//! [`Proxy::cut`]. The client learns that its connection broke, but not the outcome of its requests.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use std::time::Duration;

use d_engine_proto::v1;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

use crate::wait;

/// The bytes that a client sends before its first frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length, kind, flags, stream.
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const GOAWAY: u8 = 7;
/// The longest frame that a node or a client sends here, by far.
const FRAME_BYTES_MAX: usize = 1 << 24;

/// The sender of the frame that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From the client.
    Request,
    /// From the node.
    Answer,
}

/// A fault that the proxy injects in place of the next message, or of a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyFault {
    /// Both connections are reset (RST); the frame is lost.
    Reset,
    /// Half of the frame passes, then both connections end.
    Truncate,
    /// Neither the frame nor anything after it passes, in either direction, and neither side is told.
    BlackHole,
    /// The connection to the node ends; that to the client stays open and silent.
    HalfOpen,
    /// The frame is delayed by this time, and everything after it waits.
    Delay(Duration),
    /// The client is told that nothing from this stream on was or will be processed, and that it should reconnect
    /// (GOAWAY). What it has sent does not arrive.
    GoAway,
    /// The client is told to use another connection for new requests (GOAWAY); those it has sent go on as usual.
    GoAwayLater,
    /// The stream of the frame is refused (RST_STREAM, REFUSED_STREAM); the connection stays.
    RefuseStream,
}

/// A planned fault.
#[derive(Clone, Debug)]
struct Planned {
    way: Way,
    mishap: ProxyFault,
    /// The bytes that the request contains.
    about: Vec<u8>,
    /// The ID of the request's stream, once the request has passed.
    stream: Option<Vec<u8>>,
}

/// The faults that apply to all connections.
#[derive(Clone, Debug, Default)]
struct Mode {
    /// The bytes in a request after which its connection loses answers.
    losing_after: Option<Vec<u8>>,
    hides_announcements: bool,
    cuts: u64,
    next: Option<Planned>,
    /// How many planned faults have happened.
    happened: usize,
}

/// An HTTP/2 proxy that injects faults. Ends with its last clone, and so do its connections.
#[derive(Clone, Debug)]
pub struct Proxy {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    address: SocketAddr,
    node: watch::Sender<SocketAddr>,
    mode: watch::Sender<Mode>,
    lost_bytes: Arc<AtomicUsize>,
    connections: Arc<AtomicUsize>,
    /// `None` while it does not listen.
    acceptor: StdMutex<Option<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(acceptor) = self.acceptor.get_mut().unwrap_or_else(PoisonError::into_inner) {
            acceptor.abort();
        }
        self.mode.send_modify(|mode| mode.cuts += 1);
    }
}

impl Proxy {
    /// Listens at `ip` and forwards to `node`.
    ///
    /// # Panics
    /// When there is no port.
    pub async fn start(ip: Ipv4Addr, node: SocketAddr) -> Self {
        Self::start_at(SocketAddr::from((ip, 0)), node).await
    }

    /// Listens at `address` and forwards to `node`.
    ///
    /// # Panics
    /// When the address is taken.
    pub async fn start_at(address: SocketAddr, node: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let mode = watch::Sender::new(Mode::default());
        let node = watch::Sender::new(node);
        let lost_bytes = Arc::new(AtomicUsize::new(0));
        let connections = Arc::new(AtomicUsize::new(0));
        let inner = Inner { address, node, mode, lost_bytes, connections, acceptor: StdMutex::default() };
        let proxy = Self { inner: Arc::new(inner) };
        proxy.listen(listener);
        proxy
    }

    fn listen(&self, listener: TcpListener) {
        let Inner { node, mode, lost_bytes, connections, acceptor, .. } = &*self.inner;
        let (mode, nodes) = (mode.clone(), node.subscribe());
        let (lost, connections) = (Arc::clone(lost_bytes), Arc::clone(connections));
        let accept = async move {
            while let Ok((client, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::Relaxed);
                let (node, mode, lost) = (*nodes.borrow(), mode.clone(), Arc::clone(&lost));
                // Read here, because the task may first run after a cut that has to end this connection.
                let cuts_at_accept = mode.borrow().cuts;
                tokio::spawn(connection(client, node, mode, cuts_at_accept, lost));
            }
        };
        *acceptor.lock().unwrap_or_else(PoisonError::into_inner) = Some(tokio::spawn(accept));
    }

    /// The address it listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.inner.address
    }

    /// How many connections it has accepted.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.inner.connections.load(Ordering::Relaxed)
    }

    /// Plans one fault for the next request that contains `about`, or for the answer after it.
    pub fn plan_fault(&self, way: Way, about: &str, mishap: ProxyFault) {
        let planned = Planned { way, mishap, about: about.as_bytes().to_vec(), stream: None };
        self.inner.mode.send_modify(|mode| mode.next = Some(planned));
    }

    /// Cancels a planned fault; returns how many have happened since the start.
    pub fn cancel_planned_fault(&self) -> usize {
        self.inner.mode.send_modify(|mode| mode.next = None);
        self.inner.mode.borrow().happened
    }

    /// Stops listening: new connections are refused. Existing ones stay.
    pub async fn refuse(&self) {
        let acceptor = self.inner.acceptor.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(acceptor) = acceptor {
            acceptor.abort();
            // The port is free once the task has ended.
            let _ = acceptor.await;
        }
    }

    /// Listens again, if it does not.
    ///
    /// # Panics
    /// When the port was taken meanwhile.
    pub async fn accept(&self) {
        if self.inner.acceptor.lock().unwrap_or_else(PoisonError::into_inner).is_none() {
            self.listen(TcpListener::bind(self.inner.address).await.expect("its port is its own"));
        }
    }

    /// Sends later connections to this node.
    pub fn lead_to(&self, node: SocketAddr) {
        self.inner.node.send_replace(node);
    }

    /// From now on, a connection loses all answers once it carries a request that contains `about`. Earlier answers
    /// arrive, because a client sends no request on a new connection before the node has answered.
    pub fn lose_answers(&self, about: &str) {
        self.inner.mode.send_modify(|mode| mode.losing_after = Some(about.into()));
    }

    /// Sets whether announcements on control streams are dropped, so that clients keep an outdated leader.
    pub fn hide_announcements(&self, are_hidden: bool) {
        self.inner.mode.send_modify(|mode| mode.hides_announcements = are_hidden);
    }

    /// Breaks every connection; on new ones, answers arrive.
    pub fn cut(&self) {
        self.inner.mode.send_modify(|mode| {
            mode.losing_after = None;
            mode.cuts += 1;
        });
    }

    /// Bytes of answers lost so far.
    #[must_use]
    pub fn lost_bytes(&self) -> usize {
        self.inner.lost_bytes.load(Ordering::Relaxed)
    }
}

async fn connection(
    client: TcpStream,
    node: SocketAddr,
    mode: watch::Sender<Mode>,
    cuts_at_accept: u64,
    lost: Arc<AtomicUsize>,
) {
    let mut cut = mode.subscribe();
    let forward = async {
        let Ok(server) = TcpStream::connect(node).await else { return };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
        let ends = Ends {
            to_client: Mutex::new(Some(to_client)),
            to_server: Mutex::new(Some(to_server)),
            loses_answers: AtomicBool::new(false),
        };
        let (mut from_client, mut from_server) = (BufReader::new(from_client), BufReader::new(from_server));
        let requests = Relay { way: Way::Request, mode: mode.clone(), cuts_at_accept, ends: &ends, lost: lost.clone() };
        let answers = Relay { way: Way::Answer, mode, cuts_at_accept, ends: &ends, lost };
        let ended = tokio::select! {
            ended = requests.carry(&mut from_client) => ended,
            ended = answers.carry(&mut from_server) => ended,
        };
        drop((requests, answers));
        match ended {
            Ok(End::Over) | Err(_) => {}
            // The ends are still open here, and stay open until the connection is cut.
            Ok(End::Silent) => std::future::pending::<()>().await,
            Ok(End::HalfOpen) => {
                drop(from_server);
                ends.to_server.lock().await.take();
                std::future::pending::<()>().await;
            }
            Ok(End::Reset) => {
                for end in [ends.to_client.into_inner(), ends.to_server.into_inner()].into_iter().flatten() {
                    let _ = AsRef::<TcpStream>::as_ref(&end).set_zero_linger();
                    // Dropped normally, it would close the connection properly.
                    end.forget();
                }
            }
        }
    };
    tokio::select! {
        () = forward => {}
        _ = cut.wait_for(|mode| mode.cuts != cuts_at_accept) => {}
    }
}

/// How forwarding ends.
enum End {
    Over,
    Reset,
    Silent,
    HalfOpen,
}

/// The receivers of frames. Whole frames are written under the lock, so that others can be inserted between them.
struct Ends {
    to_client: Mutex<Option<OwnedWriteHalf>>,
    to_server: Mutex<Option<OwnedWriteHalf>>,
    /// Never cleared: once a byte is lost, the rest cannot be forwarded.
    loses_answers: AtomicBool,
}

/// One direction of a connection.
struct Relay<'a> {
    way: Way,
    mode: watch::Sender<Mode>,
    /// How many cuts there were before this connection.
    cuts_at_accept: u64,
    ends: &'a Ends,
    lost: Arc<AtomicUsize>,
}

impl Relay<'_> {
    async fn carry(&self, from: &mut BufReader<OwnedReadHalf>) -> io::Result<End> {
        if self.way == Way::Request {
            let mut preface = [0; PREFACE.len()];
            from.read_exact(&mut preface).await?;
            self.pass(&preface).await?;
        }
        let mut frame = Vec::new();
        while read_frame(from, &mut frame).await? {
            if self.way == Way::Request && self.begins_loss(&frame) {
                self.ends.loses_answers.store(true, Ordering::Relaxed);
            }
            if self.way == Way::Answer && self.loses() {
                self.lost.fetch_add(frame.len(), Ordering::Relaxed);
                continue;
            }
            if self.way == Way::Answer && self.mode.borrow().hides_announcements && is_announcement(&frame) {
                continue;
            }
            if let Some(mishap) = self.mishap(&frame) {
                let stream = &frame[5..HEAD_BYTES];
                match mishap {
                    ProxyFault::Reset => return Ok(End::Reset),
                    ProxyFault::BlackHole => return Ok(End::Silent),
                    ProxyFault::HalfOpen => return Ok(End::HalfOpen),
                    ProxyFault::Truncate => {
                        self.pass(&frame[..HEAD_BYTES + (frame.len() - HEAD_BYTES) / 2]).await?;
                        return Ok(End::Over);
                    }
                    ProxyFault::Delay(time) => wait::pass(time).await,
                    ProxyFault::GoAway => {
                        write(&self.ends.to_client, &go_away(0)).await?;
                        // Waits for the client to end the connection; nothing it sends meanwhile is forwarded.
                        while read_frame(from, &mut frame).await? {}
                        return Ok(End::Over);
                    }
                    ProxyFault::GoAwayLater => write(&self.ends.to_client, &go_away(number(stream))).await?,
                    ProxyFault::RefuseStream => {
                        write(&self.ends.to_client, &reset_stream(stream, 7)).await?;
                        write(&self.ends.to_server, &reset_stream(stream, 8)).await?;
                        continue;
                    }
                }
            }
            self.pass(&frame).await?;
        }
        Ok(End::Over)
    }

    fn begins_loss(&self, request: &[u8]) -> bool {
        self.mode.borrow().losing_after.as_ref().is_some_and(|about| contains(&request[HEAD_BYTES..], about))
    }

    /// Whether answers are lost, or the connection is cut and has not noticed yet: what was read late must not pass.
    fn loses(&self) -> bool {
        self.ends.loses_answers.load(Ordering::Relaxed) || self.mode.borrow().cuts != self.cuts_at_accept
    }

    /// The fault planned for this frame; returned once.
    fn mishap(&self, frame: &[u8]) -> Option<ProxyFault> {
        if frame[3] != DATA || frame.len() == HEAD_BYTES {
            return None;
        }
        let (mut found, stream) = (None, &frame[5..HEAD_BYTES]);
        self.mode.send_if_modified(|mode| {
            let Some(next) = &mut mode.next else { return false };
            let asks = self.way == Way::Request && contains(frame, &next.about);
            if asks && next.way == Way::Answer {
                next.stream = Some(stream.to_vec());
            } else if asks || (self.way == Way::Answer && next.stream.as_deref() == Some(stream)) {
                found = Some(next.mishap);
                mode.next = None;
                mode.happened += 1;
            }
            found.is_some()
        });
        found
    }

    async fn pass(&self, bytes: &[u8]) -> io::Result<()> {
        // The connection's task may see a new frame before it sees the cut.
        if self.mode.borrow().cuts != self.cuts_at_accept {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let end = if self.way == Way::Request { &self.ends.to_server } else { &self.ends.to_client };
        write(end, bytes).await
    }
}

async fn write(end: &Mutex<Option<OwnedWriteHalf>>, bytes: &[u8]) -> io::Result<()> {
    match &mut *end.lock().await {
        Some(end) => end.write_all(bytes).await,
        None => Err(io::ErrorKind::NotConnected.into()),
    }
}

/// Reads a frame with its head; false at the end.
async fn read_frame(from: &mut BufReader<OwnedReadHalf>, frame: &mut Vec<u8>) -> io::Result<bool> {
    frame.resize(HEAD_BYTES, 0);
    match from.read_exact(frame).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    };
    let length = number(&[0, frame[0], frame[1], frame[2]]) as usize;
    assert!(length < FRAME_BYTES_MAX, "24 bits");
    frame.resize(HEAD_BYTES + length, 0);
    from.read_exact(&mut frame[HEAD_BYTES..]).await?;
    Ok(true)
}

/// A number in network byte order.
fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

fn is_announcement(frame: &[u8]) -> bool {
    let Some(([_, length @ ..], rest)) = frame[HEAD_BYTES..].split_first_chunk::<5>() else { return false };
    let message = rest.get(..number(length) as usize).filter(|_| frame[3] == DATA);
    let announced = message.and_then(|message| v1::ControlResponse::decode(message).ok()?.members);
    announced.is_some_and(|announced| !announced.members.is_empty())
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// GOAWAY without an error: nothing above stream `last` is processed.
fn go_away(last: u32) -> Vec<u8> {
    let mut frame = vec![0, 0, 8, GOAWAY, 0, 0, 0, 0, 0];
    frame.extend(last.to_be_bytes());
    frame.extend(0u32.to_be_bytes());
    frame
}

fn reset_stream(stream: &[u8], error: u32) -> Vec<u8> {
    let mut frame = vec![0, 0, 4, RST_STREAM, 0];
    frame.extend(stream);
    frame.extend(error.to_be_bytes());
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data frame with this byte.
    fn data(byte: u8) -> Vec<u8> {
        // On a stream whose number does not contain such a byte.
        vec![0, 0, 1, DATA, 0, 0, 0, 0, 9, byte]
    }

    /// A server that echoes each byte after the preface, and records what it received.
    async fn echo() -> (SocketAddr, watch::Receiver<Vec<u8>>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (asked, told) = watch::channel(Vec::new());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let asked = asked.clone();
                tokio::spawn(async move {
                    let mut preface = [0; PREFACE.len()];
                    let _ = stream.read_exact(&mut preface).await;
                    while let Ok(byte) = stream.read_u8().await {
                        asked.send_modify(|bytes| bytes.push(byte));
                        let _ = stream.write_u8(byte).await;
                    }
                });
            }
        });
        (address, told)
    }

    async fn connect(proxy: &Proxy) -> TcpStream {
        let mut client = TcpStream::connect(proxy.address()).await.unwrap();
        client.write_all(PREFACE).await.unwrap();
        client
    }

    async fn is_echoed(client: &mut TcpStream, byte: u8) {
        client.write_all(&data(byte)).await.unwrap();
        let mut answer = [0; HEAD_BYTES + 1];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer[..], data(byte));
    }

    async fn rest(client: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut rest = Vec::new();
        let read = tokio::time::timeout(wait::TIMEOUT, client.read_to_end(&mut rest)).await;
        read.expect("the connection ends").map(|_| rest)
    }

    #[tokio::test]
    async fn requests_arrive_while_answers_are_lost_and_a_cut_ends_it() {
        let (node, mut told) = echo().await;
        let proxy = Proxy::start(Ipv4Addr::LOCALHOST, node).await;
        proxy.lose_answers("\u{2}");
        let mut client = connect(&proxy).await;
        is_echoed(&mut client, 1).await;

        client.write_all(&data(2)).await.unwrap();
        told.wait_for(|asked| asked.len() == 20).await.unwrap();
        wait::until("the answer to be lost", wait::TIMEOUT, || async { (proxy.lost_bytes() == 10).then_some(()) })
            .await;
        proxy.cut();
        client.read_u8().await.expect_err("the connection broke before the answer");

        is_echoed(&mut connect(&proxy).await, 2).await;
        assert_eq!(proxy.connections(), 2);
    }

    #[tokio::test]
    async fn each_mishap_happens_once_and_is_seen_as_what_it_is() {
        let (node, told) = echo().await;
        let proxy = Proxy::start(Ipv4Addr::LOCALHOST, node).await;
        let asked = || told.borrow().len();
        for way in [Way::Request, Way::Answer] {
            for mishap in [
                ProxyFault::Reset,
                ProxyFault::Truncate,
                ProxyFault::GoAway,
                ProxyFault::BlackHole,
                ProxyFault::HalfOpen,
            ] {
                let mut client = connect(&proxy).await;
                is_echoed(&mut client, 1).await;
                let (before, happened) = (asked(), proxy.cancel_planned_fault());
                proxy.plan_fault(way, "\u{2}", mishap);
                client.write_all(&data(2)).await.unwrap();
                wait::until("the mishap", wait::TIMEOUT, || async {
                    (proxy.inner.mode.borrow().happened == happened + 1).then_some(())
                })
                .await;
                match mishap {
                    ProxyFault::Reset => {
                        let error = rest(&mut client).await.expect_err("a reset");
                        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
                    }
                    // Half of a single byte is nothing.
                    ProxyFault::Truncate if way == Way::Answer => assert_eq!(rest(&mut client).await.unwrap().len(), 9),
                    ProxyFault::Truncate => drop(rest(&mut client).await),
                    ProxyFault::GoAway => {
                        let mut frame = [0; 17];
                        client.read_exact(&mut frame).await.unwrap();
                        assert_eq!((frame[3], &frame[9..]), (GOAWAY, &[0; 8][..]));
                    }
                    _ => {
                        proxy.cut();
                        assert_eq!(rest(&mut client).await.unwrap_or_default(), Vec::<u8>::new(), "it was silent");
                    }
                }
                if way == Way::Request && mishap != ProxyFault::Truncate {
                    assert_eq!(asked(), before, "{mishap:?}: the request arrived");
                }
                proxy.cut();
            }
        }
        let mut client = connect(&proxy).await;
        proxy.plan_fault(Way::Request, "\u{2}", ProxyFault::RefuseStream);
        client.write_all(&data(2)).await.unwrap();
        let mut frame = [0; 13];
        client.read_exact(&mut frame).await.unwrap();
        assert_eq!(frame, [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 9, 0, 0, 0, 7]);
        proxy.plan_fault(Way::Request, "\u{3}", ProxyFault::Delay(Duration::from_millis(1)));
        // The echo of the refused stream's data comes first.
        client.read_exact(&mut frame).await.unwrap();
        is_echoed(&mut client, 3).await;
        proxy.refuse().await;
        TcpStream::connect(proxy.address()).await.expect_err("nobody listens");
        proxy.accept().await;
        is_echoed(&mut connect(&proxy).await, 4).await;
    }
}
