//! The table of actions. An action does one small thing, assumes nothing about the state of the cluster, and never
//! waits for a recovery. To add one, write its function and add a row.

pub(crate) mod access;
mod data;
mod etcd;
pub(crate) mod lasting;
pub(crate) mod links;
pub(crate) mod moves;
mod neighbours;
mod nodes;
pub(crate) mod operator;
mod proxies;
pub(crate) mod read_index;
mod requests;
pub(crate) mod sessions;
mod tasks;
mod watches;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use crate::clock;
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::workload::{
    self, caches, compactions, elections, history, jobs, leases, locks, reads, registrations, updates, users,
    with_client, writes,
};

pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// How likely a seed is to enable it, relative to the others in its table.
    pub(crate) weight: u32,
    pub(crate) run: fn(Turn) -> LocalBoxFuture<'static, ()>,
}

macro_rules! actions {
    ($($name:literal, $weight:literal, $run:expr;)+) => {
        &[$(Action { name: $name, weight: $weight, run: |turn| Box::pin($run(turn)) }),+]
    };
}

/// What goes wrong, and the commands of operators that change the members or the leader.
pub(crate) const FAULTS: &[Action] = actions! {
    "crash",              6, nodes::crash;
    "restart",            4, nodes::restart;
    "crash-all",          2, nodes::crash_all;
    "crash-at-cut",       3, nodes::crash_at_cut;
    "outdate",            3, nodes::outdate;
    "reconfigure",        4, nodes::reconfigure;
    "upgrade",            1, nodes::upgrade;
    "pause",              8, nodes::pause;
    "hang-state-machine", 3, nodes::hang_state_machine;
    "slow-tasks",         6, tasks::slow_tasks;
    "slow-proposer",      2, tasks::slow_proposer;
    "slow-monitor",       2, tasks::slow_monitor;
    "slow-state-machine", 2, tasks::slow_state_machine;
    "step-clock",         1, nodes::step_clock;
    "low-memory",         1, nodes::low_memory;
    "low-disk",           1, nodes::low_disk;
    "slow-disk",          4, nodes::slow_disk;
    "hang-disk",          2, nodes::hang_disk;
    "fail-disk",          2, nodes::fail_disk;
    "fail-sync",          3, nodes::fail_sync;
    "isolate",           10, links::isolate;
    "partition",          5, links::partition;
    "cut-link",           6, links::cut_link;
    "stall-connections",  3, links::stall_connections;
    "reset-connections",  2, links::reset_connections;
    "slow-links",         3, links::slow_links;
    "slow-network",       3, links::slow_network;
    "client-outage",      2, sessions::client_outage;
    "diverge",            2, data::diverge;
    "corrupt-snapshot",   2, data::corrupt_snapshot;
    "wipe",               6, data::wipe;
    "successor",          8, data::successor;
    "unmount",            4, data::unmount;
    "roll-back",          6, data::roll_back;
    "clone",              4, data::clone;
    "clone-in-place",     1, data::clone_in_place;
    "impostor",           3, data::impostor;
    "move",               2, moves::move_one;
    "move-all",           1, moves::move_all;
    "leave-behind",       3, moves::leave_behind;
    "etcd-update",        3, moves::update;
    "transfer",           8, operator::transfer;
    "add",                2, operator::add;
    "remove",             3, operator::remove;
    "etcd-add",           2, etcd::add;
    "etcd-remove",        2, etcd::remove;
    "promote",            2, operator::promote;
    "demote",             3, operator::demote;
};

/// What clients and operators ask of the cluster meanwhile. Most of these check the response.
pub(crate) const REQUESTS: &[Action] = actions! {
    "write",              8, requests::write;
    "read",               6, requests::read;
    "write-read",         8, requests::write_and_read;
    "read-read",          4, requests::read_and_read;
    "read-index",         6, read_index::ask_all;
    "fast-network",       3, links::fast_network;
    "duplicate",          2, sessions::duplicate;
    "watch",              3, watches::watch;
    "tcp-balancer",       1, proxies::tcp_balancer;
    "http2-proxy",        1, proxies::http2_proxy;
    "flood",              1, requests::flood;
    "neighbours",         2, neighbours::write;
    "list-members",       2, operator::list_members;
    "backup",             1, operator::backup;
    "recover-copy",       1, operator::recover_copy;
    "check",              2, operator::check;
    "compact",            1, operator::compact;
    "add-role",           1, operator::add_role;
};

