//! Several controllers that may pause between any two steps, pods that come and go, a store that is lost: there are
//! never two active replicas, and soon there is one if any is ready.

use proptest::prelude::*;
// By name, since `super` has a `Strategy`, too.
use proptest::strategy::Strategy;

use super::*;

const CONTROLLERS: usize = 3;
const SLICES: usize = 2;
const MIN_READY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
enum Event {
    /// A controller takes its next step: it reads, or writes.
    Controller(usize),
    /// It takes several steps in a row.
    Run(usize, u8),
    Pod(u8, Change),
    Claimed(Option<BTreeSet<u8>>),
    Pass(u8),
    SliceDeleted(usize),
    StoreLost,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Ready,
    NotReady,
    Terminating,
    Gone,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let change = prop_oneof![4 => Just(Change::Ready), 1 => Just(Change::NotReady), 1 => Just(Change::Terminating), 1 => Just(Change::Gone)];
    let claims = proptest::option::weighted(0.7, proptest::collection::btree_set(0..4_u8, 0..3));
    let event = prop_oneof![
        30 => (0..CONTROLLERS).prop_map(Event::Controller),
        5 => (0..CONTROLLERS, 1..12_u8).prop_map(|(who, steps)| Event::Run(who, steps)),
        8 => (0..4_u8, change).prop_map(|(pod, change)| Event::Pod(pod, change)),
        1 => claims.prop_map(Event::Claimed),
        4 => (1..10_u8).prop_map(Event::Pass),
        1 => (0..SLICES).prop_map(Event::SliceDeleted),
        1 => Just(Event::StoreLost),
    ];
    proptest::collection::vec(event, 1..150)
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Slice {
    /// Changes with every write, and is never used again.
    version: u64,
    token: u64,
    holder: Option<PodRef>,
}

#[derive(Clone, Debug, Default)]
struct World {
    replicas: Vec<Replica>,
    claims: Option<BTreeSet<String>>,
    slices: [Option<Slice>; SLICES],
    record: Option<Record>,
    record_version: u64,
    now: i64,
    writes: u64,
    /// Every pod has a UID of its own.
    born: u64,
    /// The greatest token under which a replica had endpoints, and that replica.
    last: (u64, Option<PodRef>),
}

/// A controller's view of the state, which may be outdated.
#[derive(Clone, Debug, Default)]
enum Controller {
    #[default]
    Idle,
    /// It has read the record, and nothing else.
    Read(Option<Record>, u64),
    Recording(Observed, [Option<Slice>; SLICES], Record, u64),
    Publishing(Observed, [Option<Slice>; SLICES], Option<Record>, u64, (u64, Option<PodRef>), usize),
}

impl World {
    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.now).unwrap()
    }

    /// The last controller reaches no replica: none answers it.
    fn observe(&self, who: usize) -> Observed {
        let all = || self.replicas.iter().map(|replica| replica.id.name.clone()).collect();
        let claims = match &self.claims {
            None => Claims::Free,
            Some(_) if who == CONTROLLERS - 1 => Claims::By { active: BTreeSet::new(), silent: all() },
            Some(active) => Claims::by(active.clone()),
        };
        let policy = Policy { min_ready: MIN_READY, ..Policy::default() };
        Observed {
            replicas: self.replicas.clone(),
            claims,
            published: published(&self.slices),
            announced_token: 0,
            policy,
        }
    }

    fn change(&mut self, pod: u8, change: Change) {
        let name = format!("pod-{pod}");
        let since = self.now();
        let health = match change {
            Change::Ready => Health::Ready { since },
            Change::NotReady => Health::NotReady { since },
            Change::Terminating => Health::Terminating,
            Change::Gone => return self.replicas.retain(|replica| replica.id.name != name),
        };
        match self.replicas.iter_mut().find(|replica| replica.id.name == name) {
            // A terminating pod never comes back.
            Some(replica) if replica.health == Health::Terminating => {}
            Some(replica) => replica.health = health,
            None => {
                self.born += 1;
                let id = PodRef { name, uid: self.born.to_string() };
                self.replicas.push(Replica { id, created: since, health });
            }
        }
    }

    fn step(&mut self, who: usize, controller: Controller) -> Controller {
        match controller {
            Controller::Idle => Controller::Read(self.record.clone(), self.record_version),
            Controller::Read(record, version) => self.next(self.observe(who), self.slices.clone(), record, version),
            Controller::Recording(observed, slices, record, version) => {
                if version != self.record_version {
                    return Controller::Idle;
                }
                self.record = Some(record.clone());
                self.record_version += 1;
                let version = self.record_version;
                self.next(observed, slices, Some(record), version)
            }
            Controller::Publishing(mut observed, mut slices, record, version, (token, holder), at) => {
                if at == SLICES {
                    observed.published = published(&slices);
                    let same = self.next(observed, slices, record, version);
                    // There was nothing to write: it waits for a change.
                    return if matches!(same, Controller::Publishing(..)) { Controller::Idle } else { same };
                }
                if slices[at] != self.slices[at] {
                    return Controller::Idle;
                }
                self.writes += 1;
                // A slice is made without endpoints, and filled only by what is read afterwards.
                let made = slices[at].is_none();
                let holder_now = if made { None } else { holder.clone() };
                let slice = Some(Slice { version: self.writes, token, holder: holder_now });
                self.slices[at].clone_from(&slice);
                slices[at] = slice;
                if made {
                    return Controller::Idle;
                }
                Controller::Publishing(observed, slices, record, version, (token, holder), at + 1)
            }
        }
    }

    fn next(
        &self,
        observed: Observed,
        slices: [Option<Slice>; SLICES],
        record: Option<Record>,
        version: u64,
    ) -> Controller {
        match decide(&observed, record.as_ref(), self.now()).step {
            Step::Record(record) => Controller::Recording(observed, slices, record, version),
            Step::Publish { token, holder } => {
                Controller::Publishing(observed, slices, record, version, (token, holder), 0)
            }
        }
    }

    fn check(&mut self) -> Result<(), TestCaseError> {
        let holders = published(&self.slices).holders;
        prop_assert!(holders.len() <= 1, "two active replicas: {holders:?}");
        for slice in self.slices.iter().flatten().filter(|slice| slice.holder.is_some()) {
            let (token, holder) = &self.last;
            if slice.holder != *holder {
                prop_assert!(slice.token > *token, "token {} follows {token}", slice.token);
            }
            self.last = (slice.token.max(*token), slice.holder.clone());
        }
        Ok(())
    }
}

