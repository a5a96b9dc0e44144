//! Detects the memory limits of this process, and derives how large a store fits within them.
//!
//! Memory use is measured, not derived from the size of the store: it depends on the allocator, on the load, and on the
//! application that embeds the node. The page cache does not count, because the kernel reclaims it. Only Linux has the
//! files that are read here; on other systems no limit is known.
//!
//! Part of each limit is a *reserve*, which the store must not grow into, so that a full node can still serve reads and
//! deletes. Deleting keys temporarily needs additional memory before it frees any.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::StorageError;

const MIB: u64 = 1 << 20;
/// The fixed part of the memory reserve, for responses in flight. The rest grows with the limit.
const RESERVE_BYTES: u64 = 128 * MIB;
/// The memory that a node needs after loading its store, to replay the log and to serve deletes.
const AFTER_LOAD_BYTES: u64 = 64 * MIB;
/// With less free memory than this, the kernel keeps evicting the pages of the node's executable, and loading crawls
/// instead of failing.
const EXECUTABLE_BYTES: u64 = 24 * MIB;
/// Memory is measured whenever this much more of a store has been loaded.
const LOAD_STEP_BYTES: u64 = 2 * MIB;
/// A cgroup limit of this size or more means "unlimited", which cgroup v1 reports as a huge number.
const CGROUP_BYTES_MAX: u64 = 1 << 60;

/// The setting `store.memory_limit_bytes`. `None`: the limits are detected. `Some(0)`: no limit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit(pub(crate) Option<u64>);

impl MemoryLimit {
    pub(crate) const OFF: Self = Self(Some(0));

    /// Measures every limit that applies. Reads only `/proc` and `/sys`, so it never waits for a disk.
    pub(crate) fn measure(self) -> Vec<MemoryUsage> {
        if self == Self::OFF {
            return Vec::new();
        }
        #[cfg(simulation)]
        // A simulation must not depend on the real machine's memory.
        if let Some(hooks) = crate::work::SIMULATION_HOOKS.get() {
            let limit_bytes: u64 = 8 << 30;
            let used = (hooks.free_memory_bytes)().map(|free_bytes| limit_bytes.saturating_sub(free_bytes));
            let usage = |used_bytes| MemoryUsage {
                source: "the simulated machine",
                is_virtual: false,
                limit_bytes,
                used_bytes,
            };
            return used.map(usage).into_iter().collect();
        }
        self.measure_with(&|path| std::fs::read_to_string(path).unwrap_or_default())
    }

    /// Warns if a deletion that temporarily needs `bytes` of memory may get the process killed, and says how much
    /// memory the node needs. The deletion is applied anyway: it is committed, and `bytes` is the worst case.
    pub(crate) fn warn_unless_deletion_fits(self, bytes: u64) {
        if bytes >= LOAD_STEP_BYTES
            && let Some(usage) = self.measure().into_iter().find(|usage| usage.free_bytes() < bytes + EXECUTABLE_BYTES)
        {
            let [needed, limit] =
                [usage.used_bytes + bytes + RESERVE_BYTES, usage.limit_bytes].map(|bytes| bytes.div_ceil(MIB));
            tracing::warn!(
                "a deletion may not fit into memory: the node needs up to {needed} MiB, but the limit is {limit} MiB \
                 ({}); if it is killed now, the data is intact: give the node that much memory",
                usage.source
            );
        }
    }

