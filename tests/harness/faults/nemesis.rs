//! The nemesis: injects one fault after the other in a cluster, chosen by a seed, and undoes each.
//!
//! The seed determines the faults, the duration of each, and the pause after it. Which node leads at that moment
//! depends on the cluster, so the same seed gives the same schedule, but not the same run.

use std::fmt;
use std::time::{Duration, Instant};

use d_engine_client::{Client, Member, MemberRole, NodeId};
use d_engine_proto::etcd;
use fastrand::Rng;
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::cluster::direct::DirectNode;
use crate::cluster::network::End;
use crate::faults::disk::Disk;
use crate::wait;

/// Timeout of a call that changes the membership.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(5);

/// A fault that has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When it began, since the start of the run.
    pub at: Duration,
    /// How long it lasted.
    pub lasting: Duration,
    /// Its kind.
    pub name: &'static str,
}

/// The node that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The current leader; any node if there is none.
    Leader,
    /// The n-th node, leader or not.
    Node(u32),
}

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, later a restart.
    Kill,
    /// SIGKILL for all nodes at once, later a restart of all.
    KillAll,
    /// SIGTERM, later a restart.
    Stop,
    /// SIGSTOP, later SIGCONT.
    Pause,
    /// No link to any other node; clients still reach it.
    IsolateFromPeers,
    /// No link to any other node or client.
    IsolateFromAll,
    /// Everything the node sends to one of its peers is lost; the other direction works.
    DeafPeer,
    /// No link between two nodes; both can reach the third.
    SeverPair,
    /// The node receives only 1 Mbit/s.
    SlowLink,
    /// Large packets between the node and its peers are lost; heartbeats and votes pass.
    LoseLargePackets,
    /// No name resolves, and meanwhile the node is killed and restarted.
    DnsOutage,
    /// One etcd client keeps many large requests in flight on the node.
    NoisyNeighbour,
    /// The disk is full; later there is space again, and the node is restarted.
    FillDisk,
    /// Every write to the disk waits for those of a busy neighbour.
    SlowDisk,
    /// The wall clock jumps by up to a day, forward or back, and stays shifted.
    StepClock,
    /// Leadership is transferred.
    Transfer,
    /// Becomes a learner, and later a voter again. The leader is killed in between.
    Demote,
    /// Removed for good; comes back with its id and an empty disk, and is added and promoted.
    Replace,
}

/// The parts of a cluster into which the nemesis can inject faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultScope {
    /// Links between nodes.
    pub network: bool,
    /// The bandwidth and the MTU of those links.
    pub packets: bool,
    /// The names of nodes.
    pub dns: bool,
    /// Their CPU and log, which a busy client uses up.
    pub load: bool,
    /// The disks of nodes.
    pub disks: bool,
    /// Their wall clocks.
    pub wall_clocks: bool,
}

impl Fault {
    /// The faults within `scope`; important ones are listed more often.
    fn kinds(scope: FaultScope) -> Vec<Self> {
        use Fault::{
            DeafPeer, Demote, FillDisk, IsolateFromAll, IsolateFromPeers, Kill, Pause, Replace, SeverPair, SlowDisk,
            StepClock, Stop, Transfer,
        };
        let mut kinds = vec![Kill, Kill, Pause, Pause, Stop, Transfer, Demote, Replace];
        if scope.network {
            kinds.extend([IsolateFromPeers, IsolateFromAll, DeafPeer, SeverPair]);
        }
        if scope.packets {
            kinds.extend([Self::SlowLink, Self::LoseLargePackets]);
        }
        if scope.dns {
            kinds.push(Self::DnsOutage);
        }
        if scope.load {
            kinds.push(Self::NoisyNeighbour);
        }
        if scope.disks {
            kinds.extend([FillDisk, SlowDisk]);
        }
        if scope.wall_clocks {
            kinds.push(StepClock);
        }
        kinds
    }

