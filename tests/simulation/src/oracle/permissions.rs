//! The users and roles over time, by which the decision on a request is checked.

use std::time::Duration;

use d_engine_model::State;
use d_engine_model::access::{Access, Need};
use d_engine_proto::v1::AccessMode;

use crate::clock;
use crate::cluster::Cluster;

/// Every version of the users and roles, in order. It is never empty.
pub(crate) struct Permissions(Vec<Version>);

struct Version {
    /// The log entry that has made it, and the store's revision at that time.
    index: u64,
    revision: u64,
    access: Access,
}

impl Default for Permissions {
    fn default() -> Self {
        Self(vec![Version { index: 0, revision: 0, access: Access::default() }])
    }
}

impl Permissions {
    pub(crate) fn current(&self) -> &Access {
        &self.0[self.0.len() - 1].access
    }

    pub(super) fn note(&mut self, index: u64, revision: u64, access: Access) {
        if access != *self.current() {
            self.0.push(Version { index, revision, access });
        }
    }

    /// The last version that is `old`, and all later ones.
    fn since(&self, is_old: impl Fn(&Version) -> bool) -> impl Iterator<Item = &Access> {
        self.0[self.0.partition_point(is_old).saturating_sub(1)..].iter().map(|version| &version.access)
    }

    /// Checks that the user had the permission when this revision was written, or has had it since.
    pub(crate) fn check_may_see(&self, user: &str, need: &Need, revision: u64) -> Result<(), String> {
        let needs = std::slice::from_ref(need);
        if self.since(|version| version.revision < revision).any(|access| serves(access, user, needs)) {
            return Ok(());
        }
        Err(format!("{user} has seen revision {revision} without the permission {need:?}"))
    }
}

/// How a request has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Decision {
    /// It was a write or a linearizable read.
    Served,
    /// By a member that may be behind.
    ServedLocally,
    Denied,
    Failed,
}

/// A request of a user that is under way. The permissions at any moment of it may decide it.
pub(crate) struct Attempt<'a> {
    cluster: &'a Cluster,
    user: &'static str,
    began: Duration,
    /// The last entry that had changed the permissions by then.
    latest: u64,
    /// The last entry that all machines had applied by then; `None` if one was down.
    everywhere: Option<u64>,
}

impl<'a> Attempt<'a> {
    pub(crate) fn begin(cluster: &'a Cluster, user: &'static str) -> Self {
        let applied = cluster.machines().into_iter().map(|it| Some(it.node()?.progress().applied.get()));
        let latest = cluster.oracle.borrow().permissions.0.last().map_or(0, |version| version.index);
        Self { cluster, user, began: clock::elapsed(), latest, everywhere: applied.min().flatten() }
    }

    /// The versions that a linearizable request may have seen.
    pub(crate) fn versions<'p>(&self, permissions: &'p Permissions) -> impl Iterator<Item = &'p Access> {
        permissions.since(|version| version.index <= self.latest)
    }

    /// The keys of a lease may change meanwhile, so only the model checks that permission.
    pub(crate) fn end(&self, needs: &[Need], decision: Decision) {
        let Self { cluster, user, began, latest, everywhere } = *self;
        // A node may start with an older state than it had.
        let has_started =
            cluster.machines().iter().any(|machine| machine.started_at.get() + Duration::from_secs(1) >= began);
        let oldest = everywhere.filter(|_| !has_started && !cluster.has_leftover()).unwrap_or(0);
        cluster.check(|oracle| {
            let since = |index| oracle.permissions.since(move |version| version.index <= index);
            let is_right = match decision {
                Decision::Served => since(latest).any(|access| serves(access, user, needs)),
                Decision::ServedLocally => since(oldest).any(|access| serves(access, user, needs)),
                Decision::Denied => {
                    needs.iter().any(|need| matches!(need, Need::Lease(_)))
                        || since(oldest).any(|access| !allows(access, user, needs))
                }
                Decision::Failed => true,
            };
            if is_right {
                Ok(())
            } else {
                Err(format!("a request of {user} at {began:?} for {needs:?} was {decision:?}"))
            }
        });
    }
}

fn serves(access: &Access, user: &str, needs: &[Need]) -> bool {
    access.switch.mode() != AccessMode::On || allows(access, user, needs)
}

pub(crate) fn allows(access: &Access, user: &str, needs: &[Need]) -> bool {
    access.user(user).is_some_and(|user| needs.iter().all(|need| access.allows(&State::default(), user, need)))
}
