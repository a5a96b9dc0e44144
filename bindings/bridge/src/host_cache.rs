//! Lets a host memoize the decoded results of cache reads, and decides which ones and how many.
//!
//! See "Reading a cache" in `docs/internals/clients.md`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use d_engine_client::{Cache, CacheGenerations, CacheView, Error, KeyRange, KeyValue};
use parking_lot::Mutex;

use crate::messages::Opened;
use crate::process;

/// An estimate of a host's memory for one decoded entry, besides its key and value.
const ENTRY_BYTES: usize = 128;

/// Added to each budget, so that a small cache also has space for absent keys and overlapping ranges.
const SPARE_BYTES: usize = 1 << 20;

/// Says whether a host keeps the result of a read, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The slot of the result in the cache's [`Generations`].
    pub slot: u32,
    /// The result is current while its slot has this generation. 0: the host must not keep it.
    pub generation: u64,
    /// When this changes, the host drops the results that it has kept. Keys and ranges have separate rounds, from 0 on.
    pub round: u64,
}

impl From<Stamp> for Opened {
    fn from(Stamp { slot, generation, round }: Stamp) -> Self {
        Self { slot, generation, round, ..Self::default() }
    }
}

/// The [generations of a cache](CacheGenerations). They outlive the cache and its client, and keep neither alive.
#[derive(Clone, Debug)]
pub struct Generations {
    table: Arc<CacheGenerations>,
    process: u32,
}

impl Generations {
    fn new(table: Arc<CacheGenerations>) -> Self {
        Self { table, process: process::id() }
    }

    /// The generation of each slot, which the host must only load. Their address is valid while any clone lives.
    pub fn slots(&self) -> &[AtomicU64] {
        self.table.slots()
    }

    /// Whether a result with this slot and generation is current. None is in a forked child, where no task updates the
    /// generations.
    #[inline]
    pub fn is_current(&self, slot: u32, generation: u64) -> bool {
        generation != CacheGenerations::ENDED && self.table.load(slot) == generation && self.process == process::id()
    }
}

impl Default for Generations {
    fn default() -> Self {
        Self::new(Arc::new(CacheGenerations::ended()))
    }
}

#[derive(Debug)]
pub(crate) struct HostCache {
    pub(crate) cache: Cache,
    accounting: Mutex<Accounting>,
}

#[derive(Debug, Default)]
struct Accounting {
    /// For each slot, the latest generation at which it was read. Empty until the first read.
    last_read: Vec<u64>,
    keys: Round,
    ranges: Round,
}

impl Accounting {
    /// Records a read, and returns whether the slot was already read at this generation. Only then is a result worth
    /// keeping: if a cache changes between all reads, storing and copying each result is wasted work.
    fn is_repeated(&mut self, slot: u32, generation: u64) -> bool {
        self.last_read.resize(CacheGenerations::SLOTS, CacheGenerations::ENDED);
        let last_read = &mut self.last_read[slot as usize];
        generation != CacheGenerations::ENDED && std::mem::replace(last_read, generation) == generation
    }
}

/// The results that a host has kept since it last dropped all.
#[derive(Debug, Default)]
struct Round {
    number: u64,
    /// Includes the results that are no longer current, as the host still has them.
    bytes: usize,
}

impl Round {
    fn restart(&mut self) {
        if self.bytes != 0 {
            *self = Self { number: self.number + 1, bytes: 0 };
        }
    }

    /// Stamps a result, and charges its `bytes` if it is worth keeping. The budget is twice the size of the cache, so a
    /// restart causes at most as many misses as led to it.
    fn stamp(&mut self, slot: u32, generation: u64, bytes: Option<usize>, view: &CacheView) -> Stamp {
        let budget = 2 * decoded_bytes(view) + SPARE_BYTES;
        let bytes = bytes.filter(|&bytes| bytes <= budget);
        if self.bytes + bytes.unwrap_or(0) > budget {
            self.restart();
        }
        self.bytes += bytes.unwrap_or(0);
        Stamp { slot, generation: bytes.map_or(CacheGenerations::ENDED, |_| generation), round: self.number }
    }
}

fn decoded_bytes(view: &CacheView) -> usize {
    view.bytes() + view.len() * ENTRY_BYTES
}

fn entry_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + ENTRY_BYTES
}

impl HostCache {
    pub(crate) fn new(cache: Cache) -> Arc<Self> {
        Arc::new(Self { cache, accounting: Mutex::default() })
    }

    pub(crate) fn generations(&self) -> Generations {
        Generations::new(Arc::clone(self.cache.generations()))
    }

    /// Invalidates all memoized results for good.
    pub(crate) fn end_generations(&self) {
        self.cache.generations().end();
    }

    pub(crate) fn read_key(&self, key: &[u8]) -> Result<(Option<KeyValue>, Stamp), Error> {
        let slot = CacheGenerations::slot_of(key);
        // Loaded before the read, so that a concurrent change invalidates the result.
        let generation = self.cache.generations().load(slot);
        let view = self.cache.view()?;
        let found = view.get(key)?;
        let bytes = found.map_or(key.len() + ENTRY_BYTES, entry_bytes);
        let mut accounting = self.accounting.lock();
        let bytes = accounting.is_repeated(slot, generation).then_some(bytes);
        let stamp = accounting.keys.stamp(slot, generation, bytes, &view);
        drop(accounting);
        Ok((found.cloned(), stamp))
    }

    pub(crate) fn read_range(&self, range: &KeyRange) -> Result<(CacheView, Stamp), Error> {
        let slot = CacheGenerations::RANGE_SLOT;
        // Loaded before the read, as in `read_key`.
        let generation = self.cache.generations().load(slot);
        let view = self.cache.view()?;
        let kvs = view.range(range)?;
        let is_repeated = self.accounting.lock().is_repeated(slot, generation);
        let bounds = range.start().len() + range.end().len() + ENTRY_BYTES;
        let is_whole = *range == KeyRange::all();
        let bytes =
            is_repeated.then(|| bounds + if is_whole { decoded_bytes(&view) } else { kvs.map(entry_bytes).sum() });
        let mut accounting = self.accounting.lock();
        if !is_repeated {
            // The cache has changed, so none of the kept ranges is current.
            accounting.ranges.restart();
        }
        let stamp = accounting.ranges.stamp(slot, generation, bytes, &view);
        drop(accounting);
        Ok((view, stamp))
    }
}
