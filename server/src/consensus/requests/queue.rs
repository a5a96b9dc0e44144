//! Decides which pending commands go into the next log entry: weighted fair queueing between [flows](ProposalFlow). A
//! command's *cost* is its size plus the estimated work to apply it, in bytes. The *window* limits the cost *in
//! flight*: proposed, and not yet applied.
//!
//! ```text
//! client leases ──────────────────────────────────────────► at once
//! connection A  [1 MiB][1 MiB][1 MiB] ─┐ the earliest
//! connection B  [put]                 ─┴ virtual finish ──► while the window has room ──► log entry
//! ```
//!
//! Each flow is a FIFO. Virtual time counts the cost that a busy flow has been served, and the flow whose next command
//! would finish first in virtual time goes next. So busy flows get equal cost, and a small command overtakes large
//! commands, but cannot starve them. A *light* flow, one with little pending, does not wait for the
//! [window](FlowControlWindow) that *heavy* flows have filled, and has memory in reserve when the heavy flows have used
//! up their memory.
//!
//! The queue reads no clock and uses ordered maps only, so a simulation is reproducible.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use super::flow::ProposalFlow;
use super::proposal::{EntryBudget, Proposal, ProposalLoad};
use super::window::{FlowControlWindow, WINDOW_COST_MIN};
use crate::limits::{ENTRIES_IN_FLIGHT_MAX, LogRateLimit, SLOW_CALL_LOG_PAUSE};

/// A flow with at most this cost pending is light: about 30 small puts. Also the most that a heavy flow may take in one
/// *turn*: each time that it is chosen to add commands to an entry.
pub(super) const LIGHT_FLOW_COST_MAX: usize = 16 << 10;

/// Heavy flows leave `1 / RESERVE_PARTS` of the memory to light flows.
const RESERVE_PARTS: usize = 64;

/// Heavy flows fill the window with this many entries, so that replication, fsync and apply overlap.
const ENTRIES_PER_WINDOW: usize = 4;

/// Entries of heavy flows that may be in flight even if they exceed the window, so that replication, fsync and apply
/// also overlap for large commands.
const HEAVY_ENTRIES_MIN: usize = 2;

/// The limit on the cost in flight of all light flows together, as a multiple of the window.
const LIGHT_WINDOWS_MAX: usize = 8;

/// Entries of [`ProposalFlow::Leases`] that may be in flight, in addition to those of other flows. While nothing is
/// applied, the renewals of client leases make at most 80 entries a second, so this limit lasts for about 12 s.
const LEASE_ENTRIES_MAX: usize = 1024;

/// How many waiting heavy flows a light flow can overtake. Bounds the search for the next turn.
const TURNS_SEARCHED_MAX: usize = 256;

/// The target queueing delay while light flows share the log with heavy flows. The window is sized so that an entry
/// waits about this long behind earlier entries.
const TARGET_DELAY_SHARED: Duration = Duration::from_millis(10);

/// The target queueing delay at other times. A deeper pipeline keeps its throughput on disks whose latency varies.
const TARGET_DELAY_ALONE: Duration = Duration::from_millis(40);

/// How long the log counts as shared after a light flow and a heavy flow were in flight together.
const SHARED_TIME: Duration = Duration::from_secs(5);

const BACKLOG_TIME_LOGGED: Duration = Duration::from_secs(2);

/// The commands that are queued or in flight.
#[derive(Default)]
pub(super) struct Queue {
    bytes: usize,
    bytes_max: usize,
    leases: VecDeque<Proposal>,
    flows: BTreeMap<ProposalFlow, Backlog>,
    /// The flows with anything queued, each once, in the order of their turns. The key is the virtual finish time, and
    /// then the value of `arrivals` at insertion.
    turns: BTreeMap<(u64, u64), ProposalFlow>,
    /// Counts the insertions into `turns`, to break ties between equal finish times.
    arrivals: u64,
    /// The cost that a flow would have been served by now if it had always had commands queued.
    virtual_time: u64,
    window: FlowControlWindow,
    in_flight: InFlight,
    /// Until when the log counts as shared between light and heavy flows, which lowers the target queueing delay.
    shared_until: Option<Instant>,
    backlog_log_limit: LogRateLimit,
}