    /// As `measure`, with `read` returning the text of a file, or an empty string if it cannot be read.
    fn measure_with(self, read: &dyn Fn(&Path) -> String) -> Vec<MemoryUsage> {
        let status = read(Path::new("/proc/self/status"));
        // `usage_line` names the line of `/proc/self/status` that has the usage, in KiB.
        let process_usage = |source, limit_bytes: Option<u64>, usage_line: &str| {
            Some(MemoryUsage {
                source,
                is_virtual: usage_line.starts_with("Vm"),
                limit_bytes: limit_bytes?,
                used_bytes: number_after(&status, usage_line)? << 10,
            })
        };
        if self.0.is_some() {
            return process_usage("store.memory_limit_bytes", self.0, "RssAnon:").into_iter().collect();
        }
        let limits = read(Path::new("/proc/self/limits"));
        let found = [
            machine_usage(&read(Path::new("/proc/meminfo")), &read(Path::new("/proc/spl/kstat/zfs/arcstats"))),
            process_usage("ulimit -d", number_after(&limits, "Max data size"), "VmData:"),
            process_usage("ulimit -v", number_after(&limits, "Max address space"), "VmSize:"),
        ];
        found.into_iter().flatten().chain(cgroup_usages(read)).collect()
    }
}

fn machine_usage(meminfo: &str, zfs: &str) -> Option<MemoryUsage> {
    // ZFS shrinks its cache on demand, down to `c_min`, but the kernel does not count it as available. A line of `zfs`
    // has a name, a type and a value.
    let zfs_statistic =
        |name| zfs.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().nth(1)?.parse().ok());
    let cache_bytes = u64::saturating_sub(zfs_statistic("size ").unwrap_or(0), zfs_statistic("c_min ").unwrap_or(0));
    let bytes = |ram, swap| Some((number_after(meminfo, ram)? + number_after(meminfo, swap).unwrap_or(0)) << 10);
    let (limit_bytes, free_bytes) = (bytes("MemTotal:", "SwapTotal:")?, bytes("MemAvailable:", "SwapFree:")?);
    Some(MemoryUsage {
        source: "the machine's RAM and swap",
        is_virtual: false,
        limit_bytes,
        used_bytes: limit_bytes.saturating_sub(free_bytes + cache_bytes),
    })
}

/// The limits of the process's cgroup and of its ancestors. A container may see its own cgroup as the root.
fn cgroup_usages(read: &dyn Fn(&Path) -> String) -> Vec<MemoryUsage> {
    let mut found = Vec::new();
    for line in read(Path::new("/proc/self/cgroup")).lines() {
        // A line of cgroup v2 begins with `0::/`, and the line of cgroup v1's memory controller contains `:memory:/`.
        let (cgroup_path, root, max_file, counters) = match (line.strip_prefix("0::/"), line.split_once(":memory:/")) {
            (Some(cgroup_path), _) => (cgroup_path, "/sys/fs/cgroup", "memory.max", ["anon ", "shmem "]),
            (_, Some((_, cgroup_path))) => {
                (cgroup_path, "/sys/fs/cgroup/memory", "memory.limit_in_bytes", ["total_rss ", "total_shmem "])
            }
            _ => continue,
        };
        found.extend(Path::new(cgroup_path).ancestors().filter_map(|cgroup| {
            let directory = Path::new(root).join(cgroup);
            // Above `memory.high`, the kernel throttles the node until it no longer responds.
            let limits = [(max_file, "the cgroup's memory limit"), ("memory.high", "the cgroup's memory.high")];
            let limits = limits
                .into_iter()
                .filter_map(|(file, source)| Some((number_after(&read(&directory.join(file)), "")?, source)));
            let (limit_bytes, source) = limits.min().filter(|(bytes, _)| *bytes < CGROUP_BYTES_MAX)?;
            let stat = read(&directory.join("memory.stat"));
            let used_bytes = counters.iter().filter_map(|name| number_after(&stat, name)).sum();
            Some(MemoryUsage { source, is_virtual: false, limit_bytes, used_bytes })
        }));
    }
    found
}

/// The number that follows `name` at the start of a line. `None` also for a word such as `unlimited`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryUsage {
    /// The name of the limit, for messages.
    source: &'static str,
    /// Whether the limit counts address space, which the allocator reserves in steps of about a fifth of its current
    /// size.
    is_virtual: bool,
    limit_bytes: u64,
    used_bytes: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct StoreUsage {
    pub(crate) bytes: u64,
    /// How far the store is below its peak size in this process.
    pub(crate) freed_bytes: u64,
    /// The additional memory needed to delete all keys at once.
    pub(crate) deletion_bytes: u64,
}

