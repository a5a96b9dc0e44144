//! Random, overlapping faults of agents, applications, proxies and servers. Two primaries, and traffic to a demoted
//! replica, may occur only in the cases that docs/guides/lead-agent.md lists: [`Exceptions::add`] is that list.
//!
//! Each round starts from a healthy system, injects one fault at the primary and some others, heals them in random
//! order, and waits until the system is healthy again. An exception covers one replica or proxy, for one round.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine_client::{Client, FencingToken};
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network::{self, End};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, built};
use d_engine_tests::seed::seed;
use d_engine_tests::wait::{self, TIMEOUT};
use fastrand::Rng;

use crate::agent::primary;
use crate::machines::{Changes, ELECTION, Machine, Machines, agent_address, answering, application_address};
use crate::never_two::{check_claims, witness};

/// The promotion is slow enough for faults to interrupt it, and runs in a process group of its own.
const HOOK: &str = r#"
    timeout 60 sh -c 'test $D_ENGINE_ROLE = replica || sleep 0.8; echo "$ID $D_ENGINE_ROLE" >>"$CHANGES"'
    exit"#;
const DEMOTE_DELAY: &str = "1s";
/// If the test's own machine stalls for this much of that delay, all its processes count as paused.
const STALL: Duration = Duration::from_millis(400);
/// A round mostly waits for timeouts, so this many systems share the rounds.
const SYSTEMS: usize = 3;
const PACE: Duration = Duration::from_millis(50);
const ELECTED: &str = "the replica was elected";
/// What an agent logs if its leadership was lost, or its lease was not renewed in time.
const LAPSED: &str = "without waiting for proxies";
const PROXIES: [Proxy; 2] = [Proxy::Election, Proxy::Probes];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Proxy {
    Election,
    Probes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Agent(u32),
    Application(u32),
    Server(u32),
    Proxy(Proxy),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill(Part),
    Pause(Part),
    Stop(Part),
    /// The agent is killed and started again at once, as by systemd.
    Restart(u32),
    /// The agent is stopped, and so is its successor during the promotion. Both start again at once.
    InterruptPromotion(u32),
    /// The machine reaches the proxies, but no other machine.
    Partition(u32),
    DeleteKey,
    Failover,
}

/// The primary of a healthy system.
struct Primary {
    id: u32,
    token: FencingToken,
    key: String,
}

#[derive(Debug, Default)]
struct Exceptions {
    /// Replicas that may still be active when another is promoted.
    demoted_late: BTreeSet<u32>,
    /// Replicas that may be demoted before the proxies know.
    demoted_early: BTreeSet<u32>,
    /// Proxies that may not know of a demotion.
    uninformed: BTreeSet<Proxy>,
}

impl Exceptions {
    fn add(&mut self, fault: Fault, primary: &Primary) {
        match fault {
            Fault::Kill(Part::Agent(id)) | Fault::Restart(id) => self.demoted_late.extend([id]),
            Fault::Pause(Part::Agent(id)) => {
                self.demoted_late.insert(id);
                self.demoted_early.insert(id);
            }
            Fault::DeleteKey => {
                self.demoted_late.insert(primary.id);
                self.demoted_early.insert(primary.id);
            }
            Fault::Pause(Part::Proxy(proxy)) => self.uninformed.extend([proxy]),
            Fault::Kill(Part::Server(_)) | Fault::Pause(Part::Server(_)) | Fault::Partition(_) => {
                self.uninformed.insert(Proxy::Election);
            }
            Fault::Kill(_) | Fault::Pause(_) | Fault::Stop(_) | Fault::InterruptPromotion(_) | Fault::Failover => {}
        }
    }
}

