//! Each row changes one situation: node 1 leads three healthy voters, all of which have the whole log.

use d_engine_proto::v1;

use super::*;
use crate::consensus::cluster::{HealthProblem, Peer};

const SECOND: Duration = Duration::from_secs(1);

type Change = fn(&mut Observation);

fn healthy() -> Observation {
    let mut view = Observation {
        cluster: ClusterView::of_leader(3),
        applied_index: 500,
        durable_index: 500,
        pending_write: Duration::ZERO,
        slow_disk_append_time: None,
        is_snapshot_corrupt: false,
        hellos_received: 0,
        leader_silent_for: Duration::ZERO,
        has_caught_up: true,
        has_lease: true,
        has_lost_quorum: false,
        is_lease_suspended: false,
        is_chosen_by_operator: false,
    };
    let connected = (1..=3).map(|id| v1::MemberProcess { id, process: 0 }).collect();
    let report = Report {
        applied_index: 500,
        raft_applied_index: 500,
        reachable: vec![1, 2, 3],
        connected,
        ..Report::default()
    };
    for id in [2, 3] {
        peer(&mut view, id).record_hello(report.clone());
    }
    view
}

fn peer(view: &mut Observation, id: u32) -> &mut Peer {
    view.cluster.peers.entry(id).or_default()
}

fn report(view: &mut Observation, ids: &[u32], change: fn(&mut Report)) {
    for id in ids {
        let mut report = peer(view, *id).report().unwrap().clone();
        change(&mut report);
        peer(view, *id).record_hello(report);
    }
}

fn lagging(view: &mut Observation) -> &mut Observation {
    view.applied_index = 499;
    view
}

fn slow_links(view: &mut Observation) -> &mut Observation {
    for (id, second) in [2, 3].into_iter().flat_map(|id| (0..3).map(move |second| (id, second))) {
        let sent = Moment::default() + second * SECOND;
        peer(view, id).latency.note_round_trip(sent, sent + SECOND, TICK);
    }
    view
}

fn stalled(view: &mut Observation) -> &mut Observation {
    for id in [2, 3] {
        view.cluster.lags.insert(id, 1);
        peer(view, id).replication_failed_at = Some(Moment::default() + SECOND);
    }
    view
}

fn corrupt(view: &mut Observation) -> &mut Observation {
    (view.is_snapshot_corrupt, view.cluster.purged_index) = (true, Some(400));
    view.cluster.lags.insert(3, 200);
    view
}

fn preferring_2(view: &mut Observation) -> &mut Observation {
    report(view, &[2], |report| report.priority = 1);
    view
}

/// Runs for `ticks` ticks that are `period` apart, and returns each action with its tick. Every request gets its
/// response at once, large packets are lost, and no transfer succeeds.
fn run(change: Change, ticks: u32, period: Duration) -> Vec<(u32, Action)> {
    let (mut supervisor, mut view, mut history) = (Supervisor::new(SECOND, SECOND), healthy(), Vec::new());
    change(&mut view);
    let report = |id: &u32| view.cluster.peers[id].report().unwrap().clone();
    for tick in 0..ticks {
        let mut events = vec![Event::Tick];
        while let Some(event) = events.pop() {
            for action in supervisor.step(Moment::default() + tick * period, &view, event) {
                events.extend(match &action {
                    Action::FetchAppliedIndex(id) => {
                        Some(Event::AppliedIndex { id: *id, index: report(id).applied_index })
                    }
                    Action::FetchReports(ids) => Some(Event::Reports(ids.iter().map(|id| (*id, report(id))).collect())),
                    Action::Diagnose(ids) => {
                        Some(Event::Diagnoses(ids.iter().map(|id| (*id, StallCause::LargePacketsLost)).collect()))
                    }
                    Action::Transfer { .. } => Some(Event::TransferEnded(TransferOutcome::Began)),
                    Action::Publish(_) | Action::Log(_) => None,
                });
                history.push((tick, action));
            }
        }
    }
    history
}

/// The tick, the successor and the reason of each transfer.
fn transfers(change: Change, ticks: u32, period: Duration) -> Vec<(u32, u32, TransferReason)> {
    let transfer = |(tick, action)| match action {
        Action::Transfer { successor, reason } => Some((tick, successor, reason)),
        _ => None,
    };
    run(change, ticks, period).into_iter().filter_map(transfer).collect()
}

#[test]
fn healthy_node_does_nothing() {
    assert_eq!(run(|_| {}, 600, TICK), []);
}

