//! What goes wrong: the schedule of the fault test on real processes, on simulated machines.

use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_tests::faults::nemesis::{self, Fault, Reach, Schedule, Step, Target};
use d_engine_tests::wait;

use crate::cluster::{CLIENTS, Cluster, LATENCY_MAX, Order, cut};
use crate::disk::Condition;
use crate::settings::{address, name};
use crate::{clock, disk, stale_reads, trace};

/// Causes one fault after the other until `end`, and leaves the cluster complete.
pub(crate) async fn follow_schedule(cluster: &Cluster, end: Duration) -> Result<(), String> {
    // turmoil delivers messages, not packets, and has no DNS. Work takes no simulated time, so load slows nothing down.
    let reach = Reach { network: true, disks: true, wall_clocks: true, ..Reach::default() };
    for Step { pause, fault, target, lasting } in Schedule::new(fastrand::u64(..), cluster.settings.nodes, reach) {
        let (pause, lasting) = (pause / cluster.settings.haste, lasting / cluster.settings.haste);
        if clock::elapsed() + pause >= end {
            break;
        }
        wait::pass(pause).await;
        trace::count("fault");
        let victim = match target {
            Target::Node(id) => id,
            Target::Leader => cluster.leader(),
        };
        let hit = Hit { cluster, victim, lasting };
        if cluster.settings.has_self_replacement && fastrand::u8(..5) == 0 {
            hit.provoke_replacement().await;
        } else if fastrand::u8(..20) == 0 {
            stale_reads::provoke(cluster).await?;
        } else {
            tokio::join!(hit.inflict(fault), hit.restart_another(fault));
        }
    }
    trace::say("no more faults");
    Ok(())
}

/// Where a fault begins, and for how long.
pub(crate) struct Hit<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) victim: u32,
    lasting: Duration,
}