#[test]
fn two_primaries_and_misrouted_clients_occur_only_in_the_documented_cases() {
    network::inside_each(SYSTEMS, async |part| {
        let mut random = Rng::with_seed(seed().wrapping_add(part as u64));
        let mut system = System::start().await;
        let over = Arc::new(AtomicBool::new(false));
        let witnesses: Vec<_> = (1..=3).map(|id| witness(id, &over)).collect();
        let mut deleted = Vec::new();
        let mut kinds: Vec<_> = (0..Fault::of_replica(1).len()).skip(part).step_by(SYSTEMS).collect();
        random.shuffle(&mut kinds);
        for kind in kinds {
            let primary = system.until_healthy().await;
            let faults = Fault::of_replica(primary.id)[kind].with_others(&mut random);
            deleted.extend(faults.contains(&Fault::DeleteKey).then_some(primary.token));
            check_round(&mut system, &primary, &faults, &mut random).await;
        }
        over.store(true, Ordering::Relaxed);
        let mut claims = Vec::new();
        for witness in witnesses {
            claims.extend(witness.await.unwrap());
        }
        // The only exception for `/primary` itself.
        claims.retain(|claim| !deleted.contains(&claim.token));
        assert!(!claims.is_empty());
        check_claims(claims);
    });
}

async fn check_round(system: &mut System, primary: &Primary, faults: &[Fault], random: &mut Rng) {
    println!("replica {} is the primary: {faults:?}", primary.id);
    let mut exceptions = Exceptions::default();
    faults.iter().for_each(|fault| exceptions.add(*fault, primary));
    let (changes, lapses) = (system.machines.changes.clone(), system.logged(LAPSED));
    let first_line = changes.read().lines().count();
    let over = Arc::new(AtomicBool::new(false));
    let clients = PROXIES.map(|proxy| (proxy, tokio::spawn(misrouted(proxy, changes.clone(), Arc::clone(&over)))));
    let stall = tokio::spawn(longest_stall(Arc::clone(&over)));

    system.suffer(primary, faults.to_vec(), random).await;
    system.until_healthy().await;
    if exceptions.uninformed.contains(&Proxy::Election) {
        // Only a change shows that the proxy follows the election again.
        system.failover().exit(2 * TIMEOUT).await;
        system.until_healthy().await;
    }
    over.store(true, Ordering::Relaxed);

    let stall = stall.await.unwrap();
    if stall > STALL {
        return println!("only /primary is checked in this round: the machine stalled for {stall:?}");
    }
    let history = changes.read();
    let late = demoted_late(&history, first_line);
    assert!(late.is_subset(&exceptions.demoted_late), "two primaries: {late:?} with {exceptions:?}\n{history}");
    exceptions.demoted_early.extend(grown(lapses, system.logged(LAPSED)));
    for (proxy, client) in clients {
        let reached = client.await.unwrap();
        let is_allowed = exceptions.uninformed.contains(&proxy) || reached.is_subset(&exceptions.demoted_early);
        assert!(is_allowed, "{proxy:?} sent clients to the demoted {reached:?} with {exceptions:?}");
    }
}

impl Fault {
    fn of_replica(id: u32) -> [Self; 10] {
        let (agent, application) = (Part::Agent(id), Part::Application(id));
        [
            Self::Kill(agent),
            Self::Pause(agent),
            Self::Stop(agent),
            Self::Restart(id),
            Self::InterruptPromotion(id),
            Self::Kill(application),
            Self::Pause(application),
            Self::Partition(id),
            Self::DeleteKey,
            Self::Failover,
        ]
    }

    /// This fault and up to two others, each of another process.
    fn with_others(self, random: &mut Rng) -> Vec<Self> {
        let mut faults = vec![self];
        // These test the order of a demotion, so the others must neither excuse nor hide a mistake in it.
        if let Self::Stop(Part::Agent(primary)) | Self::Restart(primary) | Self::InterruptPromotion(primary) = self {
            let standby = Part::Application((primary + random.u32(..2)) % 3 + 1);
            return vec![self, if random.bool() { Self::Kill(standby) } else { Self::Pause(standby) }];
        }
        while faults.len() < 3 {
            let id = random.u32(1..=3);
            let parts =
                [Part::Agent(id), Part::Application(id), Part::Server(id), Part::Proxy(PROXIES[random.usize(..2)])];
            let part = random.choice(parts).unwrap();
            if ![Self::Kill(part), Self::Pause(part), Self::Stop(part)].iter().any(|fault| faults.contains(fault)) {
                faults.push(if random.bool() { Self::Kill(part) } else { Self::Pause(part) });
            }
        }
        faults
    }
}

impl Proxy {
    fn address(self) -> SocketAddr {
        (End::Clients.address(), 8080 + self as u16).into()
    }

