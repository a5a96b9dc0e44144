//! What the code of a node or a client can observe of the computer that it runs on. All hosts share one thread, so one
//! of them is the current host.

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::time::Duration;

use crate::clock::{self, ClockError, Until};
use crate::oracle;
use crate::settings::one_in;

/// The number of the host of all clients.
pub(crate) const CLIENTS: u16 = 0;
/// The name under which the state machine is delayed like a task.
pub(crate) const STATE_MACHINE: &str = "the state machine";

const DISK_TIME_MAX: Duration = Duration::from_millis(4);
/// So little that the node measures often, and soon notices a shortage.
const FREE_BYTES: u64 = 4 << 30;

thread_local! {
    static CURRENT: RefCell<Rc<Host>> = RefCell::new(Rc::new(Host { name: "clients".to_owned(), ..Host::default() }));
}

#[derive(Default)]
pub(crate) struct Host {
    /// Its address on the network.
    pub(crate) number: u16,
    pub(crate) name: String,
    pub(crate) clock: Cell<ClockError>,
    pub(crate) slow_disk: Until,
    /// How long a write takes at most while the disk is slow.
    pub(crate) slow_disk_time: Cell<Duration>,
    pub(crate) hung_disk: Until,
    pub(crate) hung_state_machine: Until,
    pub(crate) low_disk: Until,
    pub(crate) low_memory: Until,
    /// The feature level that its node advertises, unless that is the latest.
    pub(crate) old_level: Cell<Option<u32>>,
    pub(crate) slowdowns: RefCell<Vec<Slowdown>>,
    pub(crate) delays: Cell<Delays>,
}

/// How much longer than usual each operation of a host takes, every time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    /// A write to the log.
    pub(crate) sync: Duration,
    /// Applying one entry.
    pub(crate) apply: Duration,
    /// Installing a snapshot.
    pub(crate) install: Duration,
    /// Between two hosts, the greater one counts.
    pub(crate) round_trip: Duration,
    /// Opening a connection from or to the host, besides the round trip.
    pub(crate) connect: Duration,
}

/// Delays one in so many wakeups of some tasks, until `end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slowdown {
    pub(crate) tasks: Tasks,
    pub(crate) except: &'static [&'static str],
    pub(crate) one_in: u32,
    pub(crate) delay_max: Duration,
    pub(crate) end: Duration,
}

/// Tasks, by the names that they have in the server's `FatalError::guard`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tasks {
    Named(&'static str),
    /// A third of all names.
    Random {
        seed: u64,
    },
}

impl Tasks {
    fn contain(self, task: &str) -> bool {
        match self {
            Self::Named(name) => name == task,
            Self::Random { seed } => {
                BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, task)).is_multiple_of(3)
            }
        }
    }
}

impl Host {
    /// Runs `code` with this host as the current one.
    pub(crate) fn enter<T>(self: &Rc<Self>, code: impl FnOnce() -> T) -> T {
        let before = CURRENT.replace(Rc::clone(self));
        clock::set_error(self.clock.get());
        let result = code();
        clock::set_error(before.clock.get());
        CURRENT.set(before);
        result
    }

    pub(crate) fn slow_down(&self, slowdown: Slowdown) {
        self.slowdowns.borrow_mut().push(slowdown);
    }

    pub(crate) fn has_slow_tasks(&self) -> bool {
        self.slowdowns.borrow().iter().any(|slowdown| clock::elapsed() < slowdown.end)
    }

    fn task_delay(&self, task: &str) -> Duration {
        let (mut slowdowns, now) = (self.slowdowns.borrow_mut(), clock::elapsed());
        slowdowns.retain(|slowdown| now < slowdown.end);
        let slowdown = slowdowns
            .iter()
            .find(|it| it.tasks.contain(task) && !it.except.contains(&task))
            .filter(|it| one_in(it.one_in));
        slowdown.map_or(Duration::ZERO, |it| it.delay_max.mul_f64(fastrand::f64()).min(it.end - now))
    }

    fn disk_time(&self) -> Duration {
        let time_max = if self.slow_disk.is_active() { self.slow_disk_time.get() } else { DISK_TIME_MAX };
        self.hung_disk.remaining() + self.delays.get().sync + time_max.mul_f64(fastrand::f64())
    }

    fn apply_time(&self) -> Duration {
        self.hung_state_machine.remaining().max(self.task_delay(STATE_MACHINE)) + self.delays.get().apply
    }
}

/// The host whose code runs.
pub(crate) fn current() -> Rc<Host> {
    CURRENT.with_borrow(Rc::clone)
}

/// Makes the server ask the current host.
pub(crate) fn install() {
    d_engine_server::SIMULATION_HOOKS.get_or_init(|| d_engine_server::SimulationHooks {
        disk_latency: || current().disk_time(),
        apply_stall: || current().apply_time(),
        install_latency: || current().apply_time() + current().delays.get().install,
        task_delay: |task| current().task_delay(task),
        free_disk_bytes: || Some(free_bytes(&current().low_disk)),
        free_memory_bytes: || Some(free_bytes(&current().low_memory)),
        feature_level: || current().old_level.get(),
        on_renewal: oracle::note_renewals,
    });
}

fn free_bytes(shortage: &Until) -> u64 {
    if shortage.is_active() { 200 << 20 } else { FREE_BYTES }
}
