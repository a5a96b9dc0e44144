//! Keeps clients from growing the store beyond the memory of any voter.
//!
//! Each member turns its free memory into a capacity: the size up to which the store may grow (see
//! `storage::memory_limit`). All members have the same store, so the leader compares the size of its own store with the
//! smallest reported capacity. That comparison stays valid even if a report arrives late. *Headroom* is the capacity
//! minus the current size of the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Headroom, MEASURE_PAUSE_MIN, REPORT_BELOW_BYTES};
use crate::consensus::Role;
use crate::engine::{Engine, EngineError};
use crate::storage::memory_limit::{MemoryLimit, StoreUsage};

/// The fastest growth of the store that is assumed. The pause between two measurements is the time that the store would
/// need to use up the headroom at this rate.
const GROWTH_BYTES_PER_MS: u64 = 512 << 10;
/// The longest pause between two measurements. It is well below the time after which the leader discards a report.
const MEASURE_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The estimated bytes of memory that one byte of a proposed command takes until it is applied.
const COST_PER_PENDING_BYTE: u64 = 2;
/// Writes in flight may always take this much memory, even without headroom. It comes from the reserve that the
/// capacity leaves free.
const PENDING_COST_MIN: u64 = 8 << 20;

impl Engine {
    /// The bytes that one response may take. Each call measures the memory anew, because the allocator may still hold
    /// the previous response.
    pub(crate) fn response_memory_limit(&self) -> usize {
        let measured = self.inner.headroom.memory_limit.get().map(|limit| limit.measure()).unwrap_or_default();
        let capacity = measured.iter().map(|usage| usage.response_capacity()).min();
        capacity.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX)
    }

    /// Measures this node's memory from now on. Unless this is called, only the memory of other members limits the
    /// store.
    pub(crate) fn enforce_memory_limit(&self, limit: MemoryLimit) {
        let _ = self.inner.headroom.memory_limit.set(limit);
        if limit.measure().is_empty() {
            self.inner.metrics.set_memory_headroom(u64::MAX);
        } else {
            let measuring = Arc::clone(&self.inner.headroom).keep_measuring_memory(limit);
            self.inner.tasks.lock().spawn(self.inner.consensus.fatal_error().guard("memory monitoring", measuring));
        }
    }
}

impl Headroom {
    async fn keep_measuring_memory(self: Arc<Self>, limit: MemoryLimit) {
        loop {
            let sizes =
                self.kv.upgrade().map(|kv| kv.with_store(|store| (store.bytes(), store.memory_to_delete_all_keys())));
            let (bytes, deletion_bytes) = sizes.unwrap_or_default();
            let freed_bytes = self.peak_store_bytes.fetch_max(bytes, Ordering::Relaxed).saturating_sub(bytes);
            // The allocator may still hold the memory that the store has freed since its peak. The memory that is
            // needed to delete all keys at once must stay available.
            let store = StoreUsage { bytes, freed_bytes, deletion_bytes };
            // For hysteresis: a store that was full needs more free memory before it may grow again.
            let was_full = self.local_store_capacity().is_some_and(|capacity| bytes >= capacity);
            let capacity_by_limit = limit.measure().into_iter().map(|usage| usage.store_capacity(store, was_full));
            // A process that has run out of file descriptors cannot measure, and keeps its previous capacity.
            let capacity = capacity_by_limit.min().or(self.local_store_capacity()).unwrap_or(u64::MAX);
            let headroom_bytes = capacity.saturating_sub(bytes);
            // The memory of deleted keys is normally freed by the next write, but without headroom none may come.
            if headroom_bytes == 0
                && let Some(kv) = self.kv.upgrade()
            {
                kv.free_deleted_keys();
            }
            let is_low = headroom_bytes < REPORT_BELOW_BYTES;
            self.store_capacity.store(if is_low { capacity } else { u64::MAX }, Ordering::Relaxed);
            self.metrics.set_memory_headroom(headroom_bytes);
            // A node that is low on disk space already sends the leader regular reports, which include the capacity.
            if is_low && !self.should_report_disk() && self.consensus.role() != Role::Leader {
                self.report_to_leader().await;
            }
            let interval = Duration::from_millis(headroom_bytes / GROWTH_BYTES_PER_MS);
            tokio::time::sleep(interval.clamp(MEASURE_PAUSE_MIN, MEASURE_PAUSE_MAX)).await;
        }
    }

