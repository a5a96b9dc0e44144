//! Narrows the choices of a seed. A focus never adds anything: it names actions and variants that a seed could also have
//! chosen by itself, and leaves their order, times and victims to chance.

use std::sync::OnceLock;

use clap::ValueEnum;

use crate::actions;
use crate::settings::one_in;

static FOCUS: OnceLock<Vec<String>> = OnceLock::new();

/// What only some runs or rounds have. The README explains each.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Variant {
    Snapshots,
    SelfReplacement,
    Priorities,
    Names,
    FiveNodes,
    MemFirst,
    Release,
    EarlyFaults,
    Authentication,
    Restores,
    Growth,
    Reckless,
    OldLevel,
    Load,
    NoPreVote,
    FrequentRequests,
    FrequentFaults,
    LongFaults,
    Liveness,
    Stability,
    Delays,
    TypedMachine,
    Compaction,
    AccessModes,
    TokenTtl,
    LargeValues,
    KeptHistory,
}

impl Variant {
    /// True with a chance of one in `number`; with a focus, if that names the variant.
    pub(crate) fn is_drawn(self, number: u32) -> bool {
        is_drawn(&self.name(), number)
    }

    fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }
}

/// All that a focus can name.
pub(crate) fn names() -> Vec<String> {
    let variants = Variant::value_variants().iter().map(|variant| variant.name());
    actions::names().map(str::to_owned).chain(variants).collect()
}

/// Rejects names that no run can have together.
pub(crate) fn check(names: &[String]) -> Result<(), String> {
    let is_named = |variant: &Variant| names.contains(&variant.name());
    let of_new_clusters = [Variant::FiveNodes, Variant::Authentication, Variant::Growth, Variant::OldLevel];
    if let Some(variant) = of_new_clusters.into_iter().find(is_named).filter(|_| is_named(&Variant::Release)) {
        return Err(format!("the variant release excludes {}", variant.name()));
    }
    if [Variant::Liveness, Variant::Stability].iter().all(is_named) {
        return Err("the variant liveness excludes stability".to_owned());
    }
    let mut lasting = actions::SLOWNESS.iter().chain(actions::BREAKDOWNS);
    if let Some(action) = lasting.find(|action| names.iter().any(|name| name == action.name))
        && !is_named(&Variant::Liveness)
    {
        return Err(format!("the action {} needs the variant liveness", action.name));
    }
    if let Some(action) = actions::COMPACTIONS.iter().find(|action| names.iter().any(|name| name == action.name))
        && ![Variant::Compaction, Variant::Authentication].iter().any(is_named)
    {
        return Err(format!("the action {} needs the variant compaction or authentication", action.name));
    }
    let mut authenticated = actions::AUTHENTICATED_REQUESTS.iter().chain(actions::ACCESS_CHANGES);
    match authenticated.find(|action| names.iter().any(|name| name == action.name)) {
        Some(action) if !is_named(&Variant::Authentication) => {
            Err(format!("the action {} needs the variant authentication", action.name))
        }
        _ => Ok(()),
    }
}

/// Sets the focus of this process. Without names, the seed chooses.
pub(crate) fn set(names: &[String]) {
    FOCUS.get_or_init(|| names.to_vec());
}

/// True with a chance of one in `number`; with a focus, if that has the name.
pub(crate) fn is_drawn(name: &str, number: u32) -> bool {
    if is_set() { has(name) } else { one_in(number) }
}

pub(crate) fn is_set() -> bool {
    FOCUS.get().is_some_and(|names| !names.is_empty())
}

pub(crate) fn has(name: &str) -> bool {
    FOCUS.get().is_some_and(|names| names.iter().any(|named| named == name))
}
