//! Computes the [feature level](crate::feature_level) that a member needs to apply a command, and the highest level
//! that a store already uses.

use d_engine_proto::v1::{self, command::Command, plan_step::Step, txn_operation::Operation};

use super::store::Store;
use crate::feature_level::FeatureLevel;

/// The level that a member needs to apply a command. Both branches of a transaction count.
#[inline]
pub(crate) fn required_feature_level(command: &Command) -> FeatureLevel {
    match command {
        Command::Put(_)
        | Command::Delete(_)
        | Command::DeleteRange(_)
        | Command::CompareAndSwap(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseRenewals(_)
        | Command::LeaseReview(_)
        | Command::SessionRegister(_)
        | Command::SessionRenew(_)
        | Command::SessionClose(_)
        | Command::Compact(_)
        | Command::Tick(_)
        | Command::StateCheck(_) => FeatureLevel::Base,
        Command::Txn(txn) => level_of_txn(txn),
        Command::Plan(plan) => level_of_plan(plan),
        Command::Forget(_) => FeatureLevel::Etcd,
        Command::Access(_) => FeatureLevel::Users,
        Command::Increment(_) => FeatureLevel::Counters,
        Command::ChangeHistory(_) => FeatureLevel::History,
    }
}

fn level_of_txn(txn: &v1::TxnRequest) -> FeatureLevel {
    use Operation::{Delete, DeleteRange, Get, Increment, Put, Range, Txn};
    let levels = txn.then.iter().chain(&txn.otherwise).map(|operation| match &operation.operation {
        Some(Put(_) | Get(_) | Range(_) | Delete(_) | DeleteRange(_)) | None => FeatureLevel::Base,
        Some(Increment(_)) => FeatureLevel::Counters,
        Some(Txn(nested)) => level_of_txn(nested),
    });
    levels.fold(FeatureLevel::Base, Ord::max)
}

fn level_of_plan(plan: &v1::Plan) -> FeatureLevel {
    let levels = plan.then.iter().chain(&plan.otherwise).map(|step| match &step.step {
        Some(Step::Put(_) | Step::Delete(_) | Step::Select(_)) | None => FeatureLevel::Etcd,
        Some(Step::Plan(nested)) => level_of_plan(nested),
    });
    levels.fold(FeatureLevel::Etcd, Ord::max)
}

impl Store {
    /// The highest level in use, which every member therefore supports.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.state.feature_level()
    }
}