#[test]
fn leader_transfers_leadership_once_a_reason_is_due() {
    use HealthProblem::{ApplyLag, CorruptSnapshot, ReplicationStalled, SlowLinks, StalledDisk, Unreachable};
    type Row = (&'static str, Change, (u32, u32, TransferReason));
    let problem = TransferReason::HealthProblem;
    let rows: [Row; 8] = [
        ("an entry lags", |v| _ = lagging(v), (10, 3, problem(ApplyLag))),
        (
            "3 is stalled too",
            |v| report(lagging(v), &[3], |r| r.problem = Some(StalledDisk)),
            (10, 2, problem(ApplyLag)),
        ),
        (
            "all are stalled",
            |v| report(lagging(v), &[2, 3], |r| r.problem = Some(StalledDisk)),
            (50, 3, problem(ApplyLag)),
        ),
        ("slow links", |v| report(slow_links(v), &[2], |r| r.has_fast_quorum = true), (99, 2, problem(SlowLinks))),
        ("a firewall", |v| report(v, &[2, 3], |r| r.connected.retain(|it| it.id != 1)), (99, 3, problem(Unreachable))),
        ("a wrong MTU", |v| _ = stalled(v), (31, 3, problem(ReplicationStalled))),
        ("3 needs the corrupt snapshot", |v| _ = corrupt(v), (0, 2, problem(CorruptSnapshot))),
        ("a higher priority", |v| _ = preferring_2(v), (105, 2, TransferReason::Priority(2))),
    ];
    for (name, change, expected) in rows {
        assert_eq!(transfers(change, 200, TICK).first(), Some(&expected), "{name}");
    }
}

#[test]
fn leader_stays_unless_a_transfer_helps() {
    let rows: [(&str, Change); 10] = [
        ("all lag", |v| report(lagging(v), &[2, 3], |r| (r.applied_index, r.raft_applied_index) = (499, 499))),
        ("a transfer has begun", |v| lagging(v).is_lease_suspended = true),
        ("all links are slow", |v| _ = slow_links(v)),
        ("no voter reaches another", |v| report(v, &[2, 3], |r| r.connected.clear())),
        ("a snapshot is being stored", |v| peer(stalled(v), 2).is_storing_snapshot = true),
        ("all need the corrupt snapshot", |v| _ = corrupt(v).cluster.lags.insert(2, 200)),
        ("an operator has chosen it", |v| preferring_2(v).is_chosen_by_operator = true),
        ("the membership is changing", |v| preferring_2(v).cluster.is_membership_committed = false),
        ("it has no lease", |v| preferring_2(v).has_lease = false),
        ("the preferred voter is down", |v| _ = preferring_2(v).cluster.lags.remove(&2)),
    ];
    for (name, change) in rows {
        assert_eq!(transfers(change, 600, TICK), [], "{name}");
    }
}

#[test]
fn backoff_applies_until_the_leader_is_hung() {
    let ticks = |change, ticks| transfers(change, ticks, TICK).iter().map(|(tick, ..)| *tick).collect::<Vec<_>>();
    assert_eq!(ticks(|v| _ = corrupt(v), 400), [0, 100, 300]);
    assert_eq!(ticks(|v| _ = lagging(v), 60), [10, 49, 59]);
}

#[test]
fn pause_of_the_process_is_no_slowness() {
    let rows: [Change; 2] = [|v| _ = lagging(v), |v| report(slow_links(v), &[2], |r| r.has_fast_quorum = true)];
    for change in rows {
        assert_eq!(transfers(change, 5, 60 * SECOND), []);
    }
}

#[test]
fn follower_reports_each_of_its_problems_once() {
    let starved = Findings { replication: Some(ReplicationProblem::Starved), ..Findings::default() };
    let hung = Findings { hung_index: Some(500), ..Findings::default() };
    fn follower(view: &mut Observation) -> &mut Observation {
        (view.cluster.leads, view.cluster.lags) = (false, BTreeMap::new());
        view
    }
    let rows: [(Change, Vec<_>); 4] = [
        (|v| follower(v).pending_write = 5 * SECOND, vec![(0, Action::Log(Notice::HungDisk))]),
        (
            |v| _ = lagging(follower(v)),
            vec![(50, Action::Publish(hung)), (50, Action::Log(Notice::HungStateMachine { index: 500 }))],
        ),
        (|v| follower(v).cluster.cluster_committed_index = 501, vec![(50, Action::Publish(starved))]),
        (|v| (follower(v).cluster.cluster_committed_index, v.durable_index) = (501, 499), vec![]),
    ];
    for (change, expected) in rows {
        assert_eq!(run(change, 600, TICK), expected);
    }
}
