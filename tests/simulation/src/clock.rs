//! The clocks and the random numbers of the machines. Two functions of libc are replaced for the whole program. They
//! answer the thread that simulates from the run, and all other threads, such as those of RocksDB, as usual.
#![expect(unsafe_code, clippy::cast_possible_truncation, reason = "functions of libc are replaced")]

use std::cell::Cell;
use std::time::Duration;

/// What all clocks show at the start of a run: not zero, as programs subtract.
const START: Duration = Duration::from_secs(1_000_000);
/// Wall clocks show a day in 2027, because a restore derives revisions from the time since 2020.
const WALL_SECONDS: i64 = 1_800_000_000;

/// The end of a fault that outlasts every run.
pub(crate) const NEVER: Duration = Duration::from_secs(10_000_000);

thread_local! {
    /// `None` on threads that do not simulate.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    static HAS_WRONG_WALL_CLOCK: Cell<bool> = const { Cell::new(false) };
    /// Of the host whose code runs.
    static ERROR: Cell<ClockError> = const { Cell::new(ClockError::NONE) };
}

/// How the clocks of a machine differ from the time of the run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockError {
    /// How much slower they run, in millionths.
    pub(crate) slow_ppm: u32,
    /// How far its wall clock is ahead, in seconds.
    pub(crate) wall_seconds: i64,
}

impl ClockError {
    const NONE: Self = Self { slow_ppm: 0, wall_seconds: 0 };
    /// A wall clock that has never been set shows a day in 1970.
    pub(crate) const UNSET: Self = Self { slow_ppm: 0, wall_seconds: -WALL_SECONDS };

    fn apply(self, elapsed: Duration) -> Duration {
        START + elapsed - elapsed * self.slow_ppm / 1_000_000
    }
}

/// From now on, this thread has the time of the run, and random numbers from `seed`.
pub(crate) fn simulate(seed: u64) {
    RANDOM.set(seed);
    ELAPSED.set(Some(Duration::ZERO));
    fastrand::seed(seed);
}

/// Whether this thread simulates.
pub(crate) fn is_simulated() -> bool {
    ELAPSED.get().is_some()
}

/// The time since the start of the run.
pub(crate) fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(Some(elapsed));
}

/// From now on, the clocks have this error.
pub(crate) fn set_error(error: ClockError) {
    ERROR.set(error);
    HAS_WRONG_WALL_CLOCK.set(has_wrong_wall_clock() || error.wall_seconds != 0);
}

/// The true time since 1970.
pub(crate) fn wall_time() -> Duration {
    Duration::from_secs(WALL_SECONDS.cast_unsigned()) + START + elapsed()
}

/// Whether any host has ever run with a wall clock that was set wrongly.
pub(crate) fn has_wrong_wall_clock() -> bool {
    HAS_WRONG_WALL_CLOCK.get()
}

/// The end of a fault. Faults of one kind may overlap, so it never moves back.
#[derive(Default)]
pub(crate) struct Until(Cell<Duration>);

impl Until {
    pub(crate) fn extend(&self, end: Duration) {
        self.0.set(self.0.get().max(end));
    }

    pub(crate) fn end(&self) -> Duration {
        self.0.get()
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.end().saturating_sub(elapsed())
    }

    pub(crate) fn is_active(&self) -> bool {
        elapsed() < self.end()
    }
}

#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let counts_time = !matches!(clock, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID);
    let Some(elapsed) = ELAPSED.get().filter(|_| counts_time) else {
        // SAFETY: the arguments are those of the caller.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    };
    let error = ERROR.get();
    let now = error.apply(elapsed);
    let ahead = if clock == libc::CLOCK_REALTIME { WALL_SECONDS + error.wall_seconds } else { 0 };
    let now = libc::timespec { tv_sec: now.as_secs().cast_signed() + ahead, tv_nsec: now.subsec_nanos().into() };
    // SAFETY: the caller has to pass a place for the time.
    unsafe { time.write(now) };
    0
}

#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut libc::c_void, length: usize, flags: libc::c_uint) -> isize {
    if !is_simulated() {
        // SAFETY: the arguments are those of the caller.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    for offset in 0..length {
        // SplitMix64.
        let mut next = RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        RANDOM.set(next);
        next = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        next = (next ^ (next >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // SAFETY: the caller has to pass a place for `length` bytes.
        unsafe { buffer.cast::<u8>().add(offset).write((next ^ (next >> 31)) as u8) };
    }
    length as isize
}