/// What happens to the keys and leases that all clients share.
pub(crate) const WORKLOAD: &[Action] = actions! {
    "writes",             9, with_client(writes::burst);
    "increment",          1, with_client(writes::increment);
    "many-keys",          1, with_client(writes::many_keys);
    "evict",              5, with_client(writes::evict);
    "reads",              3, with_client(reads::burst);
    "update",             2, with_client(updates::update);
    "pages",              1, with_client(reads::pages);
    "lease-list",         1, with_client(leases::list);
    "history",            3, with_client(history::read);
    "history-rules",      2, history::change_rules;
    "client-watch",       2, with_client(workload::watches::by_client);
    "cache",              2, with_client(caches::cache);
    "keep-lease",         3, with_client(leases::keep);
    "lock",               2, with_client(locks::lock);
    "semaphore",          1, with_client(locks::semaphore);
    "election",           1, with_client(elections::campaign);
    "lead",               2, with_client(elections::lead);
    "once",               2, with_client(jobs::once);
    "register",           4, with_client(registrations::register);
    "lease",              1, leases::lease;
    "renew",              2, leases::renew_any;
    "node-watch",         3, workload::watches::at_node;
    "etcd",               3, workload::etcd::request;
    "pause-client",       1, workload::pause_client;
    "end-client",         1, workload::end_client;
};

/// The compactions of history that the [`WORKLOAD`] may still need.
pub(crate) const COMPACTIONS: &[Action] = actions! {
    "compact-recent",     4, compactions::by_revision;
    "compact-by-age",     1, compactions::by_age;
    "erase-history",      2, history::erase;
    "raise-revision",     1, compactions::raise_revision;
};

/// What happens to the users of the [`WORKLOAD`].
pub(crate) const ACCESS_CHANGES: &[Action] = actions! {
    "change-grants",      6, users::change_grants;
    "change-roles",       2, users::change_roles;
    "change-users",       2, users::change_users;
    "show-access",        1, with_client(users::show);
};

/// The [`FAULTS`] that widen the workload's races. They are brief, so that leaders and leases outlast most of them.
pub(crate) const DELAYS: &[Action] = actions! {
    "hang-state-machine", 4, nodes::hang_state_machine;
    "slow-proposer",      1, tasks::slow_proposer;
    "slow-tasks",         1, tasks::slow_tasks;
    "slow-disk",          1, nodes::slow_disk;
    "stall-connections",  1, links::stall_connections;
    "reset-connections",  1, links::reset_connections;
};

/// The requests once authentication is enabled.
pub(crate) const AUTHENTICATED_REQUESTS: &[Action] = actions! {
    "anonymous",          3, access::anonymous;
    "revoke",             3, access::revoke;
    "retry-revoked",      1, access::retry_revoked;
    "dismiss",            2, access::dismiss;
    "lock-out",           1, access::lock_out;
    "guess-passwords",    1, access::guess_passwords;
    "borrow-session",     1, access::borrow_session;
    "share-lease",        1, access::share_lease;
};

/// What may stay slow on any member in a liveness round.
pub(crate) const SLOWNESS: &[Action] = actions! {
    "lasting-slow-disks",    1, lasting::slow_disks;
    "lasting-slow-installs", 1, lasting::slow_installs;
    "lasting-slow-links",    1, lasting::slow_links;
    "lasting-slow-connects", 1, lasting::slow_connects;
};

/// How a minority may stay broken in a liveness round.
pub(crate) const BREAKDOWNS: &[Action] = actions! {
    "lasting-crash",                   1, nodes::crash;
    "lasting-pause",                   1, nodes::pause;
    "lasting-isolation",               1, links::isolate;
    "lasting-hung-disk",               1, nodes::hang_disk;
    "lasting-hung-state-machine",      1, nodes::hang_state_machine;
    "lasting-throttled-disk",          1, lasting::throttle_disk;
    "lasting-throttled-state-machine", 1, lasting::throttle_state_machine;
};

/// The [`FAULTS`] with which a liveness round begins. None of them needs an operator's repair.
pub(crate) const INTERRUPTIONS: &[Action] = actions! {
    "crash",              4, nodes::crash;
    "crash-all",          1, nodes::crash_all;
    "pause",              1, nodes::pause;
    "isolate",            2, links::isolate;
    "reset-connections",  1, links::reset_connections;
    "transfer",           1, operator::transfer;
};

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    [FAULTS, REQUESTS, WORKLOAD, COMPACTIONS, ACCESS_CHANGES, AUTHENTICATED_REQUESTS, SLOWNESS, BREAKDOWNS]
        .into_iter()
        .flatten()
        .map(|action| action.name)
}

/// What the generator has drawn for one action.
#[derive(Clone)]
pub(crate) struct Turn {
    pub(crate) cluster: &'static Cluster,
    pub(crate) victim: Rc<Machine>,
    /// When a fault ends.
    pub(crate) end: Duration,
}

impl Turn {
    pub(crate) fn remaining(&self) -> Duration {
        self.end.saturating_sub(clock::elapsed())
    }

    /// The victim, of a fault that may keep it from responding.
    fn disturbed_victim(&self) -> &Machine {
        self.victim.disturbance.extend(self.end);
        &self.victim
    }

    /// The victim and random other machines, `size` in all.
    fn group(&self, size: usize) -> Vec<Rc<Machine>> {
        let mut machines = self.cluster.machines();
        fastrand::shuffle(&mut machines);
        machines.sort_by_key(|machine| *machine != self.victim);
        machines.truncate(size);
        machines
    }
}

/// A key or a name that no other action uses.
pub(crate) fn unique(prefix: &str) -> String {
    format!("{prefix}-{:012x}", fastrand::u64(..1 << 48))
}
