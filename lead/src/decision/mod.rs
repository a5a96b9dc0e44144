//! Decides which replica gets the traffic. [`decide`] depends only on what is observed, what is recorded and the time,
//! and has no side effects.
//!
//! A decision is recorded before it is published, and one replica loses its endpoint before another gets one:
//!
//! ```text
//!   record     Active(a) 7 ──► Withdrawn(a) 8 ───────────────► Active(b) 9
//!   published  a, 7            a, 7 ──► none, 8 ──────────────► none, 8 ────► b, 9
//! ```
//!
//! Any number of controllers may do so at once, and any may be paused at any time. Each change is conditional on the
//! version of what it changes, and every slice bears the token of the last decision, even one that stays empty:
//!
//! 1. Controller P reads that `a` is active by the decision 7, and is paused before it has written the second slice.
//! 2. Another one withdraws `a`: all slices bear the token 8 now. It publishes `b`.
//! 3. P wakes up and writes `a`. That write is rejected, as the slice was changed. If P reads the slices anew, they
//!    bear a greater token than the record that it knows, which is therefore not the last one.
//!
//! So the slices, not the record, say which token is the latest. A record may be behind them because its store was lost
//! or restored, or because another controller uses another store. If the slices are gone too, only the clock is left.

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A pod. One that was created anew under the same name has another `uid`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PodRef {
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// A pod that the Service selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) id: PodRef,
    pub(crate) created: Timestamp,
    pub(crate) health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Ready {
        since: Timestamp,
    },
    NotReady {
        since: Timestamp,
    },
    NoAddress,
    /// It ends or has ended, ready or not, and does not come back.
    Terminating,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claims {
    /// There are no claims: any replica that is ready may be chosen.
    Free,
    /// The claims cannot be read at present. The replica that has the traffic keeps it.
    Unknown,
    /// Names of pods.
    By {
        /// The pods that claim to be active; more than one are a contradiction.
        active: BTreeSet<String>,
        /// The pods that do not answer, which does not mean that they are inactive.
        silent: BTreeSet<String>,
    },
}

impl Claims {
    /// Exactly these are active.
    pub(crate) fn by(active: impl IntoIterator<Item = String>) -> Self {
        Self::By { active: active.into_iter().collect(), silent: BTreeSet::new() }
    }
}

/// The current contents of the endpoint slices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Published {
    /// All pods that have an endpoint in any of them.
    pub(crate) holders: BTreeSet<PodRef>,
    /// The least token among them; 0 if a slice is missing or to be removed.
    pub(crate) min_token: u64,
    pub(crate) max_token: u64,
}

impl Published {
    /// Whether all slices exist and bear the same token.
    fn is_complete(&self) -> bool {
        self.min_token == self.max_token && self.max_token > 0
    }
}

/// Everything that a decision depends on, apart from the record and the time.
#[derive(Clone, Debug)]
pub(crate) struct Observed {
    pub(crate) replicas: Vec<Replica>,
    pub(crate) claims: Claims,
    pub(crate) published: Published,
    /// The token on the companion, which outlasts deleted slices; 0 if there is none.
    pub(crate) announced_token: u64,
    pub(crate) policy: Policy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The replica that has the traffic keeps it while it is ready, even if another one comes first.
    pub(crate) sticky: bool,
    pub(crate) strategy: Strategy,
    /// How long a replica must have been ready before it is chosen.
    pub(crate) min_ready: Duration,
    /// How long the active replica may be unready before it is replaced.
    pub(crate) failover_delay: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self { sticky: true, strategy: Strategy::Oldest, min_ready: Duration::ZERO, failover_delay: Duration::ZERO }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    Oldest,
    Newest,
}

/// The last decision, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Greater than that of every earlier decision.
    pub(crate) token: u64,
    /// The replica that has the traffic, or had it last.
    pub(crate) holder: Option<PodRef>,
    pub(crate) phase: Phase,
    pub(crate) reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Phase {
    /// Only the holder may have endpoints.
    Active,
    /// No replica may have endpoints.
    Withdrawn,
}