impl MemoryUsage {
    fn free_bytes(self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }

    /// The memory that is kept free for reads, deletes and overwrites. It does not cover the second copy of the store
    /// that a snapshot needs: that would reject writes on healthy nodes that use half of their memory.
    fn reserve_bytes(self) -> u64 {
        let quarter = self.limit_bytes / 4;
        // A limit on address space always reserves a quarter, because the allocator's next step may take a fifth.
        if self.is_virtual { quarter } else { quarter.min(RESERVE_BYTES + self.limit_bytes / 32) }
    }

    /// A store up to this size is not the cause of a memory shortage, and deleting it would not help. Such a store may
    /// always be loaded, and may always grow to this size.
    fn store_bytes_min(self) -> u64 {
        self.limit_bytes / 8
    }

    /// Whether loading the store from disk may continue after `loaded_bytes`. Never requires more than the reserve, so
    /// that a node can load any store that it has accepted.
    fn can_load(self, loaded_bytes: u64) -> bool {
        let reserve = self.reserve_bytes();
        // Allow a quarter more than `store_bytes_min`, because writes in flight can push a store beyond its capacity.
        let is_small_store = loaded_bytes <= self.store_bytes_min() / 4 * 5;
        is_small_store || self.free_bytes() >= (reserve / 4).clamp(EXECUTABLE_BYTES, AFTER_LOAD_BYTES).min(reserve)
    }

    /// Whether a watch has enough memory to read past changes from disk. Half of the reserve is kept for deletions, and
    /// watches may use the other half. More is kept if deleting all keys, which takes `deletion_bytes`, needs more.
    pub(crate) fn can_read_versions(self, deletion_bytes: u64) -> bool {
        self.free_bytes() >= deletion_bytes.max(self.reserve_bytes() / 2)
    }

    /// The size limit for one response that leaves the reserve untouched. Halved, because building a response takes
    /// more memory than its counted size.
    pub(crate) fn response_capacity(self) -> u64 {
        self.free_bytes().saturating_sub(self.reserve_bytes()) / 2
    }

    /// The size up to which a store may grow until the next measurement. `was_full`: the store had reached the previous
    /// capacity, so that writes were being rejected.
    pub(crate) fn store_capacity(self, store: StoreUsage, was_full: bool) -> u64 {
        let reserve = self.reserve_bytes();
        // Half of the reserve is for deletions, but deleting a store of many small keys needs more than that half.
        let needed_bytes = reserve.max(reserve / 2 + store.deletion_bytes);
        // The allocator keeps the memory of deleted keys, so `freed_bytes` appear used but are reusable: subtract them.
        // New keys of another size may not fit into that memory, so a quarter of the reserve and the memory for
        // deletions stay really free.
        let kept_free = needed_bytes.saturating_sub(store.freed_bytes).max(reserve / 4 + store.deletion_bytes);
        let spare = self.free_bytes().saturating_sub(kept_free);
        // Hysteresis: otherwise the store would flap between full and not full whenever a buffer is allocated or freed.
        let spare_min = if was_full { reserve / 8 } else { 0 };
        // A store takes more memory than its size says, and more again while it is written, so it may grow by only half
        // of the spare memory.
        // With too little spare memory, the capacity falls to the minimum, so a larger store is full.
        let capacity = if spare > spare_min { store.bytes + spare / 2 } else { 0 };
        capacity.max(self.store_bytes_min())
    }
}

/// Stops loading a store before memory runs out, but keeps counting the remaining keys, so that the error can say how
/// much memory the whole store needs.
///
/// Loading makes two passes over the keys, and both take memory. The first reads them from disk and calls `admit`. The
/// second inserts them into the in-memory store and calls `may_continue`. The passes may overlap.
pub(crate) struct LoadMemoryGuard {
    limit: MemoryLimit,
    read_bytes: AtomicU64,
    /// The limit that was reached, and how much of the store had been read by then.
    reached: OnceLock<(MemoryUsage, u64)>,
}

