//! The operations in flight, by id.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hasher};

use d_engine_proto::v1;
use futures_util::future::AbortHandle;
use tracing::Span;

use super::calls::Call;
use crate::consensus::Ticket;
use crate::engine::Deadline;
use crate::engine::auth::audit::Event;
use crate::engine::operation::Query;
use crate::limits::{PIPELINE_BYTES_MAX, PIPELINE_OPERATIONS_MAX, PIPELINE_RETURNING_MAX};
use crate::trace;

/// A table that was once full keeps memory for this many operations when it is nearly empty.
const KEPT: usize = 256;

/// What metrics and traces need to know of an operation when it ends.
pub(crate) struct Origin {
    /// The unary method that does the same.
    pub(crate) method: &'static str,
    /// When it began.
    pub(crate) began: Deadline,
    /// If it is traced or audited: hardly ever.
    records: Option<Box<Records>>,
}

/// What is recorded of an operation besides its metrics.
struct Records {
    call: Span,
    proposal: Span,
    event: Option<Box<Event>>,
}

impl Default for Records {
    fn default() -> Self {
        Self { call: Span::none(), proposal: Span::none(), event: None }
    }
}

impl Origin {
    pub(super) fn new(method: &'static str, began: Deadline, parent: Option<&v1::TraceContext>) -> Self {
        let call = trace::call(method, parent);
        let records = (!call.is_disabled()).then(|| Box::new(Records { call, ..Records::default() }));
        Self { method, began, records }
    }

    /// Keeps the line of the operation for the audit log.
    pub(super) fn keep_event(&mut self, event: Box<Event>) {
        self.records.get_or_insert_default().event = Some(event);
    }

    /// That line, once.
    pub(super) fn take_event(&mut self) -> Option<Box<Event>> {
        self.records.as_mut()?.event.take()
    }

    /// The span of the call.
    pub(super) fn call(&self) -> Span {
        self.records.as_ref().map_or_else(Span::none, |records| records.call.clone())
    }

    /// Begins the span of the proposal, and returns its context if it is recorded.
    pub(super) fn proposing(mut self) -> (Self, Option<v1::TraceContext>) {
        let context = self.records.as_mut().and_then(|records| {
            records.proposal = records.call.in_scope(trace::propose);
            trace::context(&records.proposal)
        });
        (self, context)
    }

    /// Records how the operation ended.
    pub(super) fn ended(&self, code: &'static str) {
        if let Some(records) = &self.records {
            trace::ended(&records.call, code);
        }
    }
}

/// An operation in flight.
pub(super) struct Flight {
    /// Distinguishes it from others that had its id. Set by [`Table::insert`].
    pub(super) serial: u64,
    pub(super) deadline: Deadline,
    pub(super) origin: Origin,
    /// What it counts for in [`PIPELINE_BYTES_MAX`].
    pub(super) bytes: usize,
    /// Whether it is a write whose answer has values of keys, and so may be as large as an answer can be.
    pub(super) returns_values: bool,
    /// The key of an increment, whose response has its TTL.
    pub(super) counter: Option<Box<[u8]>>,
    pub(super) stage: Stage,
}

impl Flight {
    pub(super) fn new(deadline: Deadline, origin: Origin, bytes: usize, stage: Stage) -> Self {
        Self { serial: 0, deadline, origin, bytes, returns_values: false, counter: None, stage }
    }
}

/// What an operation waits for.
#[derive(Default)]
pub(super) enum Stage {
    /// Its read barrier, or whatever else a read waits for.
    Read(Query),
    /// Its turn in the log, or its answer from there.
    #[default]
    Write,
    /// A place among the calls.
    Waits(Box<Call>),
    /// The answer of its own call, which ends at the deadline.
    Call {
        handle: AbortHandle,
        /// Whether it can be dropped at any time without having changed anything.
        withdrawable: bool,
    },
}

/// Hashes ids by a random odd factor: clients choose the ids, and must not be able to cause collisions.
#[derive(Clone, Copy)]
struct Spread(u64);

impl Default for Spread {
    fn default() -> Self {
        Self(fastrand::u64(..) | 1)
    }
}