/// Why something was decided. The metrics have these words as labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reason {
    /// No earlier decision is known.
    Begun,
    /// It had the traffic already when the first decision was made.
    Adopted,
    /// It is ready, and first among those that are.
    Chosen,
    /// It claims to be active.
    Claimed,
    NotReady,
    Terminating,
    #[serde(rename = "noIP")]
    NoAddress,
    /// The pod does not exist any more, or is no longer selected.
    Gone,
    /// It does not claim to be active.
    NotActive,
    /// The Service is not sticky, and another one comes first.
    NotFirst,
    /// Another replica has endpoints in its place: the slices were changed by hand, or the store was restored to an
    /// older state.
    Contradicted,
}

impl Reason {
    /// Why a replica may lose the traffic.
    pub(crate) const LOSSES: [Self; 7] = [
        Self::NotReady,
        Self::Terminating,
        Self::NoAddress,
        Self::Gone,
        Self::NotActive,
        Self::NotFirst,
        Self::Contradicted,
    ];

    /// The label of this reason in the record and in the metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Begun => "begun",
            Self::Adopted => "adopted",
            Self::Chosen => "chosen",
            Self::Claimed => "claimed",
            Self::NotReady => "notReady",
            Self::Terminating => "terminating",
            Self::NoAddress => "noIP",
            Self::Gone => "gone",
            Self::NotActive => "notActive",
            Self::NotFirst => "notFirst",
            Self::Contradicted => "contradicted",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Begun => "no earlier decision is known",
            Self::Adopted => "it already receives the traffic",
            Self::Chosen => "it is ready and ranks first",
            Self::Claimed => "it reports that it is active",
            Self::NotReady => "it is not ready",
            Self::Terminating => "it is terminating",
            Self::NoAddress => "it has no address",
            Self::Gone => "the Service no longer selects it",
            Self::NotActive => "it does not report that it is active",
            Self::NotFirst => "another pod ranks first, and the Service is not sticky",
            Self::Contradicted => "another writer has published different endpoints",
        })
    }
}

/// The next step, and when to decide again if nothing changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) step: Step,
    pub(crate) again_in: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Replace the record that was read by this one, then decide again.
    Record(Record),
    /// Write this token into all slices, with the holder as their only endpoint, or with none.
    Publish { token: u64, holder: Option<PodRef> },
}

/// Decides the next step. `observed` must have been read after `record`: otherwise an old observation could override a
/// newer decision of another controller.
pub(crate) fn decide(observed: &Observed, record: Option<&Record>, now: Timestamp) -> Plan {
    let published = &observed.published;
    let Some(record) = record.filter(|record| !is_outdated(record, observed, now)) else {
        return begin(observed, record, now);
    };
    if published.max_token == 0 {
        // Nothing shows whether the record is the last one, so new slices start at a token that cannot be too small.
        let token = clock_token(now).max(record.token).max(observed.announced_token);
        return Plan { step: Step::Publish { token, holder: kept_holder(observed, now).cloned() }, again_in: None };
    }
    match (record.phase, &record.holder) {
        (Phase::Active, Some(holder)) => match check_holder(observed, holder, now) {
            Verdict::Keep { again_in } => {
                let step = Step::Publish { token: record.token, holder: Some(holder.clone()) };
                Plan { step, again_in }
            }
            Verdict::Withdraw(reason) => {
                let holder = Some(holder.clone());
                record_plan(Record { token: record.token.saturating_add(1), holder, phase: Phase::Withdrawn, reason })
            }
        },
        (Phase::Withdrawn, _) | (Phase::Active, None) => {
            let publish_none = Plan { step: Step::Publish { token: record.token, holder: None }, again_in: None };
            // No other replica gets an endpoint before all slices are empty and have this token.
            if !published.holders.is_empty() || published.min_token < record.token {
                return publish_none;
            }
            // A recreated companion is no reason for a failover.
            let former = record.holder.as_ref().filter(|_| record.reason == Reason::Begun);
            match choose_after(observed, former, now) {
                Choice::One(holder, reason) => {
                    let holder = Some(holder.clone());
                    record_plan(Record { token: record.token.saturating_add(1), holder, phase: Phase::Active, reason })
                }
                Choice::NoReplica { again_in } => Plan { again_in, ..publish_none },
            }
        }
    }
}