impl LoadMemoryGuard {
    pub(crate) fn new(limit: MemoryLimit) -> Self {
        Self { limit, read_bytes: AtomicU64::new(0), reached: OnceLock::new() }
    }

    /// Counts a key that was read from the disk, and returns whether to keep it.
    pub(crate) fn admit(&self, bytes: u64) -> bool {
        self.may_continue(self.read_bytes.fetch_add(bytes, Ordering::Relaxed), bytes)
    }

    /// Whether a pass over the store that has processed `done_bytes` may continue with `bytes` more. Measures the
    /// memory only when the pass crosses a multiple of `LOAD_STEP_BYTES`. Once a limit is reached, both passes stop.
    pub(crate) fn may_continue(&self, done_bytes: u64, bytes: u64) -> bool {
        let is_measurement_due = done_bytes % LOAD_STEP_BYTES + bytes >= LOAD_STEP_BYTES;
        if is_measurement_due
            && self.reached.get().is_none()
            && let Some(usage) =
                self.limit.measure().into_iter().find(|usage| !usage.can_load(self.read_bytes.load(Ordering::Relaxed)))
        {
            let _ = self.reached.set((usage, self.read_bytes.load(Ordering::Relaxed)));
        }
        self.reached.get().is_none()
    }

    /// Fails if any key of the store in `path` was left out.
    pub(crate) fn finish(self, path: &Path) -> Result<(), StorageError> {
        let Some((usage, kept_bytes)) = self.reached.into_inner() else { return Ok(()) };
        let store_bytes = self.read_bytes.into_inner();
        // The keys that were left out count 1.5 times, because the allocator's rounding adds half at worst. The last
        // two terms add the memory that must stay free: a fixed part, and a part that grows with the store.
        let needed_bytes = usage.used_bytes + (store_bytes - kept_bytes) / 2 * 3 + RESERVE_BYTES + store_bytes / 8;
        let [store, needed, limit] = [store_bytes, needed_bytes, usage.limit_bytes].map(|bytes| bytes.div_ceil(MIB));
        let message = format!(
            "the store does not fit into memory: it has {store} MiB, so the node needs about {needed} MiB to start, \
             but the limit is {limit} MiB ({}); the data is intact: give the node more memory",
            usage.source
        );
        Err(StorageError::Io { action: "load the store from", path: path.to_owned(), message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits that these files report, each with its current use.
    fn measured(setting: Option<u64>, files: &[(&str, &str)]) -> Vec<(u64, u64)> {
        let read = |path: &Path| files.iter().filter(|file| Path::new(file.0) == path).map(|file| file.1).collect();
        MemoryLimit(setting).measure_with(&read).iter().map(|usage| (usage.limit_bytes, usage.used_bytes)).collect()
    }

    #[test]
    fn ram_and_resource_limits_are_detected_unless_a_limit_is_configured() {
        let files = [
            ("/proc/meminfo", "MemTotal:  8 kB\nMemFree: 1 kB\nMemAvailable: 5 kB\nSwapTotal: 2 kB\nSwapFree: 1 kB\n"),
            ("/proc/self/status", "VmSize:\t 9 kB\nRssAnon:\t 1 kB\nVmData:\t 2 kB\n"),
            ("/proc/self/limits", "Max data size   5000   unlimited  bytes\nMax address space  unlimited  unlimited\n"),
        ];
        assert_eq!(measured(None, &files), [(10_240, 4096), (5000, 2048)]);
        assert_eq!(measured(Some(7000), &files), [(7000, 1024)]);
        assert!(measured(None, &[]).is_empty() && MemoryLimit::OFF.measure().is_empty());
    }

    #[test]
    fn parent_cgroup_limit_applies_and_page_cache_is_excluded() {
        let cgroup_v2 = [
            ("/proc/self/cgroup", "0::/pod/container\n"),
            ("/sys/fs/cgroup/pod/container/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/memory.max", "1000\n"),
            ("/sys/fs/cgroup/pod/memory.stat", "anon_thp 7\nanon 300\nfile 600\nshmem 20\n"),
        ];
        assert_eq!(measured(None, &cgroup_v2), [(1000, 320)]);
        let cgroup_v1 = [
            ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/1\n0::/\n"),
            ("/sys/fs/cgroup/memory/docker/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"),
            ("/sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_cache 600\ntotal_rss 300\ntotal_shmem 20\n"),
        ];
        assert_eq!(measured(None, &cgroup_v1), [(1000, 320)]);
    }

    /// Whether a store of size `store`, which is `freed` below its peak size, may grow. All sizes are in MiB.
    fn may_grow(limit: u64, used: u64, store: u64, freed: u64, was_full: bool) -> bool {
        let usage = MemoryUsage { source: "", is_virtual: false, limit_bytes: limit * MIB, used_bytes: used * MIB };
        usage.store_capacity(StoreUsage { bytes: store * MIB, freed_bytes: freed * MIB, deletion_bytes: 0 }, was_full)
            > store * MIB
    }

    #[test]
    fn store_may_grow_with_enough_reserve_or_while_small() {
        assert!(may_grow(8192, 7600, 7000, 0, false), "far beyond the sizing guide");
        assert!(may_grow(128, 70, 30, 0, false), "a small container");
        assert!(may_grow(8192, 8100, 500, 0, false), "the application uses the memory");
    }

    #[test]
    fn loading_in_small_container_reserves_memory_for_executable() {
        let usage =
            |used: u64| MemoryUsage { source: "", is_virtual: false, limit_bytes: 128 * MIB, used_bytes: used * MIB };
        assert!(usage(96).can_load(80 * MIB) && !usage(113).can_load(80 * MIB));
        assert!(usage(127).can_load(16 * MIB), "other processes use the memory");
    }

    #[test]
    fn the_lower_of_memory_high_and_memory_max_is_the_limit() {
        for (high, max, limit) in [("200", "max", 200), ("200", "300", 200), ("400", "300", 300), ("max", "300", 300)] {
            let files = [
                ("/proc/self/cgroup", "0::/unit"),
                ("/sys/fs/cgroup/unit/memory.high", high),
                ("/sys/fs/cgroup/unit/memory.max", max),
            ];
            assert_eq!(measured(None, &files), [(limit, 0)]);
        }
    }

    #[test]
    fn zfs_cache_above_its_minimum_counts_as_free() {
        let files = [
            ("/proc/meminfo", "MemTotal: 8 kB\nMemAvailable: 1 kB\n"),
            ("/proc/spl/kstat/zfs/arcstats", "name   type data\nc_min   4   1024\nsize    4   5120\nhdr_size 4 9\n"),
        ];
        assert_eq!(measured(None, &files), [(8192, 3072)]);
    }

    #[test]
    fn store_grows_only_if_memory_suffices_to_delete_it() {
        let usage = MemoryUsage { source: "", is_virtual: false, limit_bytes: 8192 * MIB, used_bytes: 7000 * MIB };
        for freed_bytes in [0, 2000 * MIB] {
            let store = |deletion: u64| StoreUsage { bytes: 5000 * MIB, freed_bytes, deletion_bytes: deletion * MIB };
            assert_eq!(
                [900, 1150].map(|deletion| usage.store_capacity(store(deletion), false) > 5000 * MIB),
                [true, false]
            );
        }
    }

    #[test]
    fn memory_of_deleted_keys_counts_as_reusable() {
        assert!(!may_grow(1024, 870, 700, 0, false));
        assert!(!may_grow(1024, 860, 700, 0, true) && may_grow(1024, 860, 700, 0, false));
        assert!(may_grow(1024, 870, 650, 50, true));
        assert!(!may_grow(1024, 990, 400, 300, false), "new keys did not fit into the gaps");
    }
}
