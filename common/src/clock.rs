//! The clock by which server and client measure leases: monotonic, and including the time for which the machine was
//! suspended.
//!
//! A lease measured by a clock that stops during a suspend would outlive its TTL. A process that was stopped, or a
//! laptop that slept, must see its lease as lost the moment it resumes. Timers use a clock without this guarantee, so
//! they only wake tasks, which then read this clock. Wall clocks play no part in any decision.
//!
//! One kind of pause is invisible to this clock: a host that stops a virtual machine stops `kvm-clock`, and with it
//! every clock of the guest. QEMU saves the clock then, and restores it when the machine resumes
//! (`hw/i386/kvm/clock.c`). Nothing in the guest can notice this, so an operation that must be correct even then
//! consults a quorum.

use std::time::Duration;

/// A moment, as elapsed time since boot; on Windows, since the first call of `now`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(Duration);

impl Moment {
    /// Now. `CLOCK_BOOTTIME` on Linux and Android; elsewhere the closest the system has.
    #[cfg(unix)]
    #[must_use]
    #[inline]
    pub fn now() -> Self {
        use rustix::time::{ClockId, clock_gettime};

        #[cfg(any(target_os = "linux", target_os = "android"))]
        let clock = ClockId::Boottime;
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        let clock = ClockId::Monotonic;
        let time = clock_gettime(clock);
        let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
        let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or_default();
        Self(Duration::new(seconds, nanoseconds))
    }

    /// Now. On Windows, `Instant` counts time the machine was suspended.
    #[cfg(windows)]
    #[must_use]
    pub fn now() -> Self {
        use std::sync::LazyLock;
        use std::time::Instant;

        static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self(FIRST.elapsed())
    }

    /// Time from `earlier` to this moment; zero if it is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<Duration> for Moment {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl std::ops::Sub<Duration> for Moment {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}
