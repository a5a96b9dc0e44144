//! The table of actions. An action does one small thing, assumes nothing about the state of the cluster, and never
//! waits for a recovery. To add one, write its function and add a row.

pub(crate) mod access;
mod atomicity;
mod data;
mod etcd;
pub(crate) mod lasting;
pub(crate) mod leases;
mod links;
pub(crate) mod moves;
mod neighbours;
mod nodes;
pub(crate) mod operator;
mod proxies;
mod read_index;
mod recipes;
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

pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// How likely a seed is to enable it, relative to the others in its table.
    pub(crate) weight: u32,
    pub(crate) run: fn(Turn) -> LocalBoxFuture<'static, ()>,
}

macro_rules! actions {
    ($($name:literal, $weight:literal, $run:path;)+) => {
        &[$(Action { name: $name, weight: $weight, run: |turn| Box::pin($run(turn)) }),+]
    };
}

/// What goes wrong, and the commands of operators that change the members or the leader.
pub(crate) const FAULTS: &[Action] = actions! {
    "crash",              6, nodes::crash;
    "restart",            4, nodes::restart;
    "crash-all",          2, nodes::crash_all;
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
    "duplicate",          2, sessions::duplicate;
    "watch",              3, watches::watch;
    "tcp-balancer",       1, proxies::tcp_balancer;
    "http2-proxy",        1, proxies::http2_proxy;
    "increment",          3, requests::increment;
    "failing-txn",        3, atomicity::failing_txn;
    "delete-range",       1, atomicity::delete_range;
    "revoke-lease",       1, atomicity::revoke_lease;
    "etcd",               2, etcd::keys;
    "flood",              1, requests::flood;
    "neighbours",         2, neighbours::write;
    "lease",              4, leases::lease;
    "lock",               3, recipes::lock;
    "semaphore",          1, recipes::semaphore;
    "election",           2, recipes::election;
    "once",               2, recipes::once;
    "register",           1, recipes::register;
    "pause-client",       3, recipes::pause_client;
    "list-members",       2, operator::list_members;
    "backup",             1, operator::backup;
    "recover-copy",       1, operator::recover_copy;
    "check",              2, operator::check;
    "compact",            1, operator::compact;
    "add-role",           1, operator::add_role;
};

/// The requests once authentication is enabled.
pub(crate) const AUTHENTICATED_REQUESTS: &[Action] = actions! {
    "anonymous",          3, access::anonymous;
    "revoke",             3, access::revoke;
    "retry-revoked",      1, access::retry_revoked;
    "dismiss",            2, access::dismiss;
    "lock-out",           1, access::lock_out;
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
    [FAULTS, REQUESTS, AUTHENTICATED_REQUESTS, SLOWNESS, BREAKDOWNS].into_iter().flatten().map(|action| action.name)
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
    fn remaining(&self) -> Duration {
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
fn unique(prefix: &str) -> String {
    format!("{prefix}-{:012x}", fastrand::u64(..1 << 48))
}