    fn start(self, machines: &Machines) -> Process {
        let mut command = bound_to_this_thread(&built("d-engine-lead"));
        command.args(["proxy", "--listen", &self.address().to_string()]);
        let replica = |id| format!("--replica={}=http://{}/primary", application_address(id), agent_address(id));
        match self {
            Self::Election => {
                command.args(["--election", ELECTION, "--endpoints", &machines.cluster.addresses().join(",")])
            }
            Self::Probes => command.args((1..=3).map(replica)),
        };
        Process::start(command, &machines.log(&format!("proxy-{self:?}")))
    }
}

struct System {
    replicas: [Machine; 3],
    proxies: [Process; 2],
    client: Client,
    machines: Machines,
}

impl System {
    async fn start() -> Self {
        let machines = Machines::new(vec!["--hook", HOOK, "--demote-delay", DEMOTE_DELAY]).await;
        Self {
            replicas: [1, 2, 3].map(|id| machines.start(id)),
            proxies: PROXIES.map(|proxy| proxy.start(&machines)),
            client: machines.cluster.client(Duration::from_secs(2)),
            machines,
        }
    }

    fn process(&mut self, part: Part) -> &mut Process {
        match part {
            Part::Agent(id) => &mut self.replicas[id as usize - 1].agent,
            Part::Application(id) => &mut self.replicas[id as usize - 1].application,
            Part::Server(id) => self.machines.cluster.node_mut(id).process(),
            Part::Proxy(proxy) => &mut self.proxies[proxy as usize],
        }
    }

    fn failover(&self) -> Process {
        let mut command = bound_to_this_thread(&built("d-engine-lead"));
        command.args(["failover", ELECTION, "--endpoints", &self.machines.cluster.addresses().join(",")]);
        Process::start(command, &self.machines.log("failover"))
    }

    /// Injects the faults, and heals them before or after the TTL.
    async fn suffer(&mut self, primary: &Primary, mut faults: Vec<Fault>, random: &mut Rng) {
        let mut commands = Vec::new();
        random.shuffle(&mut faults);
        for fault in &faults {
            match *fault {
                Fault::Kill(Part::Server(id)) => self.machines.cluster.node_mut(id).kill(),
                Fault::Kill(part) => self.process(part).kill(),
                Fault::Pause(part) => self.process(part).pause(),
                Fault::Stop(part) => assert!(self.process(part).stop(TIMEOUT).await.success()),
                Fault::Restart(id) => {
                    self.process(Part::Agent(id)).kill();
                    *self.process(Part::Agent(id)) = self.machines.start_agent(id);
                }
                Fault::InterruptPromotion(id) => self.interrupt_promotion(id).await,
                Fault::Partition(id) => self.machines.cluster.network().unwrap().isolate(End::Node(id), false),
                Fault::DeleteKey => drop(self.client.delete(&primary.key).await),
                Fault::Failover => commands.push(self.failover()),
            }
            wait::pass(Duration::from_millis(random.u64(..700))).await;
        }
        wait::pass(Duration::from_secs(random.choice([0, 2, 5]).unwrap())).await;
        random.shuffle(&mut faults);
        for fault in faults {
            match fault {
                Fault::Kill(part) | Fault::Stop(part) => match part {
                    Part::Agent(id) => *self.process(part) = self.machines.start_agent(id),
                    Part::Application(id) => *self.process(part) = self.machines.start_application(id),
                    Part::Server(id) => self.machines.cluster.node_mut(id).start(),
                    Part::Proxy(proxy) => *self.process(part) = proxy.start(&self.machines),
                },
                Fault::Pause(part) => self.process(part).resume(),
                Fault::Partition(_) => self.machines.cluster.network().unwrap().heal(),
                Fault::Restart(_) | Fault::InterruptPromotion(_) | Fault::DeleteKey | Fault::Failover => {}
            }
            wait::pass(Duration::from_millis(random.u64(..300))).await;
        }
    }

    async fn interrupt_promotion(&mut self, primary: u32) {
        let before = self.logged(ELECTED);
        self.restart_gracefully(primary).await;
        let successor =
            wait::until("a successor", TIMEOUT, || async { grown(before, self.logged(ELECTED)).next() }).await;
        wait::pass(4 * PACE).await;
        self.restart_gracefully(successor).await;
    }