    /// The name, for people.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillAll => "kill all",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::IsolateFromPeers => "isolate from peers",
            Self::IsolateFromAll => "isolate from all",
            Self::DeafPeer => "one-way cut",
            Self::SeverPair => "cut pair",
            Self::SlowLink => "slow link",
            Self::LoseLargePackets => "wrong MTU",
            Self::DnsOutage => "DNS outage",
            Self::NoisyNeighbour => "noisy neighbour",
            Self::FillDisk => "full disk",
            Self::SlowDisk => "slow disk",
            Self::StepClock => "clock step",
            Self::Transfer => "transfer",
            Self::Demote => "demote",
            Self::Replace => "replace",
        }
    }
}

/// One step of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The quiet time before the fault.
    pub pause: Duration,
    /// The fault.
    pub fault: Fault,
    /// The node that it begins at.
    pub target: Target,
    /// How long it lasts.
    pub lasting: Duration,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} for {:?}", self.fault.name(), self.target, self.lasting)
    }
}

/// The endless schedule of a seed.
#[derive(Clone, Debug)]
pub struct Schedule {
    rng: Rng,
    nodes: u32,
    kinds: Vec<Fault>,
    /// These hit the leader.
    opening: Vec<Fault>,
}

impl Schedule {
    /// The schedule of `seed` for a cluster of `nodes`, with faults within `scope`.
    ///
    /// It begins with one of each important kind, so that even a short run has them.
    #[must_use]
    pub fn new(seed: u64, nodes: u32, scope: FaultScope) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut opening = vec![Fault::Kill, Fault::Pause, Fault::KillAll, Fault::Demote, Fault::Replace];
        if scope.network {
            opening.push(Fault::IsolateFromPeers);
        }
        rng.shuffle(&mut opening);
        Self { rng, nodes, kinds: Fault::kinds(scope), opening }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let pause = Duration::from_millis(self.rng.u64(300..2_000));
        let lasting = Duration::from_millis(self.rng.u64(200..3_500));
        let target = if self.rng.u8(0..3) < 2 { Target::Leader } else { Target::Node(self.rng.u32(1..=self.nodes)) };
        let (fault, target) = match self.opening.pop() {
            Some(fault) => (fault, Target::Leader),
            None if self.rng.u8(0..12) == 0 => (Fault::KillAll, target),
            None => (*self.rng.choice(&self.kinds).expect("there are kinds"), target),
        };
        Some(Step { pause, fault, target, lasting })
    }
}

/// Follows a schedule of faults until `end`, leaves the cluster complete and ready, and returns what was done; times
/// are relative to the call.
///
/// # Panics
/// When a node ends by itself, or the cluster does not recover.
pub async fn follow_schedule(
    cluster: &mut Cluster,
    schedule: &mut Schedule,
    end: Instant,
    mut say: impl FnMut(&str),
) -> Vec<Event> {
    let began = Instant::now();
    let mut done = Vec::new();
    for step in schedule {
        if Instant::now() + step.pause >= end {
            break;
        }
        wait::pass(step.pause).await;
        let victim = match step.target {
            Target::Node(id) => id,
            Target::Leader => cluster.leader_now(&[]).await.unwrap_or(1),
        };
        say(&format!("{step}, hits node {victim}"));
        let lasting = step.lasting.min(end.saturating_duration_since(Instant::now()));
        let at = began.elapsed();
        inflict(cluster, step.fault, victim, lasting).await;
        done.push(Event { at, lasting: began.elapsed() - at, name: step.fault.name() });
        cluster.check_alive();
    }
    cluster.start_all().await;
    done
}

