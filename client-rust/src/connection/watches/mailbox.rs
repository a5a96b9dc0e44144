//! Mailboxes: the messages that wait for the readers of watches.
//!
//! Watches share the messages that are for several of them: each mailbox gets a pointer, and takes one cache line while
//! its reader keeps up. A reader of several watches is woken once. The reader interprets the messages.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use d_engine_proto::v1::watch_response::Kind;
use d_engine_proto::{DetailedStatus, Revision, v1};
use parking_lot::Mutex;

use crate::protocol::{Failure, Namespace, Problem, StripPrefix as _};
use crate::types::{KeyValue, WatchEvent, WatchEvents};

pub(crate) const MAILBOX_BYTES_MAX: u32 = 4 << 20;
/// The bytes that an event counts in a mailbox in addition to its keys and values.
const EVENT_BYTES: usize = 128;

/// A message of the node, with the keys as the watches of one namespace see them.
#[derive(Clone, Debug)]
pub(super) enum WatchMessage {
    Created(Box<v1::WatchCreated>),
    Events(EventBatch),
    Bookmark(Revision),
    Ended(Box<EndReason>),
}

#[derive(Clone, Debug)]
pub(crate) enum EndReason {
    /// Its reader was too slow.
    Overrun,
    Failed(Failure),
}

impl EndReason {
    pub(super) fn unreadable(message: &'static str) -> Self {
        Self::Failed(Failure::Lost(Problem::text(message)))
    }
}

#[derive(Clone, Debug)]
pub(super) struct EventBatch {
    /// In the order of revisions.
    pub(super) events: WatchEvents,
    bytes: u32,
    /// Whether the last revision continues in the next message.
    pub(super) incomplete: bool,
}

impl WatchMessage {
    pub(super) fn read(answer: &Kind, namespace: &Namespace) -> Self {
        let reason = match answer {
            Kind::Created(created) => return Self::Created(Box::new(*created)),
            Kind::Bookmark(bookmark) => return Self::Bookmark(Revision(bookmark.revision)),
            Kind::Events(events) => match EventBatch::read(events, namespace) {
                Ok(batch) => return Self::Events(batch),
                Err(message) => EndReason::unreadable(message),
            },
            Kind::Ended(ended) => {
                let detail = ended.error.clone().unwrap_or_default();
                let status = DetailedStatus { message: ended.message.clone(), detail };
                EndReason::Failed(Failure::ServerError(Box::new(status)))
            }
        };
        Self::Ended(Box::new(reason))
    }

    /// The size of the message in a mailbox. Only events count, as there are few other messages.
    fn bytes(&self) -> usize {
        if let Self::Events(batch) = self { batch.bytes as usize } else { 0 }
    }
}

impl EventBatch {
    pub(super) fn read(answer: &v1::WatchEvents, namespace: &Namespace) -> Result<Self, &'static str> {
        let mut events = Vec::with_capacity(answer.events.len());
        for event in &answer.events {
            // Cloned, as watches of another namespace may need the original.
            let mut event = event.clone();
            event.strip_prefix(namespace);
            events.push(WatchEvent::from_wire(event).ok_or("this client cannot read an event")?);
        }
        if !events.is_sorted_by_key(WatchEvent::revision) {
            return Err("the node sent events in the wrong order");
        }
        let bytes = events.iter().map(WatchEvent::bytes).sum::<usize>() + EVENT_BYTES;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Ok(Self { events: events.into(), bytes, incomplete: answer.incomplete })
    }
}

/// The messages that wait for the reader of one watch.
///
/// With thousands of watches, the cost of a message is that of the memory access. So a mailbox takes one cache line as
/// long as there is no more than one message in it.
#[repr(align(64))]
pub(super) struct Mailbox(Mutex<MailboxState>);

const _: () = assert!(size_of::<Mailbox>() == 64);

struct MailboxState {
    reader: Waker,
    sleeps: bool,
    bytes_max: u32,
    message: Option<WatchMessage>,
    /// The messages after it; `None` as long as the reader keeps up.
    backlog: Option<Box<Backlog>>,
}

#[derive(Default)]
struct Backlog {
    messages: VecDeque<WatchMessage>,
    /// Invariant: the total size of `messages`.
    bytes: usize,
}

impl Backlog {
    fn take(&mut self) -> Option<WatchMessage> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes();
        Some(message)
    }
}

/// Wakes readers: a task that reads several mailboxes which are filled one after the other is woken once, after the
/// last.
#[derive(Default)]
pub(super) struct WakeBatch(Option<Waker>);

impl WakeBatch {
    fn add(&mut self, reader: &Waker) {
        if !self.0.as_ref().is_some_and(|last| last.will_wake(reader))
            && let Some(last) = self.0.replace(reader.clone())
        {
            last.wake();
        }
    }
}

impl Drop for WakeBatch {
    fn drop(&mut self) {
        if let Some(last) = self.0.take() {
            last.wake();
        }
    }
}

impl Mailbox {
    pub(super) fn new(bytes_max: u32) -> Self {
        let reader = Waker::noop().clone();
        Self(Mutex::new(MailboxState { reader, sleeps: false, bytes_max, message: None, backlog: None }))
    }

    /// Adds a message, or ends the watch if the mailbox is full. Returns false if the watch has ended.
    pub(super) fn put(&self, message: WatchMessage, wakes: &mut WakeBatch) -> bool {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.sleeps) {
            wakes.add(&state.reader);
        }
        state.put(message)
    }

    pub(super) fn poll_take(&self, context: &mut Context<'_>) -> Poll<WatchMessage> {
        let mut state = self.0.lock();
        match state.take() {
            Some(message) => Poll::Ready(message),
            None => {
                state.reader.clone_from(context.waker());
                state.sleeps = true;
                Poll::Pending
            }
        }
    }
}

