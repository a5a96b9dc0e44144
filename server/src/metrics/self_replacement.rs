//! The metrics of self-replacement (`cluster.self_replacement`). A node whose data is lost or corrupt starts empty, and
//! asks the leader to accept it in place of the member with its node ID. The leader demotes that member to a learner,
//! records the new data directory, and promotes the member again once it has caught up.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::add;

/// A step of a self-replacement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplacementStep {
    /// This node has moved its corrupt data aside.
    Quarantined,
    /// This node has asked to replace a member.
    Requested,
    /// As the leader, this node has rejected a replacement request. The same request counts again if the reason for its
    /// rejection changes.
    Rejected,
    /// As the leader, this node has demoted the lost member.
    Demoted,
    /// As the leader, this node has recorded the incarnation of the new data directory in the membership.
    Replaced,
}

impl ReplacementStep {
    const ALL: [Self; 5] = [Self::Quarantined, Self::Requested, Self::Rejected, Self::Demoted, Self::Replaced];

    const fn labels(self) -> StepLabels {
        let step = match self {
            Self::Quarantined => "quarantined",
            Self::Requested => "requested",
            Self::Rejected => "rejected",
            Self::Demoted => "demoted",
            Self::Replaced => "replaced",
        };
        StepLabels { step }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StepLabels {
    step: &'static str,
}

/// The counters and the gauge of self-replacement. Clones share their values.
#[derive(Clone, Debug)]
pub(crate) struct SelfReplacementMetrics {
    steps: Family<StepLabels, Counter>,
    waiting: Gauge,
}

impl SelfReplacementMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            steps: add(registry, "self_replacement_steps", "Steps of self-replacements taken by this node"),
            waiting: add(
                registry,
                "self_replacement_waiting",
                "1 while this node waits to replace a member, otherwise 0",
            ),
        };
        // Create every series now, so that it is exported as 0 before its first step.
        for step in ReplacementStep::ALL {
            drop(metrics.steps.get_or_create(&step.labels()));
        }
        metrics
    }

    pub(crate) fn count(&self, step: ReplacementStep) {
        self.steps.get_or_create(&step.labels()).inc();
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.waiting.set(is_waiting.into());
    }
}
