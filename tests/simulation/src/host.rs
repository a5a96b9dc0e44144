//! What the code of a node or a client can observe of the computer that it runs on. All hosts share one thread, so one
//! of them is the current host.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use crate::clock::{self, ClockError, Until};

/// The number of the host of all clients.
pub(crate) const CLIENTS: u16 = 0;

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

    fn disk_time(&self) -> Duration {
        let time_max = if self.slow_disk.is_active() { self.slow_disk_time.get() } else { DISK_TIME_MAX };
        self.hung_disk.remaining() + time_max.mul_f64(fastrand::f64())
    }
}

/// The host whose code runs.
pub(crate) fn current() -> Rc<Host> {
    CURRENT.with_borrow(Rc::clone)
}

/// Makes the server ask the current host.
pub(crate) fn install() {
    d_engine_server::HOST.get_or_init(|| d_engine_server::Host {
        disk_time: || current().disk_time(),
        apply_time: || current().hung_state_machine.remaining(),
        free_disk_bytes: || Some(free_bytes(&current().low_disk)),
        free_memory_bytes: || Some(free_bytes(&current().low_memory)),
        feature_level: || current().old_level.get(),
    });
}

fn free_bytes(shortage: &Until) -> u64 {
    if shortage.is_active() { 200 << 20 } else { FREE_BYTES }
}