impl MailboxState {
    fn put(&mut self, message: WatchMessage) -> bool {
        let Some(first) = &mut self.message else {
            return !matches!(self.message.insert(message), WatchMessage::Ended(_));
        };
        let backlog = self.backlog.get_or_insert_default();
        let waiting = first.bytes() + backlog.bytes;
        let message = match (backlog.messages.back_mut().unwrap_or(first), message) {
            // Otherwise the bookmarks of an idle watch would fill the mailbox of a reader that waits for events only.
            (WatchMessage::Bookmark(last), WatchMessage::Bookmark(revision)) => {
                *last = revision;
                return true;
            }
            // The rest of a revision is always accepted, as a revision may be larger than the mailbox.
            (WatchMessage::Events(EventBatch { incomplete: true, .. }), message) => message,
            // A single message may be larger, too. It is accepted if no other events wait, as it would be as large when
            // it is read again.
            (_, WatchMessage::Events(batch))
                if waiting > 0 && waiting + batch.bytes as usize > self.bytes_max as usize =>
            {
                WatchMessage::Ended(Box::new(EndReason::Overrun))
            }
            (_, message) => message,
        };
        backlog.bytes += message.bytes();
        let goes_on = !matches!(message, WatchMessage::Ended(_));
        backlog.messages.push_back(message);
        goes_on
    }

    fn take(&mut self) -> Option<WatchMessage> {
        let next = self.backlog.as_mut().and_then(|backlog| backlog.take());
        if next.is_none() {
            self.backlog = None;
        }
        std::mem::replace(&mut self.message, next)
    }
}

impl WatchEvent {
    fn bytes(&self) -> usize {
        let size = |kv: &KeyValue| kv.key.len() + kv.value.len();
        let now = match self {
            Self::Put { kv, .. } => size(kv),
            Self::Delete { key, .. } => key.len(),
        };
        EVENT_BYTES + now + self.previous().map_or(0, size)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{big, created, events};
    use super::*;

    fn put(mailbox: &Mailbox, answer: &Kind) -> bool {
        mailbox.put(WatchMessage::read(answer, &Namespace::default()), &mut WakeBatch::default())
    }

    fn take(mailbox: &Mailbox) -> Option<WatchMessage> {
        match mailbox.poll_take(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(message) => Some(message),
            Poll::Pending => None,
        }
    }

    #[track_caller]
    fn take_revisions(mailbox: &Mailbox) -> Vec<u64> {
        match take(mailbox) {
            Some(WatchMessage::Events(batch)) => batch.events.iter().map(|event| event.revision().get()).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn is_overrun(message: Option<WatchMessage>) -> bool {
        matches!(message, Some(WatchMessage::Ended(reason)) if matches!(*reason, EndReason::Overrun))
    }

    #[test]
    fn a_full_mailbox_ends_after_what_it_holds() {
        let mailbox = Mailbox::new(MAILBOX_BYTES_MAX);
        assert!(put(&mailbox, &created(1)));
        let mut revision = 1;
        while put(&mailbox, &big(revision)) {
            revision += 1;
            assert!(revision < 100, "the mailbox has no bound");
        }
        assert!(matches!(take(&mailbox), Some(WatchMessage::Created(_))));
        for expected in 1..revision {
            assert_eq!(take_revisions(&mailbox), [expected]);
        }
        assert!(is_overrun(take(&mailbox)));
        assert!(take(&mailbox).is_none());
        assert!(mailbox.0.lock().backlog.is_none(), "an empty mailbox keeps memory");
    }

    #[test]
    fn one_revision_is_taken_whatever_its_size_and_bookmarks_take_no_space() {
        let mailbox = Mailbox::new(MAILBOX_BYTES_MAX);
        assert!(put(&mailbox, &created(1)));
        for part in 0..5 {
            let Kind::Events(mut events) = big(1) else { unreachable!() };
            events.incomplete = part < 4;
            assert!(put(&mailbox, &Kind::Events(events)));
        }
        for revision in 2..100_000 {
            assert!(put(&mailbox, &Kind::Bookmark(v1::WatchBookmark { revision })));
        }
        assert!(!put(&mailbox, &Kind::Events(events(&[100_000], false))), "it holds more than it may");
        let waiting = mailbox.0.lock().backlog.as_ref().map(|backlog| backlog.messages.len());
        assert_eq!(waiting, Some(5 + 1 + 1), "the parts, one bookmark, and the end");
        assert!(matches!(take(&mailbox), Some(WatchMessage::Created(_))));
        for _ in 0..5 {
            assert_eq!(take_revisions(&mailbox), [1]);
        }
        assert!(matches!(take(&mailbox), Some(WatchMessage::Bookmark(Revision(99_999)))));
        assert!(is_overrun(take(&mailbox)));
    }

    /// Otherwise a watch with a small mailbox would be created again and again, and make no progress.
    #[test]
    fn an_answer_larger_than_the_mailbox_is_taken_if_no_other_events_wait() {
        let mailbox = Mailbox::new(1);
        assert!(put(&mailbox, &created(1)));
        assert!(put(&mailbox, &Kind::Events(events(&[1], false))), "nothing but the creation waits");
        assert!(!put(&mailbox, &Kind::Events(events(&[2], false))), "it holds more than it may");
        assert!(matches!(take(&mailbox), Some(WatchMessage::Created(_))));
        assert_eq!(take_revisions(&mailbox), [1]);
        assert!(is_overrun(take(&mailbox)));
    }
}
