//! The order in which the queue serves flows. No test depends on a duration.

use std::net::SocketAddr;

use bytes::Bytes;

use super::*;
use crate::consensus::requests::proposal::{Command, EntryRequirements, Recipient};
use crate::consensus::requests::{CompletionQueue, OperationTag};
use crate::limits::PENDING_BYTES_DEFAULT;

const LARGE: usize = 1 << 20;
const SMALL: usize = 100;
/// The client that stands for [`ProposalFlow::Leases`].
const LEASES: u16 = 0;

/// A queue whose commands are known by their client and their serial number.
struct Fixture {
    queue: Queue,
    clients: BTreeMap<u16, (CompletionQueue, u64)>,
    in_flight: VecDeque<Reservation>,
}

impl Fixture {
    fn new() -> Self {
        Self { queue: Queue::new(PENDING_BYTES_DEFAULT), clients: BTreeMap::new(), in_flight: VecDeque::new() }
    }

    /// Proposes commands of one size, and returns how many were rejected.
    fn push(&mut self, client: u16, count: usize, bytes: usize, extra_cost: u32) -> usize {
        static ZEROS: [u8; LARGE] = [0; LARGE];
        let (completion_queue, serial) = self.clients.entry(client).or_default();
        let command = |_| {
            *serial += 1;
            let tag = OperationTag { id: client.into(), serial: *serial };
            Command { tag, encoded: Bytes::from_static(&ZEROS[..bytes]), extra_cost }
        };
        let commands = (0..count).map(command).collect();
        let proposal =
            Proposal::new(commands, EntryRequirements::NONE, Recipient::Many(completion_queue.shared().clone()));
        let connection = ProposalFlow::Connection(SocketAddr::from(([127, 0, 0, 1], client)));
        let flow = if client == LEASES { ProposalFlow::Leases } else { connection };
        self.queue.push(flow, proposal, Instant::now()).map_or(0, |rest| rest.commands.len())
    }

    /// Makes entries while the queue allows it, and returns their commands.
    fn propose(&mut self) -> Vec<OperationTag> {
        let mut tags = Vec::new();
        while let Some((proposals, reservation)) = self.queue.next_entry(Instant::now()) {
            tags.extend(proposals.iter().flat_map(|proposal| &proposal.commands).map(|command| command.tag));
            self.in_flight.push_back(reservation);
        }
        tags
    }

    /// Finishes the oldest entry, and returns the commands that are proposed then.
    fn step(&mut self) -> Vec<OperationTag> {
        if let Some(reservation) = self.in_flight.pop_front() {
            self.queue.finish(&reservation, None);
        }
        self.propose()
    }

    fn run_to_end(&mut self) -> Vec<OperationTag> {
        let mut tags = self.propose();
        while !self.in_flight.is_empty() {
            tags.extend(self.step());
        }
        assert!(self.queue.bytes() == 0 && self.queue.flows.is_empty() && self.queue.turns.is_empty());
        tags
    }
}

fn clients(tags: &[OperationTag]) -> Vec<u64> {
    tags.iter().map(|tag| tag.id).collect()
}

#[test]
fn a_small_write_passes_large_values_floods_and_expensive_commands() {
    for (neighbours, count, bytes, extra_cost) in
        [(1, 48, LARGE, 0), (48, 1, LARGE, 0), (1, 16_000, SMALL, 0), (1, 16, SMALL, 800_000)]
    {
        let mut fixture = Fixture::new();
        for neighbour in 0..neighbours {
            fixture.push(10 + neighbour, count, bytes, extra_cost);
        }
        let in_flight = fixture.propose().len();
        assert!(in_flight <= usize::from(neighbours) * count / 4, "{in_flight} commands are in flight");
        for _ in 0..3 {
            fixture.push(1, 1, SMALL, 0);
            assert_eq!(clients(&fixture.propose()), [1], "it waits for no entry to finish");
            fixture.step();
        }
        fixture.run_to_end();
    }
}

#[test]
fn busy_clients_get_equal_cost_whatever_the_size_of_their_commands() {
    let mut fixture = Fixture::new();
    let sizes = [SMALL, 10_000, 200_000];
    let cost = |bytes| bytes + crate::limits::PROPOSAL_OVERHEAD_BYTES;
    for (client, bytes) in (1..).zip(sizes) {
        fixture.push(client, (8 << 20) / cost(bytes), bytes, 0);
    }
    let mut served = [0; 3];
    for tag in fixture.run_to_end() {
        let client = usize::try_from(tag.id).unwrap() - 1;
        served[client] += cost(sizes[client]);
        let lead = served.iter().max().unwrap() - served.iter().min().unwrap();
        assert!(lead <= 2 * cost(200_000), "{served:?}");
    }
}