    /// The store size at which this node runs out of memory; `None` if it has plenty of headroom, or knows no limit.
    pub(super) fn local_store_capacity(&self) -> Option<u64> {
        Some(self.store_capacity.load(Ordering::Relaxed)).filter(|capacity| *capacity != u64::MAX)
    }

    /// Whether [`check_memory_headroom`](Self::check_memory_headroom) may reject a put. Takes no lock while memory is
    /// plentiful.
    pub(super) fn is_memory_tight(&self) -> bool {
        let capacity = self.store_capacity.load(Ordering::Relaxed).min(self.budget.lowest_capacity());
        capacity != u64::MAX && self.store_bytes() + self.pending_cost() >= capacity
    }

    /// Rejects a put for which a member has no memory. A put that does not grow the store needs memory only until it is
    /// applied, so it is rejected only if the writes in flight take too much.
    pub(super) fn check_memory_headroom(&self, grows_store: impl FnOnce() -> bool) -> Result<(), EngineError> {
        let Some((capacity, node)) = self.capacities().min() else { return Ok(()) };
        let headroom_bytes = capacity.saturating_sub(self.store_bytes());
        if headroom_bytes == 0 && grows_store() {
            return Err(EngineError::memory_full(self.memory_alarm_of(node)));
        }
        if self.pending_cost() > headroom_bytes.max(PENDING_COST_MIN) {
            let reason = format!("node {node} is low on memory: retry later, or send fewer writes at once");
            return Err(EngineError::Overloaded { reason });
        }
        Ok(())
    }

    /// The alarm message if a member is out of memory, as far as this node knows: a follower knows only its own memory.
    pub(in crate::engine) fn memory_alarm(&self) -> Option<String> {
        self.members_out_of_memory().next().map(|node| self.memory_alarm_of(node))
    }

    fn memory_alarm_of(&self, node: u32) -> String {
        memory_full_message(node, self.store_bytes(), self.peak_store_bytes.load(Ordering::Relaxed))
    }

    pub(super) fn members_out_of_memory(&self) -> impl Iterator<Item = u32> {
        let bytes = self.store_bytes();
        self.capacities().filter(move |(capacity, _)| bytes >= *capacity).map(|(_, node)| node)
    }

    /// The known capacities, this node's and the reported ones, each with the ID of its member.
    fn capacities(&self) -> impl Iterator<Item = (u64, u32)> {
        let own = self.local_store_capacity().map(|capacity| (capacity, self.consensus.node_id().get()));
        own.into_iter().chain(self.budget.capacities())
    }

    fn store_bytes(&self) -> u64 {
        self.kv.upgrade().map_or(0, |kv| kv.bytes())
    }

    /// The estimated memory of the writes in flight.
    fn pending_cost(&self) -> u64 {
        COST_PER_PENDING_BYTE * self.consensus.pending_bytes() as u64
    }
}

pub(in crate::engine) fn memory_full_message(node: u32, store_bytes: u64, peak_bytes: u64) -> String {
    // Memory is full although the store has shrunk by more than an eighth, which suggests fragmentation: an allocator
    // cannot move the keys that are left, so only keys of a similar size fit between them.
    if store_bytes < peak_bytes / 8 * 7 {
        return format!(
            "memory exhausted: node {node} has no room for a larger store, although the store has shrunk from {} to {} MiB; \
             the likely cause is fragmentation: if the alarm stays, do a rolling restart",
            peak_bytes >> 20,
            store_bytes >> 20
        );
    }
    format!(
        "memory exhausted: node {node} has no room for a larger store, whatever the storage quota allows; delete keys, or \
         give that node more memory"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_recommends_restart_only_for_fragmentation() {
        // Current store sizes in MiB, after a peak of 377 MiB.
        let [full, fragmented] = [370, 167].map(|store| memory_full_message(1, store << 20, 377 << 20));
        assert!(full.contains("delete keys") && !full.contains("restart"), "{full}");
        assert!(fragmented.contains("fragmentation") && fragmented.contains("rolling restart"), "{fragmented}");
    }
}
