//! One run: a cluster, its clients, its operator and the nemesis, step by step.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use d_engine_tests::load::episode::{Episode, History};
use fastrand::Rng;
use turmoil::Sim;

use crate::cluster::{CLIENTS, Cluster, LATENCY_MAX, Order};
use crate::operator::Operator;
use crate::settings::{PORT, Settings, name};
use crate::{clock, disk, nemesis, trace};

/// After the faults, clients have to finish within this time.
const FINISH_MAX: Duration = Duration::from_secs(600);

/// Steps done: a run in which it does not grow hangs.
pub(crate) static STEPS: AtomicU64 = AtomicU64::new(0);

/// Simulates `duration` and the end of what was begun then, on this thread, which must be new: the standard library
/// draws the keys of its hash maps once for each thread. The nodes keep their files in `place`. Returns what clients
/// saw, before a disaster and after it.
pub(crate) fn simulate(seed: u64, duration: Duration, place: &Path) -> Result<Vec<History>, String> {
    clock::simulate(seed);
    d_engine_server::DISK_TIME.get_or_init(|| disk::time);
    let settings = Settings::draw();
    trace::say(&format!("{settings:?}"));
    if settings.upgrades.is_some() {
        trace::count("upgrade from a release");
    }
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(settings.step)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(1 << 16)
        .simulation_duration(duration + FINISH_MAX)
        .enable_random_order()
        .build();
    let cluster = Cluster::new(settings, place);
    for machine in &cluster.machines {
        // They drift apart by less than the lease allows for. None is faster than those of clients, whose leases would
        // end early.
        clock::disturb(machine.id, |error| error.slow_ppm = fastrand::u32(..40_000));
        let machine = Rc::clone(machine);
        sim.host(name(machine.id), move || Rc::clone(&machine).run());
    }
    let seen = Rc::<Cell<Vec<History>>>::default();
    let (work, result) = (use_and_break(Rc::clone(&cluster), duration, place.to_owned()), Rc::clone(&seen));
    sim.client(CLIENTS, async move {
        result.set(work.await?);
        Ok(())
    });
    let ended = step_to_the_end(&mut sim, &cluster);
    trace::count_times("simulated second", sim.elapsed().as_secs());
    // What the nodes log when they are dropped would hide the last events.
    trace::end();
    ended.map(|()| seen.take())
}

fn step_to_the_end(sim: &mut Sim<'_>, cluster: &Cluster) -> Result<(), String> {
    let mut leak = None;
    loop {
        clock::set_elapsed(sim.elapsed());
        STEPS.fetch_add(1, Ordering::Relaxed);
        let is_over = sim.step().map_err(|error| error.to_string())?;
        if trace::has_panicked() {
            return Err("a task panicked, see above".to_owned());
        }
        cluster.invariants.borrow_mut().check(&cluster.machines)?;
        if is_over {
            return Ok(());
        }
        for order in cluster.orders.take() {
            carry_out(order, sim, cluster, &mut leak);
        }
        if let Some(leak) = leak {
            deliver(sim, leak);
        }
    }
}

/// All that the host of the clients does.
async fn use_and_break(cluster: Rc<Cluster>, duration: Duration, place: PathBuf) -> Result<Vec<History>, String> {
    let mut operator = Operator::new(&cluster, &place);
    if !cluster.settings.has_disaster {
        return Ok(vec![episode(&cluster, &mut operator, 1, duration).await?]);
    }
    let before = episode(&cluster, &mut operator, 1, duration / 2).await?;
    let Ok(watched) = &before.watched else { return Ok(vec![before]) };
    operator.recover(&watched.truth).await?;
    Ok(vec![before, episode(&cluster, &mut Operator::new(&cluster, &place), 2, duration / 2).await?])
}

async fn episode(
    cluster: &Cluster,
    operator: &mut Operator<'_>,
    number: usize,
    duration: Duration,
) -> Result<History, String> {
    let (endpoints, volume, end) = (cluster.endpoints(), cluster.settings.volume(), clock::elapsed() + duration);
    let clients = Episode::start(&endpoints, volume, number, Instant::now() + duration, Rng::new()).await;
    tokio::try_join!(operator.work(end), nemesis::follow_schedule(cluster, end))?;
    let history = clients.finish().await;
    operator.judge().await?;
    history.operations.iter().for_each(trace::include);
    Ok(history)
}

fn carry_out(order: Order, sim: &mut Sim<'_>, cluster: &Cluster, leak: &mut Option<Leak>) {
    match order {
        Order::Crash(id) => {
            clock::on(id, || sim.crash(name(id)));
            cluster.machine(id).forget_node();
        }
        Order::Start(id) => sim.bounce(name(id)),
        Order::Deafen(speaker, listener) => *leak = Some(Leak::Messages { from: listener, to: speaker }),
        Order::Admit { from, to } => *leak = Some(Leak::Connections { from, to }),
        Order::Hear => *leak = None,
        Order::Slow(id, latency) => {
            for other in cluster.ids().filter(|other| *other != id) {
                sim.set_link_max_message_latency(name(id), name(other), latency);
            }
        }
    }
}

/// What passes a link that is cut.
#[derive(Clone, Copy)]
enum Leak {
    /// The messages in one direction.
    Messages { from: u32, to: u32 },
    /// Both directions of the connections that one side opens.
    Connections { from: u32, to: u32 },
}

fn deliver(sim: &Sim<'_>, leak: Leak) {
    let (Leak::Messages { from, to } | Leak::Connections { from, to }) = leak;
    let (from, to) = (sim.lookup(name(from)), sim.lookup(name(to)));
    let is_call = |caller: SocketAddr, server: SocketAddr| caller.ip() == from && server == (to, PORT).into();
    sim.links(|links| {
        for sent in links.flatten() {
            let (sender, receiver) = sent.pair();
            let passes = match leak {
                Leak::Messages { .. } => (sender.ip(), receiver.ip()) == (from, to),
                Leak::Connections { .. } => is_call(sender, receiver) || is_call(receiver, sender),
            };
            if passes {
                sent.deliver();
            }
        }
    });
}