#[test]
fn an_endless_stream_of_small_writes_does_not_starve_a_large_one() {
    let mut fixture = Fixture::new();
    fixture.push(1, 1, LARGE, 0);
    let is_served = (2..10_000).any(|client| {
        // Each write comes from a new connection, and is queued before the next entry is made.
        fixture.push(client, 1, 1000, 0);
        let (proposals, reservation) = fixture.queue.next_entry(Instant::now()).unwrap();
        fixture.queue.finish(&reservation, None);
        proposals[0].commands[0].tag.id == 1
    });
    assert!(is_served);
}

#[test]
fn lease_renewals_pass_when_the_log_and_the_memory_are_full() {
    let mut fixture = Fixture::new();
    for client in (100..).take(ENTRIES_IN_FLIGHT_MAX) {
        fixture.push(client, 1, SMALL, 0);
        fixture.propose();
    }
    assert!(fixture.push(1, 100, LARGE, 0) > 0);
    assert!((1000..).any(|client| fixture.push(client, 1, SMALL, 0) > 0));
    assert_eq!(fixture.propose(), []);
    assert_eq!(fixture.push(LEASES, 1, SMALL, 0), 0);
    assert_eq!(clients(&fixture.propose()), [0]);
    fixture.run_to_end();
}

#[test]
fn unapplied_renewals_are_bounded_and_leave_room_for_writes() {
    let mut fixture = Fixture::new();
    for entries in 0..=LEASE_ENTRIES_MAX {
        fixture.push(LEASES, 1, SMALL, 0);
        assert_eq!(fixture.propose().len(), usize::from(entries < LEASE_ENTRIES_MAX));
    }
    fixture.push(1, 1, SMALL, 0);
    assert_eq!(clients(&fixture.propose()), [1]);
    for _ in 0..100 {
        let command = Command { tag: OperationTag { id: 0, serial: 0 }, encoded: Bytes::new(), extra_cost: 0 };
        let timed_out = Recipient::One(Some(tokio::sync::oneshot::channel().0));
        fixture.queue.push(
            ProposalFlow::Leases,
            Proposal::new([command].into(), EntryRequirements::NONE, timed_out),
            Instant::now(),
        );
    }
    assert_eq!(fixture.queue.leases.len(), 2, "withdrawn renewals do not pile up");
    assert_eq!(clients(&fixture.step()), [0]);
    fixture.run_to_end();
}

#[test]
fn a_light_flow_passes_a_heavy_one_whose_turn_it_is_while_the_window_is_full() {
    let mut fixture = Fixture::new();
    fixture.push(1, 2, LARGE, 0);
    assert_eq!(clients(&fixture.propose()), [1, 1]);
    fixture.push(2, 1000, SMALL, 0);
    // Their virtual finish becomes later than that of the heavy flow.
    for client in 10..20 {
        fixture.push(client, 40, SMALL, 0);
        assert_eq!(clients(&fixture.propose()), [u64::from(client); 40]);
    }
    fixture.run_to_end();
}

#[test]
fn a_client_that_uses_up_the_memory_is_rejected_and_a_light_one_is_not() {
    let mut fixture = Fixture::new();
    assert!(fixture.push(1, 100, LARGE, 0) > 0);
    assert!(fixture.push(1, 10_000, SMALL, 0) > 0);
    assert_eq!(fixture.push(1, 1, SMALL, 0), 1);
    assert_eq!(fixture.push(2, 10, SMALL, 0), 0);
    assert!(fixture.queue.bytes() <= PENDING_BYTES_DEFAULT);
}

#[test]
fn each_command_is_proposed_once_and_in_the_order_of_its_client() {
    let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
    let (mut fixture, mut tags) = (Fixture::new(), Vec::new());
    for _ in 0..2000 {
        let (count, bytes) = [(1, SMALL), (rng.usize(1..100), SMALL), (1, rng.usize(..LARGE))][rng.usize(..3)];
        assert_eq!(fixture.push(rng.u16(..6), count, bytes, rng.u32(..2) * 5000), 0);
        while rng.bool() || fixture.queue.bytes() > PENDING_BYTES_DEFAULT / 2 {
            tags.extend(fixture.step());
        }
    }
    tags.extend(fixture.run_to_end());
    for (client, (_, proposed)) in &fixture.clients {
        let serials = tags.iter().filter(|tag| tag.id == u64::from(*client)).map(|tag| tag.serial);
        assert!(serials.eq(1..=*proposed), "client {client}");
    }
}

#[test]
fn a_drained_queue_holds_only_what_is_in_flight() {
    let mut fixture = Fixture::new();
    fixture.push(1, 10, LARGE, 0);
    let proposed = fixture.propose().len();
    fixture.push(LEASES, 1, SMALL, 0);
    let drained: usize = fixture.queue.drain().iter().map(|proposal| proposal.commands.len()).sum();
    assert_eq!(proposed + drained, 11);
    assert_eq!(fixture.run_to_end(), []);
}