/// Returns the decisions that follow if each is carried out and nothing else happens, and when to decide again after
/// the last one. Leaves `observed.published` as it will be then.
pub(crate) fn simulate(
    observed: &mut Observed,
    mut record: Option<Record>,
    now: Timestamp,
) -> (Vec<Record>, Option<Duration>) {
    /// More steps than can follow each other.
    const STEPS_MAX: usize = 10;
    let mut records = Vec::new();
    for _ in 0..STEPS_MAX {
        let plan = decide(observed, record.as_ref(), now);
        match plan.step {
            Step::Record(next) => {
                records.push(next.clone());
                record = Some(next);
            }
            Step::Publish { token, holder } => {
                let published = Published { holders: holder.into_iter().collect(), min_token: token, max_token: token };
                if observed.published == published {
                    return (records, plan.again_in);
                }
                observed.published = published;
            }
        }
    }
    (records, None)
}

fn record_plan(record: Record) -> Plan {
    Plan { step: Step::Record(record), again_in: None }
}

/// Whether the slices show a decision that this store has missed.
fn is_outdated(record: &Record, observed: &Observed, now: Timestamp) -> bool {
    let published = &observed.published;
    // In another store, the token of this withdrawal may stand for an active pod.
    let is_taken = published.min_token == record.token && !published.holders.is_empty();
    // Or the other store's controller has finished the failover that this one was about to begin.
    let is_overtaken =
        record.reason == Reason::Begun && published.is_complete() && kept_holder(observed, now).is_some();
    record.token < published.max_token || (record.phase == Phase::Withdrawn && (is_taken || is_overtaken))
}

/// The microseconds since 1970. No decision is made that fast, so this is greater than every earlier token.
fn clock_token(now: Timestamp) -> u64 {
    u64::try_from(now.as_microsecond()).unwrap_or_default()
}

/// The only pod that has an endpoint, if it may keep it.
fn kept_holder(observed: &Observed, now: Timestamp) -> Option<&PodRef> {
    observed
        .published
        .holders
        .first()
        .filter(|holder| matches!(check_holder(observed, holder, now), Verdict::Keep { .. }))
}

/// Decides from the slices, because the record is missing or outdated.
///
/// Slices that need no change keep their token. A new token would outdate the record of a controller with another
/// store, which would respond with a new token too, without end.
fn begin(observed: &Observed, outdated: Option<&Record>, now: Timestamp) -> Plan {
    let published = &observed.published;
    let next = clock_token(now).max(published.max_token.max(observed.announced_token).saturating_add(1));
    if let Some(holder) = kept_holder(observed, now) {
        let token = if published.is_complete() { published.max_token } else { next };
        return record_plan(Record {
            token,
            holder: Some(holder.clone()),
            phase: Phase::Active,
            reason: Reason::Adopted,
        });
    }
    let former = outdated.filter(|record| record.phase == Phase::Active).and_then(|record| record.holder.as_ref());
    if published.is_complete()
        && published.holders.is_empty()
        && let Choice::NoReplica { again_in } = choose_after(observed, former, now)
    {
        return Plan { step: Step::Publish { token: published.max_token, holder: None }, again_in };
    }
    // Even empty slices need the new token first: a paused controller may be about to fill them.
    record_plan(Record { token: next, holder: former.cloned(), phase: Phase::Withdrawn, reason: Reason::Begun })
}

/// Chooses a replica for empty slices, and prefers the `former` one if it would have kept the traffic.
fn choose_after<'a>(observed: &'a Observed, former: Option<&'a PodRef>, now: Timestamp) -> Choice<'a> {
    match former {
        Some(former)
            if observed.claims == Claims::Free
                && matches!(check_holder(observed, former, now), Verdict::Keep { .. }) =>
        {
            Choice::One(former, Reason::Adopted)
        }
        _ => choose(observed, None, now),
    }
}

enum Verdict {
    Keep { again_in: Option<Duration> },
    Withdraw(Reason),
}