async fn inflict(cluster: &mut Cluster, fault: Fault, victim: u32, lasting: Duration) {
    let other = victim % cluster.nodes().len() as u32 + 1;
    match fault {
        Fault::Kill => {
            cluster.node_mut(victim).kill();
            wait::pass(lasting).await;
            cluster.node_mut(victim).start();
        }
        Fault::KillAll => {
            let ids: Vec<u32> = cluster.nodes().iter().map(|node| node.id).collect();
            for id in &ids {
                cluster.node_mut(*id).kill();
            }
            // All at once and without a pause: this tests what the disks and the new processes know.
            for id in &ids {
                cluster.node_mut(*id).start();
            }
        }
        Fault::Stop => {
            cluster.node_mut(victim).stop().await;
            wait::pass(lasting).await;
            cluster.node_mut(victim).start();
        }
        Fault::Pause => {
            cluster.node_mut(victim).process().pause();
            wait::pass(lasting).await;
            cluster.node_mut(victim).process().resume();
        }
        Fault::Transfer => {
            // There may be no leader at the moment.
            let _ = cluster.client(OPERATOR_TIMEOUT).transfer_leadership().timeout(lasting).await;
        }
        Fault::Demote => demote_while_leader_restarts(cluster, victim, other, lasting).await,
        Fault::Replace => replace(cluster, victim, lasting).await,
        Fault::IsolateFromPeers | Fault::IsolateFromAll | Fault::DeafPeer | Fault::SeverPair => {
            let network = cluster.network().expect("link faults are only scheduled with a network");
            let (one, two) = (End::Node(victim), End::Node(other));
            match fault {
                Fault::IsolateFromPeers => network.isolate(one, false),
                Fault::IsolateFromAll => network.isolate(one, true),
                Fault::DeafPeer => network.cut(one, two),
                _ => network.sever(one, two),
            }
            wait::pass(lasting).await;
            network.heal();
        }
        Fault::SlowLink => {
            let network = cluster.network().expect("link faults are only scheduled with a network");
            network.throttle(victim, Some("1mbit"));
            wait::pass(lasting).await;
            network.throttle(victim, None);
        }
        Fault::LoseLargePackets => {
            let network = cluster.network().expect("link faults are only scheduled with a network");
            network.lose_large_packets(victim, true);
            wait::pass(lasting).await;
            network.lose_large_packets(victim, false);
        }
        Fault::DnsOutage => {
            cluster.until_addresses_are_saved().await;
            cluster.dns().withdraw();
            cluster.node_mut(victim).kill();
            cluster.node_mut(victim).start();
            wait::pass(lasting).await;
            cluster.node_mut(victim).ready().await;
            cluster.publish_names();
        }
        Fault::NoisyNeighbour => {
            let _ = tokio::time::timeout(lasting, flood(&cluster.node(victim).direct(OPERATOR_TIMEOUT))).await;
        }
        Fault::FillDisk => {
            disk(cluster, victim).fill();
            wait::pass(lasting).await;
            // The node has ended by itself, or is about to: it must end when it cannot write.
            cluster.accept_exits();
            if cluster.node(victim).runs() {
                cluster.node_mut(victim).kill();
            }
            disk(cluster, victim).free();
            cluster.node_mut(victim).start();
        }
        Fault::SlowDisk => {
            disk(cluster, victim).slow_down();
            wait::pass(lasting).await;
            disk(cluster, victim).speed_up();
        }
        Fault::StepClock => {
            let seconds = i64::try_from(lasting.as_millis()).unwrap_or(0) * 25;
            let offset = if seconds % 2 == 0 { seconds } else { -seconds };
            cluster.wall_clock(victim).expect("only scheduled with wall clocks").step(offset);
            wait::pass(lasting).await;
        }
    }
}

async fn demote_while_leader_restarts(cluster: &mut Cluster, victim: u32, other: u32, lasting: Duration) {
    let client = cluster.client(OPERATOR_TIMEOUT);
    let demoting = tokio::spawn(client.demote_member(NodeId(victim)).timeout(lasting).into_future());
    wait::pass(lasting / 8).await;
    let leader = cluster.leader_now(&[]).await.unwrap_or(other);
    cluster.node_mut(leader).kill();
    cluster.node_mut(leader).start();
    // The change may be interrupted at any point.
    let _ = demoting.await;
    promote(&client, victim).await;
}