impl BuildHasher for Spread {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for Spread {
    fn write_u64(&mut self, id: u64) {
        // The higher a bit of the product, the more bits of the id it depends on; the table looks at the lowest first.
        self.0 = self.0.wrapping_mul(id).swap_bytes();
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte) + 1));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The operations in flight.
#[derive(Default)]
pub(super) struct Table {
    flights: HashMap<u64, Flight, Spread>,
    /// Sum of the bytes of all.
    bytes: usize,
    /// Writes whose answers may be large.
    returning: usize,
    last_serial: u64,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.flights.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_room(&self) -> bool {
        self.flights.len() < PIPELINE_OPERATIONS_MAX
            && self.bytes < PIPELINE_BYTES_MAX
            && self.returning < PIPELINE_RETURNING_MAX
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.flights.contains_key(&id)
    }

    pub(super) fn get(&self, id: u64) -> Option<&Flight> {
        self.flights.get(&id)
    }

    /// Adds an operation, whose id must be free, and gives it the next serial.
    pub(super) fn insert(&mut self, id: u64, flight: Flight) -> Ticket {
        self.last_serial += 1;
        let serial = self.last_serial;
        self.bytes += flight.bytes;
        self.returning += usize::from(flight.returns_values);
        self.flights.insert(id, Flight { serial, ..flight });
        Ticket { id, serial }
    }

    /// Whether the operation is still in flight.
    pub(super) fn holds(&self, ticket: Ticket) -> bool {
        self.find(ticket).is_some()
    }

    pub(super) fn find(&self, ticket: Ticket) -> Option<&Flight> {
        self.flights.get(&ticket.id).filter(|flight| flight.serial == ticket.serial)
    }

    pub(super) fn find_mut(&mut self, ticket: Ticket) -> Option<&mut Flight> {
        self.flights.get_mut(&ticket.id).filter(|flight| flight.serial == ticket.serial)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Flight> {
        let flight = self.flights.remove(&id)?;
        Some(self.removed(flight))
    }

    /// Removes an operation, if it is still in flight.
    pub(super) fn remove_held(&mut self, ticket: Ticket) -> Option<Flight> {
        let Entry::Occupied(entry) = self.flights.entry(ticket.id) else { return None };
        if entry.get().serial != ticket.serial {
            return None;
        }
        let flight = entry.remove();
        Some(self.removed(flight))
    }

    fn removed(&mut self, flight: Flight) -> Flight {
        self.bytes -= flight.bytes;
        self.returning -= usize::from(flight.returns_values);
        flight
    }

    /// Removes the operations whose deadline has passed, and returns the next deadline. Calls end at theirs by
    /// themselves.
    pub(super) fn take_due(&mut self, now: Deadline) -> (Vec<(u64, Flight)>, Option<Deadline>) {
        let mut earliest = None;
        let is_due = |_: &u64, flight: &mut Flight| {
            if matches!(flight.stage, Stage::Call { .. }) {
                return false;
            }
            if flight.deadline > now {
                earliest = Some(earliest.map_or(flight.deadline, |earliest: Deadline| earliest.min(flight.deadline)));
            }
            flight.deadline <= now
        };
        let due: Vec<_> = self.flights.extract_if(is_due).collect();
        for (_, flight) in &due {
            self.bytes -= flight.bytes;
            self.returning -= usize::from(flight.returns_values);
        }
        if self.flights.capacity() > KEPT.max(4 * self.flights.len()) {
            self.flights.shrink_to(KEPT);
        }
        (due, earliest)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flight(deadline: Deadline) -> Flight {
        let origin = Origin::new("", deadline, None);
        Flight { returns_values: true, ..Flight::new(deadline, origin, 10, Stage::Write) }
    }

    #[test]
    fn a_ticket_is_worth_nothing_for_the_next_operation_of_its_id() {
        let mut table = Table::default();
        let first = table.insert(7, flight(Deadline::now()));
        assert!(table.holds(first));
        assert!(table.remove(7).is_some());
        let second = table.insert(7, flight(Deadline::now()));
        assert!(!table.holds(first) && table.find_mut(first).is_none());
        assert!(table.remove_held(first).is_none());
        assert!(table.remove_held(second).is_some());
        assert_eq!((table.len(), table.bytes, table.returning), (0, 0, 0));
    }

    #[test]
    fn expired_operations_are_taken_out_and_the_next_deadline_is_returned() {
        let mut table = Table::default();
        let now = Deadline::now();
        let later = now + Duration::from_secs(1);
        for (id, deadline) in [(1, now), (2, later), (3, later + Duration::from_secs(1))] {
            table.insert(id, flight(deadline));
        }
        let (due, next) = table.take_due(now);
        assert_eq!((due.iter().map(|(id, _)| *id).collect::<Vec<_>>(), next), (vec![1], Some(later)));
        assert_eq!((table.len(), table.bytes, table.returning), (2, 20, 2));
    }
}
