//! Tells the [supervisor](super) of a command until when the command may run without a further renewal of its lock.
//!
//! The holder sends the deadline again after each renewal. It is a [`Moment`], whose clock all processes share, so a
//! message that is sent or read late extends nothing.
//!
//! The channel is a datagram socket. It is the supervisor's standard input, because safe Rust can adopt no other
//! inherited descriptor. The command's standard input travels with the first message.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use d_engine_common::clock::Moment;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};

/// Timers stop while the machine is suspended, and a lock's time does not. So both ends read the clock this often.
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Nanoseconds of [`Moment`].
type Message = [u8; 16];

/// The holder's end.
#[derive(Debug)]
pub struct Sender {
    socket: UnixDatagram,
    /// The deadline that the supervisor has. Invariant: once it has passed, it stays.
    sent: Moment,
}

impl Sender {
    /// Returns this end, and the standard input for the supervisor. The command reads from `input`.
    pub(super) fn open(input: impl AsFd, remaining: impl Fn() -> Duration) -> io::Result<(Self, OwnedFd)> {
        let (socket, other_end) = UnixDatagram::pair()?;
        socket.set_nonblocking(true)?;
        let sent = deadline(remaining);
        let descriptors = [input.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&socket, &[IoSlice::new(&encode(sent))], &mut control, SendFlags::empty())?;
        Ok((Self { socket, sent }, other_end.into()))
    }

    /// Whether the supervisor may have seen the deadline pass.
    pub fn has_passed(&self) -> bool {
        Moment::now() >= self.sent
    }

    /// Sends the deadline whenever a renewal has moved it, until it [has passed](Self::has_passed). It is safe to drop
    /// the future.
    pub async fn keep_current(&mut self, remaining: impl Fn() -> Duration) {
        loop {
            let renewed = deadline(&remaining);
            // The clock is read after sending: if it is still in time, the supervisor cannot have missed the message.
            if renewed > self.sent && self.socket.send(&encode(renewed)).is_ok() && !self.has_passed() {
                self.sent = renewed;
            }
            if self.has_passed() {
                return;
            }
            // Ever more often as the deadline nears, so that a renewal at the last moment counts too.
            let pause = self.sent.since(Moment::now()) / 8;
            tokio::time::sleep(pause.clamp(Duration::from_millis(1), CLOCK_CHECK_INTERVAL)).await;
        }
    }
}

/// The supervisor's end.
#[derive(Debug)]
pub(crate) struct Receiver {
    socket: UnixDatagram,
    deadline: Moment,
}

impl Receiver {
    /// Returns this end, and the standard input for the command.
    pub(crate) fn open() -> io::Result<(Self, OwnedFd)> {
        let socket = UnixDatagram::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut message = Message::default();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(&mut message)], &mut control, RecvFlags::DONTWAIT)?;
        let input = control.drain().find_map(|received| match received {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let input = input.ok_or(io::ErrorKind::InvalidData)?;
        fcntl_setfd(&input, FdFlags::CLOEXEC)?;
        socket.set_nonblocking(true)?;
        Ok((Self { socket, deadline: decode(message) }, input))
    }

    /// The time until the latest deadline that was sent.
    pub(crate) fn remaining(&mut self) -> Duration {
        self.remaining_with(Duration::ZERO)
    }

    /// The time until `overtime` after the latest deadline that was sent.
    pub(crate) fn remaining_with(&mut self, overtime: Duration) -> Duration {
        // Before the messages: if this process is paused in between, it must not miss a renewal.
        let now = Moment::now();
        let mut message = Message::default();
        while self.socket.recv(&mut message).is_ok_and(|bytes| bytes == message.len()) {
            self.deadline = decode(message);
        }
        (self.deadline + overtime).since(now)
    }
}

/// Reads the clock first, so that a pause in between can only make the deadline earlier.
fn deadline(remaining: impl Fn() -> Duration) -> Moment {
    Moment::now() + remaining()
}

fn encode(deadline: Moment) -> Message {
    deadline.since(Moment::default()).as_nanos().to_le_bytes()
}

fn decode(message: Message) -> Moment {
    Moment::default() + Duration::from_nanos(u64::try_from(u128::from_le_bytes(message)).unwrap_or(u64::MAX))
}