async fn replace(cluster: &mut Cluster, victim: u32, lasting: Duration) {
    let client = cluster.client(OPERATOR_TIMEOUT);
    remove(&client, victim).await;
    let node = cluster.node_mut(victim);
    let (well, output) = node.exit().await;
    assert!(!well && output.contains("was removed from the cluster"), "it stopped for another reason:\n{output}");
    wait::pass(lasting).await;
    node.lose_data();
    node.start();
    add(&client, victim, &cluster.member_address(victim)).await;
}

/// Sends transactions that pass through the log but change no key, so that the checkers need not know of them. Never
/// returns.
async fn flood(node: &DirectNode) {
    const CALLERS: usize = 64;
    const VALUE_BYTES: usize = 16 << 10;
    let put = etcd::PutRequest { key: "noise".into(), value: vec![b'x'; VALUE_BYTES].into(), ..Default::default() };
    let failure = vec![etcd::RequestOp { request: Some(etcd::request_op::Request::RequestPut(put)) }];
    let txn = etcd::TxnRequest { failure, ..Default::default() };
    let caller = async |_| loop {
        if let Err(status) = node.etcd().txn(node.timed(txn.clone())).await {
            assert_ne!(status.code(), tonic::Code::InvalidArgument, "{status}");
            wait::pass(Duration::from_millis(50)).await;
        }
    };
    join_all((0..CALLERS).map(caller)).await;
}

fn disk(cluster: &mut Cluster, id: u32) -> &mut Disk {
    cluster.disk_mut(id).expect("only scheduled with disks")
}

/// Promotes a member to a voter, and retries until that succeeds.
pub async fn promote(client: &Client, id: u32) {
    wait::until("the member to be promoted", wait::TIMEOUT, || async { client.promote_member(NodeId(id)).await.ok() })
        .await;
}

/// Removes a member, and retries until that succeeds.
pub async fn remove(client: &Client, id: u32) {
    wait::until("the member to be removed", wait::TIMEOUT, || async {
        match client.remove_member(NodeId(id)).await {
            Ok(_) => Some(()),
            // Only the leader can tell: another node may be behind, or have lost its data. The kind of this error is
            // that of other refusals, too.
            Err(error) => error.message().contains("is not a member").then_some(()),
        }
    })
    .await;
}

/// Adds a member, and waits until it votes.
pub async fn add(client: &Client, id: u32, address: &str) {
    wait::until("the member to vote", wait::TIMEOUT, || async {
        let members = client.add_member(address).await.ok()?.members;
        let is_voter = |member: &Member| member.id.get() == id && member.role == MemberRole::Voter;
        members.iter().any(is_voter).then_some(())
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const EVERYTHING: FaultScope =
        FaultScope { network: true, packets: true, dns: true, load: true, disks: true, wall_clocks: true };

    fn names(seed: u64, scope: FaultScope, steps: usize) -> Vec<&'static str> {
        Schedule::new(seed, 3, scope).take(steps).map(|step| step.fault.name()).collect()
    }

    #[test]
    fn a_seed_gives_the_same_schedule_again() {
        let steps = |seed| Schedule::new(seed, 3, EVERYTHING).take(100).collect::<Vec<_>>();
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
    }

    #[test]
    fn a_long_schedule_has_every_fault() {
        let names: BTreeSet<_> = names(7, EVERYTHING, 500).into_iter().collect();
        assert_eq!(names.len(), 18, "{names:?}");
    }

    #[test]
    fn faults_out_of_reach_are_never_scheduled() {
        let names: BTreeSet<_> = names(7, FaultScope::default(), 500).into_iter().collect();
        assert_eq!(names, BTreeSet::from(["demote", "kill", "kill all", "pause", "replace", "stop", "transfer"]));
    }

    #[test]
    fn a_short_schedule_has_the_faults_that_matter_most() {
        for seed in 0..20 {
            let names = names(seed, EVERYTHING, 6);
            for name in ["kill", "pause", "kill all", "isolate from peers", "demote", "replace"] {
                assert!(names.contains(&name), "seed {seed}: {names:?}");
            }
        }
    }
}
