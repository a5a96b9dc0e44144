//! Counters that tell a reader, without a lock, whether the result of an earlier read of a cache is still current.

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use super::cache_view::CacheChange;

/// The generations of a cache, for the clients in other languages.
///
/// A generation is a counter in a slot. That of [`RANGE_SLOT`](Self::RANGE_SLOT) changes with every key, and each other
/// one with the keys that hash to its slot. An error changes all. Generations never repeat, and change before a read can
/// see the cause. So a result is current while its slot still has the generation that was loaded *before* the read.
pub struct CacheGenerations([AtomicU64; Self::SLOTS]);

impl CacheGenerations {
    /// With this many, one change in 100,000 keys invalidates about 200 of them.
    pub const SLOTS: usize = 512;
    /// The slot of all ranges.
    pub const RANGE_SLOT: u32 = 0;
    /// The generation under which no result is current. A slot never leaves it.
    pub const ENDED: u64 = 0;

    pub(super) fn new() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(Self::ENDED + 1)))
    }

    /// Generations that have ended.
    #[must_use]
    pub fn ended() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(Self::ENDED)))
    }

    /// The slot of a key.
    #[must_use]
    pub fn slot_of(key: &[u8]) -> u32 {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let slot = 1 + hasher.finish() % (Self::SLOTS as u64 - 1);
        u32::try_from(slot).unwrap_or(Self::RANGE_SLOT)
    }

    /// The current generation of a slot, or `ENDED` if there is no such slot.
    #[inline]
    #[must_use]
    pub fn load(&self, slot: u32) -> u64 {
        self.0.get(slot as usize).map_or(Self::ENDED, |generation| generation.load(Ordering::Acquire))
    }

    /// All slots, which the caller must only load.
    #[must_use]
    pub fn slots(&self) -> &[AtomicU64] {
        &self.0
    }

    /// Invalidates all results, including those of later reads.
    pub fn end(&self) {
        for generation in &self.0 {
            generation.store(Self::ENDED, Ordering::SeqCst);
        }
    }

    /// Invalidates the results that `changes` may affect. Readers wait meanwhile, so its time is bounded.
    pub(super) fn advance(&self, changes: &[CacheChange]) {
        if changes.len() > Self::SLOTS {
            self.advance_all();
        } else if !changes.is_empty() {
            for slot in changes.iter().map(|change| Self::slot_of(&change.key)).chain([Self::RANGE_SLOT]) {
                increment(&self.0[slot as usize]);
            }
        }
    }

    pub(super) fn advance_all(&self) {
        self.0.iter().for_each(increment);
    }
}

fn increment(generation: &AtomicU64) {
    let current = generation.load(Ordering::Relaxed);
    if current != CacheGenerations::ENDED {
        // If this fails, another thread has changed the generation, which invalidates the same results.
        let _ = generation.compare_exchange(current, current + 1, Ordering::SeqCst, Ordering::Relaxed);
    }
}

impl fmt::Debug for CacheGenerations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheGenerations").finish_non_exhaustive()
    }
}