struct Backlog {
    proposals: VecDeque<Proposal>,
    cost: usize,
    /// The virtual time at which its next command starts.
    start: u64,
    since: Instant,
}

#[derive(Default)]
struct InFlight {
    lease_entries: usize,
    /// The entries of all other flows.
    entries: usize,
    /// Those of `entries` that contain commands of a heavy flow.
    heavy_entries: usize,
    light_cost: usize,
    heavy_cost: usize,
}

pub(super) struct Reservation {
    loads: Vec<(ProposalFlow, ProposalLoad)>,
    light_cost: usize,
    heavy_cost: usize,
    /// The cost in flight when the entry was made, including its own.
    cost_in_flight: usize,
    created_at: Instant,
}

impl Reservation {
    fn is_for_leases(&self) -> bool {
        matches!(self.loads.first(), Some((ProposalFlow::Leases, _)))
    }
}

impl InFlight {
    fn cost(&self) -> usize {
        self.light_cost + self.heavy_cost
    }

    fn entry_counter_for(&mut self, reservation: &Reservation) -> &mut usize {
        if reservation.is_for_leases() { &mut self.lease_entries } else { &mut self.entries }
    }
}

impl Queue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, backlog_log_limit: LogRateLimit::new(SLOW_CALL_LOG_PAUSE), ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.leases.is_empty() || !self.turns.is_empty()
    }

    /// Queues a proposal. Returns the rejected commands: the first command that exceeds the memory limit, and all that
    /// follow it, so that no command overtakes another.
    pub(super) fn push(&mut self, flow: ProposalFlow, mut proposal: Proposal, now: Instant) -> Option<Proposal> {
        let load = proposal.load();
        if flow == ProposalFlow::Leases {
            // The memory limit does not apply to lease commands: their senders limit how many they wait for. That does
            // not count proposals that a sender has abandoned, so those are removed here.
            while let Some(position) = self.leases.iter().position(Proposal::is_withdrawn) {
                self.bytes -= self.leases.remove(position).map_or(0, |proposal| proposal.load().bytes);
            }
            self.bytes += load.bytes;
            self.leases.push_back(proposal);
            return None;
        }
        if self.bytes + load.bytes <= self.heavy_bytes_max() {
            self.admit(flow, proposal, load, now);
            return None;
        }
        // Only the reserve is left. Admit commands while they fit, and into the reserve only while the flow is light.
        // So `total` tracks the memory of the whole queue, but the cost of this flow only.
        let mut total =
            ProposalLoad { bytes: self.bytes, cost: self.flows.get(&flow).map_or(0, |backlog| backlog.cost) };
        let fitting = proposal.commands.iter().take_while(|command| {
            total += command.load();
            total.bytes <= if total.cost <= LIGHT_FLOW_COST_MAX { self.bytes_max } else { self.heavy_bytes_max() }
        });
        let fitting_count = fitting.count();
        let admitted = proposal.split_to(fitting_count);
        let load = admitted.load();
        self.admit(flow, admitted, load, now);
        Some(proposal).filter(|rest| !rest.commands.is_empty())
    }

    fn heavy_bytes_max(&self) -> usize {
        self.bytes_max - self.bytes_max / RESERVE_PARTS
    }

    fn admit(&mut self, flow: ProposalFlow, proposal: Proposal, load: ProposalLoad, now: Instant) {
        if proposal.commands.is_empty() {
            return;
        }
        self.bytes += load.bytes;
        let new_backlog = || Backlog { proposals: VecDeque::with_capacity(1), cost: 0, start: 0, since: now };
        let backlog = self.flows.entry(flow).or_insert_with(new_backlog);
        backlog.cost += load.cost;
        backlog.proposals.push_back(proposal);
        if backlog.proposals.len() == 1 {
            // A flow earns no credit while it is idle.
            (backlog.start, backlog.since) = (backlog.start.max(self.virtual_time), now);
            self.arrivals += 1;
            self.turns.insert((backlog.virtual_finish_time(), self.arrivals), flow);
        }
    }

    /// Takes the commands of the next entry; `None` if nothing is queued or nothing more may be in flight. There may be
    /// no commands, if their senders have withdrawn (cancelled) them all. The reservation has to be passed to
    /// [`finish`](Self::finish) in any case.
    pub(super) fn next_entry(&mut self, now: Instant) -> Option<(Vec<Proposal>, Reservation)> {
        self.window.record_usage(self.in_flight.cost(), now);
        let mut proposals = Vec::new();
        let mut reservation =
            Reservation { loads: Vec::new(), light_cost: 0, heavy_cost: 0, cost_in_flight: 0, created_at: now };
        let mut budget = EntryBudget::default();
        if !self.leases.is_empty() && self.in_flight.lease_entries < LEASE_ENTRIES_MAX {
            while let Some((taken, load)) = take_from_first(&mut self.leases, &mut budget, usize::MAX) {
                reservation.loads.push((ProposalFlow::Leases, load));
                proposals.push(taken);
            }
        } else if self.in_flight.entries < ENTRIES_IN_FLIGHT_MAX {
            while let Some(taken) = self.next_turn(&mut budget, &mut reservation) {
                proposals.push(taken);
            }
        }
        if reservation.loads.is_empty() {
            return None;
        }
        *self.in_flight.entry_counter_for(&reservation) += 1;
        self.in_flight.heavy_entries += usize::from(reservation.heavy_cost > 0);
        self.in_flight.light_cost += reservation.light_cost;
        self.in_flight.heavy_cost += reservation.heavy_cost;
        reservation.cost_in_flight = self.in_flight.cost();
        let light_flow_shares_log_with_heavy_flow =
            reservation.light_cost > 0 && self.in_flight.heavy_cost > 0 && self.flows.len() > 1;
        if light_flow_shares_log_with_heavy_flow {
            self.shared_until = Some(now + SHARED_TIME);
        }
        proposals.retain(|proposal| !proposal.commands.is_empty());
        Some((proposals, reservation))
    }

    /// Takes commands from the flow whose turn it is, if the window and the entry have room for them.
    fn next_turn(&mut self, budget: &mut EntryBudget, reservation: &mut Reservation) -> Option<Proposal> {
        let (window, flow_count) = (self.window.cost_limit(), self.flows.len());
        let has_heavy_room = self.in_flight.heavy_cost < window || self.in_flight.heavy_entries < HEAVY_ENTRIES_MIN;
        let is_light =
            |flow: &ProposalFlow| self.flows.get(flow).is_some_and(|backlog| backlog.cost <= LIGHT_FLOW_COST_MAX);
        // Heavy flows that wait for the window keep their position.
        let (&turn, &flow) =
            self.turns.iter().take(TURNS_SEARCHED_MAX).find(|(_, flow)| has_heavy_room || is_light(flow))?;
        let backlog = self.flows.get_mut(&flow)?;
        let (taken_cost, cost_max) = if backlog.cost <= LIGHT_FLOW_COST_MAX {
            let left = (LIGHT_WINDOWS_MAX * window).saturating_sub(self.in_flight.light_cost + reservation.light_cost);
            (&mut reservation.light_cost, left)
        } else {
            let left = (window / ENTRIES_PER_WINDOW).max(WINDOW_COST_MIN).saturating_sub(reservation.heavy_cost);
            let is_only_queued_flow = self.turns.len() == 1;
            (&mut reservation.heavy_cost, if is_only_queued_flow { left } else { left.min(LIGHT_FLOW_COST_MAX) })
        };
        let (taken, load) = take_from_first(&mut backlog.proposals, budget, cost_max)?;
        *taken_cost += load.cost;
        match reservation.loads.last_mut() {
            Some((last, sum)) if *last == flow => *sum += load,
            _ => reservation.loads.push((flow, load)),
        }
        // Virtual time advances by each flow's equal share of the cost that was just served.
        self.virtual_time = (self.virtual_time + load.cost.div_ceil(flow_count) as u64).max(backlog.start);
        backlog.start += load.cost as u64;
        self.turns.remove(&turn);
        if !backlog.proposals.is_empty() {
            self.arrivals += 1;
            self.turns.insert((backlog.virtual_finish_time(), self.arrivals), flow);
            if reservation.created_at >= backlog.since + BACKLOG_TIME_LOGGED && self.backlog_log_limit.should_log() {
                tracing::info!(
                    client = %flow,
                    "a client sends more writes than the cluster can commit at once; they are queued, and other \
                     clients' writes go first"
                );
            }
        }
        Some(taken)
    }

    /// Releases an entry's reservation. `applied_at` is when the entry was applied, if it was.
    pub(super) fn finish(&mut self, reservation: &Reservation, applied_at: Option<Instant>) {
        if let Some(now) = applied_at {
            self.window.record_usage(self.in_flight.cost(), now);
        }
        *self.in_flight.entry_counter_for(reservation) -= 1;
        self.in_flight.heavy_entries -= usize::from(reservation.heavy_cost > 0);
        self.in_flight.light_cost -= reservation.light_cost;
        self.in_flight.heavy_cost -= reservation.heavy_cost;
        reservation.loads.iter().for_each(|(flow, load)| self.release(*flow, *load));
        if let Some(now) = applied_at {
            let is_shared = self.shared_until.is_some_and(|until| now < until);
            let target_delay = if is_shared { TARGET_DELAY_SHARED } else { TARGET_DELAY_ALONE };
            self.window.adapt_to_latency(reservation.cost_in_flight, now - reservation.created_at, target_delay);
        }
    }

    fn release(&mut self, flow: ProposalFlow, load: ProposalLoad) {
        self.bytes -= load.bytes;
        if let Some(backlog) = self.flows.get_mut(&flow) {
            backlog.cost -= load.cost;
            if backlog.cost == 0 {
                self.flows.remove(&flow);
            }
        }
    }

    /// Takes everything that is queued, each flow in its order.
    pub(super) fn drain(&mut self) -> Vec<Proposal> {
        let mut drained: Vec<_> = self.leases.drain(..).map(|proposal| (ProposalFlow::Leases, proposal)).collect();
        for flow in mem::take(&mut self.turns).into_values() {
            if let Some(backlog) = self.flows.get_mut(&flow) {
                drained.extend(backlog.proposals.drain(..).map(|proposal| (flow, proposal)));
            }
        }
        drained.iter().for_each(|(flow, proposal)| self.release(*flow, proposal.load()));
        drained.into_iter().map(|(_, proposal)| proposal).collect()
    }
}

impl Backlog {
    fn virtual_finish_time(&self) -> u64 {
        let next = self.proposals.front().and_then(|proposal| proposal.commands.front());
        let cost = next.map_or(0, |command| command.load().cost);
        // A turn is the next command, or the flow's pending cost up to `LIGHT_FLOW_COST_MAX` if that is more.
        self.start + cost.max(self.cost.min(LIGHT_FLOW_COST_MAX)) as u64
    }
}

/// Takes commands from the front of the first proposal, while they fit into `budget` and until their cost reaches
/// `cost_max`; `None` if it takes none. Withdrawn commands are left out of the result, but count in the returned load.
/// Removes the proposal once it is empty.
fn take_from_first(
    proposals: &mut VecDeque<Proposal>,
    budget: &mut EntryBudget,
    cost_max: usize,
) -> Option<(Proposal, ProposalLoad)> {
    let first = proposals.front_mut()?;
    let prefix = first.take_prefix(budget, cost_max)?;
    if first.commands.is_empty() {
        proposals.pop_front();
    }
    Some(prefix)
}

#[cfg(test)]
mod tests;
