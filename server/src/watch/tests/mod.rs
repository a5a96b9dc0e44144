//! Watches on a real state machine, checked against the list of all changes.

mod compaction;
mod fixture;
mod random;
mod rejections;
mod slow;
mod validator;

use crate::cluster::{until, within};

pub(super) fn seeded() -> fastrand::Rng {
    fastrand::Rng::with_seed(crate::seed::seed())
}
