//! The gauge `d_engine_alarm`, and the measurements that raise the alarms for the connection limit and the watch limit.

use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Metrics, add};
use crate::clock::Moment;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AlarmLabels {
    name: &'static str,
}

#[derive(Debug)]
pub(super) struct AlarmMetrics {
    raised: Family<AlarmLabels, Gauge>,
    /// When this node last rejected a connection.
    pub(super) connection_refused: Mutex<Option<Moment>>,
}

impl AlarmMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let raised = add(registry, "alarm", "1 while this node reports the alarm, otherwise 0");
        Self { raised, connection_refused: Mutex::default() }
    }
}

impl Metrics {
    /// Records whether an alarm is raised, and returns whether it was before.
    pub(crate) fn set_alarm(&self, name: &'static str, is_raised: bool) -> bool {
        self.alarms.raised.get_or_create(&AlarmLabels { name }).set(i64::from(is_raised)) == 1
    }

    /// Whether the connection limit has made this node reject a connection within the last `window`.
    pub(crate) fn rejected_connection_within(&self, window: Duration) -> bool {
        self.alarms.connection_refused.lock().is_some_and(|at| Moment::now().since(at) < window)
    }

    pub(crate) fn active_watch_count(&self) -> usize {
        usize::try_from(self.watches.get()).unwrap_or(0)
    }
}