impl Hit<'_> {
    async fn inflict(&self, fault: Fault) {
        let Self { cluster, victim, lasting } = *self;
        let peers = || cluster.ids().filter(|id| *id != victim).map(name);
        let isolate = async |others: Vec<String>| cut(&[name(victim)], &others, wait::pass(lasting)).await;
        match fault {
            Fault::Kill => {
                cluster.crash(victim);
                wait::pass(lasting).await;
                cluster.start(victim);
            }
            Fault::KillAll => {
                for id in cluster.ids() {
                    cluster.crash(id);
                    cluster.start(id);
                }
            }
            Fault::Stop => self.stop().await,
            Fault::IsolateFromPeers => isolate(peers().collect()).await,
            // Others notice no difference between a node that is paused and one that is cut off.
            Fault::IsolateFromAll | Fault::Pause => isolate(peers().chain([CLIENTS.to_owned()]).collect()).await,
            Fault::SeverPair => isolate(vec![name(self.after(1))]).await,
            Fault::DeafPeer => {
                trace::count("cut in one direction");
                trace::say(&format!("in the next cut, n{victim} still hears n{}", self.after(1)));
                cluster.order(Order::Deafen(victim, self.after(1)));
                isolate(vec![name(self.after(1))]).await;
                cluster.order(Order::Hear);
            }
            Fault::SlowLink | Fault::LoseLargePackets => self.slow_down_links().await,
            Fault::SlowDisk if fastrand::bool() => self.slow_down_links().await,
            Fault::SlowDisk => self.slow_down_disk().await,
            Fault::FillDisk if fastrand::bool() => self.spoil_disk(Condition::Full, "full disk").await,
            Fault::FillDisk => self.spoil_disk(Condition::Broken, "broken disk").await,
            Fault::StepClock => {
                let seconds = fastrand::i64(-86_400..86_400);
                trace::count("clock step");
                trace::say(&format!("the wall clock of n{victim} is {seconds} s ahead"));
                clock::disturb(victim, |error| error.wall_seconds = seconds);
            }
            Fault::Transfer => {
                trace::count("transfer");
                trace::say("leadership is handed over");
                // There may be no leader at the moment.
                let _ = cluster.client().transfer_leadership().timeout(lasting.max(Duration::from_millis(100))).await;
            }
            Fault::Demote => self.demote().await,
            Fault::Replace => self.replace().await,
            Fault::DnsOutage | Fault::NoisyNeighbour => unreachable!("{fault:?} is out of reach"),
        }
    }

    /// The node so many places after the victim.
    pub(crate) fn after(&self, places: u32) -> u32 {
        (self.victim - 1 + places) % self.cluster.settings.nodes + 1
    }

    /// While the links of a node fail, often restarts another again and again, whose link fails in the same moment. It
    /// must not forget what it has promised.
    async fn restart_another(&self, fault: Fault) {
        use Fault::{DeafPeer, IsolateFromAll, IsolateFromPeers, Pause, SeverPair, SlowDisk};
        let with_links = [IsolateFromPeers, IsolateFromAll, Pause, SeverPair, DeafPeer, SlowDisk];
        if !with_links.contains(&fault) || fastrand::bool() {
            return;
        }
        // Not the next one, whose link may be the one that fails.
        let (id, end) = (self.after(2), clock::elapsed() + self.lasting);
        // Often so late that a node without a leader campaigns already.
        wait::pass(self.lasting.mul_f64(fastrand::f64())).await;
        while clock::elapsed() < end {
            turmoil::hold(name(self.victim), name(id));
            self.cluster.crash(id);
            self.cluster.start(id);
            wait::pass(Duration::from_millis(fastrand::u64(20..600))).await;
        }
        turmoil::release(name(self.victim), name(id));
    }

    /// A node is stopped, and comes back with another configuration; every other time, with an older disk, too.
    async fn stop(&self) {
        let Self { cluster, victim, lasting } = *self;
        let machine = cluster.machine(victim);
        trace::count("changed configuration");
        trace::say(&format!("n{victim} is told to stop"));
        machine.told_to_stop.notify_one();
        cluster.ended(victim).await;
        wait::pass(lasting).await;
        // Never while others fail: a voter with a shorter lease forgets a longer promise.
        machine.reconfigure();
        // A node that syncs later is not protected: it may lose the end of its log in any power cut.
        let is_set_back = !cluster.settings.syncs_later && machine.set_back();
        cluster.start(victim);
        if is_set_back {
            trace::count("older disk");
            trace::say(&format!("the disk of n{victim} was set back to an earlier image"));
            // Only the leader knows what is gone, so it must not fail before.
            cluster.caught_up(victim).await;
        }
    }

    async fn slow_down_links(&self) {
        let Self { cluster, victim, lasting } = *self;
        trace::count("slow links");
        trace::say(&format!("messages of n{victim} take up to {:?}", lasting / 4));
        cluster.order(Order::Slow(victim, lasting / 4));
        wait::pass(lasting).await;
        cluster.order(Order::Slow(victim, LATENCY_MAX));
        trace::say(&format!("messages of n{victim} are fast again"));
    }

    async fn slow_down_disk(&self) {
        let Self { victim, lasting, .. } = *self;
        // Now and then longer than a leader may hold others up.
        let time_max = if fastrand::u8(..4) == 0 { 10 * lasting } else { lasting / 4 };
        trace::count("slow disk");
        trace::say(&format!("a write to the disk of n{victim} takes up to {time_max:?}"));
        disk::slow_down(victim, Some(time_max));
        wait::pass(lasting.max(time_max)).await;
        disk::slow_down(victim, None);
        trace::say(&format!("the disk of n{victim} is fast again"));
    }

    /// The node may end. It is restarted once its disk works again.
    async fn spoil_disk(&self, condition: Condition, what: &'static str) {
        let Self { cluster, victim, lasting } = *self;
        let machine = cluster.machine(victim);
        trace::count(what);
        trace::say(&format!("n{victim} has a {what}"));
        machine.may_end.set(true);
        machine.disk.turn(condition);
        wait::pass(lasting).await;
        machine.disk.turn(Condition::Sound);
        cluster.crash_and_wait(victim).await;
        machine.may_end.set(false);
        cluster.start(victim);
    }

    /// A voter becomes a learner, and a voter again. The leader crashes in between.
    async fn demote(&self) {
        let Self { cluster, victim, lasting } = *self;
        trace::count("member demoted");
        trace::say(&format!("n{victim} is to become a learner"));
        let client = cluster.client();
        let demoting = tokio::spawn(client.demote_member(NodeId(victim)).timeout(lasting).into_future());
        wait::pass(lasting / 8).await;
        let leader = cluster.leader();
        cluster.crash(leader);
        cluster.start(leader);
        // The change may be interrupted at any point.
        let _ = demoting.await;
        nemesis::promote(&client, victim).await;
        trace::say(&format!("n{victim} votes again"));
    }

    /// A member is removed, before or after it has lost its data, and is added again.
    async fn replace(&self) {
        let Self { cluster, victim, lasting } = *self;
        let (machine, client) = (cluster.machine(victim), cluster.client());
        trace::count("member replaced");
        machine.may_end.set(true);
        let is_wiped = fastrand::bool();
        if is_wiped {
            self.wipe().await;
        }
        trace::say(&format!("n{victim} is to be removed"));
        nemesis::remove(&client, victim).await;
        if !is_wiped {
            cluster.ended(victim).await;
        }
        wait::pass(lasting).await;
        cluster.crash_and_wait(victim).await;
        machine.lose_data();
        machine.may_end.set(false);
        machine.joins.set(true);
        cluster.start(victim);
        nemesis::add(&client, victim, &address(victim)).await;
        trace::say(&format!("n{victim} votes again"));
    }

    /// A voter starts without its data at the worst moment: it was needed for the majority that has the last entries,
    /// and now it reaches only the nodes that lack them.
    pub(crate) async fn wipe(&self) {
        let Self { cluster, victim, lasting } = *self;
        let others: Vec<String> = (1..cluster.settings.nodes).map(|places| name(self.after(places))).collect();
        let (ahead, behind) = others.split_at(others.len() / 2);
        let victim_and = |nodes: &[String]| [&[name(victim)], nodes].concat();
        cut(&victim_and(ahead), behind, wait::pass(lasting)).await;
        trace::count("lost disk");
        trace::say(&format!("n{victim} loses its data"));
        let without_data = async {
            cluster.crash_and_wait(victim).await;
            cluster.machine(victim).lose_data();
            // Otherwise it would be added by itself as soon as it is removed.
            cluster.machine(victim).joins.set(false);
            cluster.start(victim);
            wait::pass(lasting).await;
        };
        cut(ahead, &victim_and(behind), without_data).await;
    }
}
