//! A connection and its two ends. Buffers have no limit, so a write never waits.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use d_engine_common::net::{Socket, TcpStream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::wire::Reader;
use super::{Packet, Route, send, socket_address};
use crate::host::CLIENTS;

#[derive(Debug)]
pub(super) struct Connection {
    /// From the caller to the listener.
    pub(super) route: Route,
    pub(super) at_caller: Mutex<Inbox>,
    pub(super) at_listener: Mutex<Inbox>,
    pub(super) reader: Mutex<Reader>,
}

impl Connection {
    /// Where packets on `route` arrive.
    pub(super) fn inbox(&self, route: Route) -> &Mutex<Inbox> {
        if route.is_from_caller { &self.at_listener } else { &self.at_caller }
    }
}

/// What has arrived at one end.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    bytes: VecDeque<u8>,
    is_accepted: bool,
    is_closed: bool,
    reader: Option<Waker>,
}

impl Inbox {
    pub(super) fn receive(&mut self, packet: Packet) {
        match packet {
            _ if self.is_closed => {}
            Packet::Open => self.is_accepted = true,
            Packet::Data(bytes) => self.bytes.extend(bytes),
            Packet::Close => self.is_closed = true,
        }
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The end that sends on `route`. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct End {
    pub(super) connection: Arc<Connection>,
    pub(super) route: Route,
}

impl End {
    pub(super) fn send(&self, packet: Packet) {
        send(&self.connection, self.route, packet);
    }

    pub(super) fn poll_accepted(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut inbox = self.connection.at_caller.lock();
        match (inbox.is_accepted, inbox.is_closed) {
            (true, _) => Poll::Ready(Ok(())),
            (false, true) => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
            (false, false) => inbox.wait(cx),
        }
    }

    pub(super) fn into_stream(self) -> TcpStream {
        let (mut local, mut peer) = (socket_address(self.route.from), socket_address(self.route.to));
        let caller = if self.route.is_from_caller { &mut local } else { &mut peer };
        caller.set_port(10_000 + (self.route.connection % 50_000) as u16);
        TcpStream::new(Box::new(self), local, peer)
    }
}

impl Socket for End {}

impl AsyncRead for End {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inbox = self.connection.inbox(self.route.reversed()).lock();
        if inbox.bytes.is_empty() && !inbox.is_closed {
            return inbox.wait(cx);
        }
        let length = inbox.bytes.len().min(buffer.remaining());
        buffer.put_slice(&inbox.bytes.make_contiguous()[..length]);
        inbox.bytes.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.route.touches(CLIENTS) {
            self.connection.reader.lock().read(self.route, bytes);
        }
        self.send(Packet::Data(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(Packet::Close);
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.send(Packet::Close);
    }
}