fn check_holder(observed: &Observed, holder: &PodRef, now: Timestamp) -> Verdict {
    let policy = &observed.policy;
    let keep = Verdict::Keep { again_in: None };
    if observed.published.holders.iter().any(|published| published != holder) {
        return Verdict::Withdraw(Reason::Contradicted);
    }
    let Some(replica) = observed.replicas.iter().find(|replica| replica.id == *holder) else {
        return Verdict::Withdraw(Reason::Gone);
    };
    match replica.health {
        Health::Terminating => return Verdict::Withdraw(Reason::Terminating),
        Health::NoAddress => return Verdict::Withdraw(Reason::NoAddress),
        Health::NotReady { since } => {
            // An unready replica is not waited for if another one claims to be active.
            if matches!(&observed.claims, Claims::By { active, .. } if !active.is_empty() && !active.contains(&holder.name))
            {
                return Verdict::Withdraw(Reason::NotActive);
            }
            // Its endpoint says that it is not ready, so it gets no traffic meanwhile.
            return match remaining(since, policy.failover_delay, now) {
                None if observed.claims == Claims::Unknown => keep,
                None => Verdict::Withdraw(Reason::NotReady),
                again_in => Verdict::Keep { again_in },
            };
        }
        Health::Ready { .. } => {}
    }
    match &observed.claims {
        Claims::Unknown => keep,
        Claims::By { active, .. } if active.contains(&holder.name) => keep,
        Claims::By { active, silent } if active.is_empty() && silent.contains(&holder.name) => keep,
        Claims::By { .. } => Verdict::Withdraw(Reason::NotActive),
        Claims::Free if policy.sticky => keep,
        Claims::Free => match choose(observed, Some(holder), now) {
            Choice::One(first, _) if first != holder => Verdict::Withdraw(Reason::NotFirst),
            _ => Verdict::Keep { again_in: soonest(observed, now) },
        },
    }
}

enum Choice<'a> {
    One(&'a PodRef, Reason),
    NoReplica { again_in: Option<Duration> },
}

/// Chooses a replica. The one that has the traffic, `present`, counts as ready for long enough: it may have become
/// ready again within the policy's failover delay, which would be useless otherwise.
fn choose<'a>(observed: &'a Observed, present: Option<&PodRef>, now: Timestamp) -> Choice<'a> {
    let ready = observed.replicas.iter().filter_map(|replica| match replica.health {
        Health::Ready { since } => Some((replica, since)),
        _ => None,
    });
    match &observed.claims {
        Claims::Unknown => Choice::NoReplica { again_in: None },
        Claims::By { active: names, .. } => {
            // `min_ready` does not count: what made the replica active has waited for its readiness. Of two replicas
            // that claim to be active, one is wrong, and nothing says which.
            let mut claimants = ready.filter(|(replica, _)| names.contains(&replica.id.name));
            match claimants.next() {
                Some((replica, _)) if names.len() == 1 => Choice::One(&replica.id, Reason::Claimed),
                _ => Choice::NoReplica { again_in: None },
            }
        }
        Claims::Free => {
            let long_ready = ready.filter(|(replica, since)| {
                Some(&replica.id) == present || remaining(*since, observed.policy.min_ready, now).is_none()
            });
            let by_age = |(replica, _): &(&Replica, Timestamp)| (replica.created, replica.id.clone());
            let first = match observed.policy.strategy {
                Strategy::Oldest => long_ready.min_by_key(by_age),
                Strategy::Newest => long_ready.max_by_key(by_age),
            };
            match first {
                Some((replica, _)) => Choice::One(&replica.id, Reason::Chosen),
                None => Choice::NoReplica { again_in: soonest(observed, now) },
            }
        }
    }
}

/// When the next replica will have been ready for long enough.
fn soonest(observed: &Observed, now: Timestamp) -> Option<Duration> {
    let waiting = observed.replicas.iter().filter_map(|replica| match replica.health {
        Health::Ready { since } => remaining(since, observed.policy.min_ready, now),
        _ => None,
    });
    waiting.min()
}

/// Returns what is left of `wait`, which began at `since`; `None` if it is over. Clocks differ, so a time in the future
/// counts as now. If it is ahead by `wait` or more, the wait is over: a clock that is an hour ahead would make it last
/// an hour longer.
fn remaining(since: Timestamp, wait: Duration, now: Timestamp) -> Option<Duration> {
    let passed = now.duration_since(since);
    if passed.unsigned_abs() >= wait {
        return None;
    }
    Some(wait.saturating_sub(Duration::try_from(passed).unwrap_or_default()))
}
