//! The metrics of the changes that history rules keep.

use std::sync::atomic::Ordering;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{add, saturating};

/// The sizes of the kept changes at a scrape.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistorySizes {
    pub(crate) bytes: u64,
    pub(crate) bytes_max: u64,
    /// Dropped at the size limit.
    pub(crate) evicted_bytes: u64,
}

#[derive(Debug)]
pub(super) struct HistoryMetrics {
    bytes: Gauge,
    max_bytes: Gauge,
    evicted_bytes: Counter,
}

impl HistoryMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        Self {
            bytes: add(registry, "history_bytes", "Size of the changes that history rules keep"),
            max_bytes: add(registry, "history_max_bytes", "Size at which the oldest kept changes are dropped"),
            evicted_bytes: add(registry, "history_evicted_bytes", "Size of the changes dropped at the size limit"),
        }
    }

    pub(super) fn update(&self, sizes: HistorySizes) {
        self.bytes.set(saturating(sizes.bytes));
        self.max_bytes.set(saturating(sizes.bytes_max));
        self.evicted_bytes.inner().store(sizes.evicted_bytes, Ordering::Relaxed);
    }
}
