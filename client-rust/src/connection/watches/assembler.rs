//! Assembles whole revisions from the events of a watch, which may arrive in parts and more than once. Pure.

use d_engine_proto::Revision;

use super::mailbox::EventBatch;
use crate::types::{WatchEvent, WatchEvents, WatchUpdate};

/// Buffers the events of an incomplete revision, and drops duplicates.
#[derive(Debug)]
pub(super) struct Assembler {
    /// The last revision that was delivered. Events up to it are ignored.
    delivered: Revision,
    /// Events of the next revision, as long as it is incomplete.
    partial: Vec<WatchEvent>,
}

impl Assembler {
    pub(super) fn starting_at(first: Revision) -> Self {
        Self { delivered: Revision(first.get().saturating_sub(1)), partial: Vec::new() }
    }

    pub(super) fn buffered(&self) -> usize {
        self.partial.len()
    }

    pub(super) fn events(&mut self, batch: EventBatch) -> Result<Option<WatchUpdate>, &'static str> {
        let first = batch.events.first().map(WatchEvent::revision);
        let events = if self.partial.is_empty() && !batch.incomplete && first > Some(self.delivered) {
            // The usual case: the batch is returned as it is, so that watches can share it.
            batch.events
        } else {
            self.rest(&batch)?.into()
        };
        let Some(revision) = events.last().map(WatchEvent::revision) else { return Ok(None) };
        self.delivered = revision;
        Ok(Some(WatchUpdate { revision, events }))
    }

    /// Returns the complete revisions that were not delivered yet, starting with the events kept in `partial`.
    fn rest(&mut self, batch: &EventBatch) -> Result<Vec<WatchEvent>, &'static str> {
        let mut events = std::mem::take(&mut self.partial);
        let rest = &batch.events[batch.events.partition_point(|event| event.revision() <= self.delivered)..];
        if let (Some(last), Some(next)) = (events.last(), rest.first())
            && next.revision() < last.revision()
        {
            return Err("the node sent events in the wrong order");
        }
        events.extend_from_slice(rest);
        if batch.incomplete {
            let open = events.last().map(WatchEvent::revision);
            let begin = events.partition_point(|event| Some(event.revision()) < open);
            // `split_off` copies the tail, which would be the whole revision so far for each of its parts.
            self.partial = if begin == 0 { std::mem::take(&mut events) } else { events.split_off(begin) };
        }
        Ok(events)
    }

    pub(super) fn bookmark(&mut self, revision: Revision) -> Result<Option<WatchUpdate>, &'static str> {
        if !self.partial.is_empty() {
            return Err("the node sent a bookmark within a revision");
        }
        // A watch that starts at a future revision gets bookmarks from before it.
        if revision <= self.delivered {
            return Ok(None);
        }
        self.delivered = revision;
        Ok(Some(WatchUpdate { revision, events: WatchEvents::default() }))
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1;

    use super::super::fixture::{event, events};
    use super::*;
    use crate::protocol::Namespace;

    fn assemble(
        assembler: &mut Assembler,
        revisions: &[u64],
        incomplete: bool,
    ) -> Result<Option<WatchUpdate>, &'static str> {
        assembler.events(EventBatch::read(&events(revisions, incomplete), &Namespace::default())?)
    }

    fn revisions(update: Option<WatchUpdate>) -> Option<(u64, Vec<u64>)> {
        update.map(|update| {
            (update.revision.get(), update.events.iter().map(|event| event.revision().get()).collect::<Vec<_>>())
        })
    }

    #[test]
    fn revisions_leave_only_when_they_are_whole_however_they_are_cut() {
        let seed = 19;
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..2000 {
            let mut whole = Vec::new();
            let mut revision = 10;
            for _ in 0..rng.usize(1..20) {
                revision += rng.u64(1..3);
                whole.extend(std::iter::repeat_n(revision, rng.usize(1..5)));
            }
            let mut assembler = Assembler::starting_at(Revision(10));
            let (mut sent, mut read) = (0, Vec::new());
            while sent < whole.len() {
                let next = rng.usize(sent + 1..=whole.len());
                let incomplete = whole.get(next) == whole.get(next - 1);
                let update = assemble(&mut assembler, &whole[sent..next], incomplete).unwrap();
                sent = next;
                if let Some((revision, events)) = revisions(update) {
                    assert_eq!(events.last(), Some(&revision), "seed {seed}");
                    read.extend(events);
                    let complete = whole.iter().take_while(|event| **event <= revision).count();
                    assert_eq!(read, whole[..complete], "seed {seed}: half a revision, or a lost one");
                }
            }
            assert_eq!(read, whole, "seed {seed}");
        }
    }

    #[test]
    fn the_parts_of_a_revision_are_not_copied_again_and_again() {
        const PARTS: usize = 1000;
        let mut assembler = Assembler::starting_at(Revision(1));
        let mut copied = 0;
        for _ in 0..PARTS {
            let (buffer, buffered) = (assembler.partial.as_ptr(), assembler.buffered());
            assert!(assemble(&mut assembler, &[1; 10], true).unwrap().is_none());
            copied += if assembler.partial.as_ptr() == buffer { 0 } else { buffered };
        }
        assert!(copied <= 3 * 10 * PARTS, "{copied} events were copied");
        assert_eq!(assemble(&mut assembler, &[1], false).unwrap().unwrap().events.len(), 10 * PARTS + 1);
    }

    #[test]
    fn delivered_revisions_are_not_delivered_again() {
        let mut assembler = Assembler::starting_at(Revision(5));
        assert_eq!(revisions(assemble(&mut assembler, &[3, 4, 5], false).unwrap()), Some((5, vec![5])));
        assert_eq!(revisions(assemble(&mut assembler, &[5, 5, 6], false).unwrap()), Some((6, vec![6])));
        assert_eq!(revisions(assemble(&mut assembler, &[5, 6], false).unwrap()), None);
        assert_eq!(revisions(assembler.bookmark(Revision(6)).unwrap()), None);
        assert_eq!(revisions(assembler.bookmark(Revision(8)).unwrap()), Some((8, vec![])));
        assert_eq!(revisions(assemble(&mut assembler, &[8, 9], false).unwrap()), Some((9, vec![9])));
    }

    #[test]
    fn an_answer_that_breaks_the_order_is_not_taken() {
        let mut assembler = Assembler::starting_at(Revision(1));
        assert!(assemble(&mut assembler, &[4, 3], false).is_err());
        let mut assembler = Assembler::starting_at(Revision(1));
        assert!(assemble(&mut assembler, &[4], true).unwrap().is_none());
        assert!(assembler.bookmark(Revision(9)).is_err(), "half of revision 4 would be lost");
        let unreadable = v1::WatchEvent { kind: 7, ..event(2, "k") };
        let unreadable = v1::WatchEvents { events: vec![unreadable], incomplete: false };
        assert!(EventBatch::read(&unreadable, &Namespace::default()).is_err());
    }
}