fn published(slices: &[Option<Slice>; SLICES]) -> Published {
    let token = |slice: &Option<Slice>| slice.as_ref().map_or(0, |slice| slice.token);
    Published {
        holders: slices.iter().flatten().filter_map(|slice| slice.holder.clone()).collect(),
        min_token: slices.iter().map(token).min().unwrap_or_default(),
        max_token: slices.iter().map(token).max().unwrap_or_default(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn under_any_order_of_events_there_are_never_two_and_soon_one(events in events()) {
        let mut world = World { now: 1_000_000, ..World::default() };
        let mut controllers: [Controller; CONTROLLERS] = Default::default();
        for event in events {
            world.now += 1;
            match event {
                Event::Controller(who) => controllers[who] = world.step(who, std::mem::take(&mut controllers[who])),
                Event::Run(who, steps) => for _ in 0..steps {
                    controllers[who] = world.step(who, std::mem::take(&mut controllers[who]));
                    world.check()?;
                },
                Event::Pod(pod, change) => world.change(pod, change),
                Event::Claimed(claims) => {
                    world.claims = claims.map(|pods| pods.iter().map(|pod| format!("pod-{pod}")).collect());
                }
                Event::Pass(seconds) => world.now += i64::from(seconds),
                Event::SliceDeleted(at) => world.slices[at] = None,
                Event::StoreLost => {
                    world.record = None;
                    world.record_version += 1;
                }
            }
            world.check()?;
        }

        // From here on nothing else changes. The other controllers are still in the middle of something, and end it at
        // some time.
        let bound = i64::try_from(MIN_READY.as_secs()).unwrap();
        world.now += bound;
        for who in (0..CONTROLLERS).chain(0..CONTROLLERS) {
            for _ in 0..40 {
                controllers[who] = world.step(who, std::mem::take(&mut controllers[who]));
                world.check()?;
            }
        }
        let ready = |replica: &&Replica| {
            let claims = world.claims.as_ref().is_none_or(|claims| claims.len() == 1 && claims.contains(&replica.id.name));
            matches!(replica.health, Health::Ready { .. }) && claims
        };
        let holders = published(&world.slices).holders;
        if world.replicas.iter().any(|replica| ready(&replica)) {
            let holder = holders.first();
            let is_ready = world.replicas.iter().filter(ready).any(|replica| Some(&replica.id) == holder);
            // Of several that claim it, the one that has the traffic keeps it.
            prop_assert!(is_ready, "{holder:?} has the traffic among {:?}", world.replicas);
            prop_assert!(world.slices.iter().all(|slice| slice.as_ref().is_some_and(|slice| slice.holder.is_some())));
        }
    }
}
