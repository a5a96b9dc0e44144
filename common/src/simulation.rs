//! Hooks with which the deterministic simulation tests itself: guards that it can disable, and marks that it counts.
//!
//! A guard is a check that a guarantee depends on. If no run fails without it, the simulation lacks a fault or a checker.
//! `tests/simulation/guards.md` lists the guards. A mark is a rare branch: if no run reaches it, the simulation lacks a
//! fault, or the branch is dead. Several places may share a name.
//!
//! Without `--cfg simulation`, the macros leave nothing behind, and no guard can be disabled.

#[cfg(simulation)]
pub use registry::{Guard, Mark, disable, guards, marks, rare_branches, submit};

/// `guard!("name")` is true while the guard is in force. `guard!("name", condition)` is the condition under which it is
/// safe to continue, or true if the simulation has disabled the guard.
#[cfg(not(simulation))]
#[macro_export]
macro_rules! guard {
    ($name:literal) => {
        true
    };
    ($name:literal, $condition:expr) => {
        $condition
    };
}

/// Like the macro of a normal build, but [`disable`] can turn the guard off.
#[cfg(simulation)]
#[macro_export]
macro_rules! guard {
    ($name:literal) => {{
        static GUARD: $crate::simulation::Guard = $crate::simulation::Guard::new($name);
        $crate::simulation::submit!(&GUARD);
        !GUARD.is_disabled()
    }};
    ($name:literal, $condition:expr) => {
        !$crate::guard!($name) || $condition
    };
}

/// Tells the simulation that a rare branch was taken.
#[cfg(not(simulation))]
#[macro_export]
macro_rules! reached {
    ($name:literal) => {};
}

/// Tells the simulation that a rare branch was taken.
#[cfg(simulation)]
#[macro_export]
macro_rules! reached {
    ($name:literal) => {{
        static MARK: $crate::simulation::Mark = $crate::simulation::Mark::new($name);
        $crate::simulation::submit!(&MARK);
        MARK.count();
    }};
}

/// Every use of a macro registers itself before `main`, so the lists include code that never runs.
#[cfg(simulation)]
mod registry {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    pub use inventory::submit;

    inventory::collect!(&'static Guard);
    inventory::collect!(&'static Mark);

    /// A branch that was taken more often is no longer rare.
    const RARE_MAX: u64 = 3;

    static RARE_BRANCHES: AtomicU64 = AtomicU64::new(0);

    /// How often this process has reached a mark for one of the first few times.
    pub fn rare_branches() -> u64 {
        RARE_BRANCHES.load(Ordering::Relaxed)
    }

    /// Disables a guard on all nodes and clients of this process.
    ///
    /// # Panics
    /// If the name is not one of [`guards`].
    pub fn disable(name: &str) {
        assert!(guards().contains(&name), "there is no guard `{name}`");
        for guard in inventory::iter::<&Guard>().filter(|guard| guard.name == name) {
            guard.is_disabled.store(true, Ordering::Relaxed);
        }
    }

    /// The names of all guards, sorted.
    pub fn guards() -> Vec<&'static str> {
        let names: BTreeSet<_> = inventory::iter::<&Guard>().map(|guard| guard.name).collect();
        names.into_iter().collect()
    }

    /// The names of all marks, sorted, with how often this process has reached each.
    pub fn marks() -> Vec<(&'static str, u64)> {
        let mut counts = BTreeMap::new();
        for mark in inventory::iter::<&Mark>() {
            *counts.entry(mark.name).or_default() += mark.count.load(Ordering::Relaxed);
        }
        counts.into_iter().collect()
    }

    /// One use of [`guard!`].
    #[doc(hidden)]
    #[derive(Debug)]
    pub struct Guard {
        name: &'static str,
        is_disabled: AtomicBool,
    }

    impl Guard {
        pub const fn new(name: &'static str) -> Self {
            Self { name, is_disabled: AtomicBool::new(false) }
        }

        pub fn is_disabled(&self) -> bool {
            self.is_disabled.load(Ordering::Relaxed)
        }
    }

    /// One use of [`reached!`].
    #[doc(hidden)]
    #[derive(Debug)]
    pub struct Mark {
        name: &'static str,
        count: AtomicU64,
    }

    impl Mark {
        pub const fn new(name: &'static str) -> Self {
            Self { name, count: AtomicU64::new(0) }
        }

        pub fn count(&self) {
            if self.count.fetch_add(1, Ordering::Relaxed) < RARE_MAX {
                RARE_BRANCHES.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}