    async fn restart_gracefully(&mut self, id: u32) {
        assert!(self.process(Part::Agent(id)).stop(TIMEOUT).await.success());
        *self.process(Part::Agent(id)) = self.machines.start_agent(id);
    }

    /// Waits until the election, the agents, the applications and the proxies agree on one primary with two standbys.
    async fn until_healthy(&self) -> Primary {
        wait::until("one primary with all the traffic", TIMEOUT, || async {
            let candidates = self.client.lock(ELECTION).status().await.ok()?;
            let ([leader], [_, _]) = (&candidates.holders[..], &candidates.waiters[..]) else { return None };
            let id = answering(Proxy::Election.address()).await?;
            (answering(Proxy::Probes.address()).await? == id).then_some(())?;
            for standby in (1..=3).filter(|other| *other != id) {
                let response = http::get(agent_address(standby), "/replica").await;
                matches!(response, Ok((200, _))).then_some(())?;
            }
            let history = self.machines.changes.read();
            (1..=3).all(|other| roles(&history, other).last() == Some(&(other == id))).then_some(())?;
            let token = primary(agent_address(id)).await.filter(|token| *token == leader.token)?;
            Some(Primary { id, token, key: format!("{ELECTION}/{:016x}", leader.lease?.get()) })
        })
        .await
    }

    /// How often each agent has logged these words.
    fn logged(&self, words: &str) -> [usize; 3] {
        self.replicas.each_ref().map(|replica| replica.agent.output().matches(words).count())
    }
}

/// The replicas whose count has grown.
fn grown(before: [usize; 3], now: [usize; 3]) -> impl Iterator<Item = u32> {
    (1..).zip(before.into_iter().zip(now)).filter(|(_, (before, now))| now > before).map(|(id, _)| id)
}

/// For each hook of this replica, whether it was a promotion.
fn roles(history: &str, id: u32) -> Vec<bool> {
    history.lines().filter_map(|line| line.strip_prefix(&format!("{id} "))).map(|role| role == "primary").collect()
}

/// The replicas that were still active when another was promoted, from `first_line` on.
fn demoted_late(history: &str, first_line: usize) -> BTreeSet<u32> {
    let (mut active, mut late) = (BTreeSet::new(), BTreeSet::new());
    for (number, line) in history.lines().enumerate() {
        let (id, role) = line.split_once(' ').unwrap();
        let id: u32 = id.parse().unwrap();
        active.remove(&id);
        if role == "primary" {
            late.extend(active.iter().filter(|_| number >= first_line));
            active.insert(id);
        }
    }
    late
}

/// Sends requests through a proxy. Returns the replicas that responded although they were demoted all the time.
async fn misrouted(proxy: Proxy, changes: Changes, over: Arc<AtomicBool>) -> BTreeSet<u32> {
    let mut demoted = BTreeSet::new();
    while !over.load(Ordering::Relaxed) {
        let before = changes.read();
        if let Some(id) = answering(proxy.address()).await {
            let since = roles(&before, id).len() - 1;
            demoted.extend((!roles(&changes.read(), id)[since..].contains(&true)).then_some(id));
        }
        wait::pass(PACE).await;
    }
    demoted
}

/// The longest time for which this machine's processors or disk made a task wait.
async fn longest_stall(over: Arc<AtomicBool>) -> Duration {
    let (file, mut longest) = (Arc::new(tempfile::tempfile().unwrap()), Duration::ZERO);
    while !over.load(Ordering::Relaxed) {
        let (began, mut file) = (Instant::now(), Arc::clone(&file));
        wait::pass(PACE).await;
        tokio::task::spawn_blocking(move || file.write_all(b".").and_then(|()| file.sync_data()))
            .await
            .unwrap()
            .unwrap();
        longest = longest.max(began.elapsed());
    }
    longest
}

#[test]
fn the_checker_blames_the_replica_that_was_demoted_late() {
    let history = "1 primary\n1 replica\n2 primary\n3 primary\n2 replica\n3 replica\n1 primary\n";
    assert_eq!(demoted_late(history, 0), [2].into());
    assert!(demoted_late(history, 4).is_empty());
}
