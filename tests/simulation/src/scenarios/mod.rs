//! The table of scenarios. A scenario is a test that scripts its faults step by step, in virtual time. It begins with a
//! healthy cluster, and the invariants are checked as in any run. To add one, write its function and add a row.

mod catching_up;
mod clients;
mod copies;
mod grace;
mod leadership;
mod links;
mod logins;
mod outages;
mod reads;
mod stalls;
mod steps;

use futures_util::future::LocalBoxFuture;

use crate::cluster::Cluster;
use crate::settings::Settings;

#[derive(Debug)]
pub(crate) struct Scenario {
    /// The name of its function.
    pub(crate) name: &'static str,
    pub(crate) settings: Settings,
    /// It must fail without each of these.
    pub(crate) guards: &'static [&'static str],
    pub(crate) run: fn(&'static Cluster) -> LocalBoxFuture<'static, Result<(), String>>,
}

macro_rules! scenarios {
    ($($module:ident::$run:ident, $settings:expr, $guards:expr;)+) => {
        &[$(Scenario {
            name: stringify!($run),
            settings: $settings,
            guards: &$guards,
            run: |cluster| Box::pin($module::$run(cluster)),
        }),+]
    };
}

const DEFAULT: Settings = Settings::DEFAULT;
const FIVE_NODES: Settings = Settings { nodes: 5, ..DEFAULT };
const PRIORITIES: Settings = Settings { priorities: [3, 2, 1, 0, 0], ..DEFAULT };
const TOKEN_TTL: Settings = Settings { token_ttl: steps::SECOND.saturating_mul(5), ..DEFAULT };
const SNAPSHOTS: Settings = Settings { has_snapshots: true, ..DEFAULT };

pub(crate) const SCENARIOS: &[Scenario] = scenarios! {
    leadership::failover_is_fast,                        DEFAULT,    [];
    leadership::failover_is_fast_after_disks_recover,    DEFAULT,    [];
    leadership::slow_disks_elect_a_leader,               DEFAULT,    ["election-backoff"];
    leadership::very_slow_disks_commit,                  DEFAULT,    ["append-timeout"];
    leadership::leader_with_slow_disk_is_replaced,       DEFAULT,    ["slow-leader"];
    leadership::leader_with_slightly_slow_disk_is_replaced, DEFAULT, ["slow-leader"];
    leadership::leader_that_applies_slowly_is_replaced,  DEFAULT,    ["slow-leader"];
    leadership::priority_does_not_restore_a_slow_leader, PRIORITIES, ["slow-leader"];
    leadership::equally_slow_members_keep_their_leader,  DEFAULT,    [];
    leadership::priorities_do_not_rotate_slow_leaders,   PRIORITIES, ["slow-successor", "transfer-drain"];
    leadership::slow_links_do_not_hide_a_slow_leader,    DEFAULT,    ["report-delay"];
    leadership::slow_links_do_not_rotate_slow_leaders,   DEFAULT,    [];
    stalls::short_pauses_cause_no_election,              DEFAULT,    ["leader-timeout"];
    stalls::short_pauses_move_no_preferred_leader,       PRIORITIES, [];
    stalls::exited_leader_is_replaced_fast,              DEFAULT,    [];
    stalls::hung_leader_is_replaced_fast,                DEFAULT,    [];
    stalls::partitioned_leader_is_replaced_fast,         DEFAULT,    [];
    stalls::slow_leader_does_not_delay_failover,         DEFAULT,    ["extension-limit"];
    stalls::short_locks_outlast_a_failover,              DEFAULT,    [];
    stalls::writes_continue_when_links_get_slow,         DEFAULT,    ["lease-extension"];
    stalls::leader_of_a_minority_is_replaced,            FIVE_NODES, ["leader-silence"];
    stalls::leader_that_only_sends_is_replaced,          DEFAULT,    [];
    stalls::slow_disk_is_left_as_fast_each_time,         DEFAULT,    [];
    links::slow_links_elect_a_leader,                    DEFAULT,    ["lease-extension"];
    links::slow_connections_are_opened,                  DEFAULT,    ["link-timeout", "slow-handshake"];
    links::hung_disk_does_not_hide_a_slow_quorum,        FIVE_NODES, ["prompt-quorum"];
    links::shorter_promise_keeps_a_lease_over_slow_links, DEFAULT,   ["shorter-interval"];
    links::extended_lease_outlasts_restarts,             DEFAULT,    ["extended-promise"];
    links::unreachable_leader_is_replaced,               DEFAULT,    ["unreachable-leader"];
    links::unreachable_leader_waits_for_a_slow_successor, DEFAULT,  ["transfer-drain"];
    links::hellos_continue_while_a_save_hangs,           DEFAULT,    ["background-save"];
    reads::quickest_quorum_confirms_reads,               DEFAULT,    ["quickest-quorum"];
    reads::lease_reads_cover_sent_commits,               DEFAULT,    ["announced-commit"];
    logins::constant_logins_do_not_starve_tokens,        DEFAULT,    ["slow-login"];
    catching_up::slow_install_needs_one_snapshot,        SNAPSHOTS,  ["catch-up-log"];
    catching_up::watches_leave_a_lagging_follower,       DEFAULT,    ["watch-freshness"];
    catching_up::watches_pass_two_partitioned_members,   FIVE_NODES, ["watch-rotation"];
    catching_up::first_increment_needs_only_a_quorum,    DEFAULT,    ["saved-levels"];
    clients::session_is_registered_behind_a_backlog,     DEFAULT,    ["session-backlog"];
    clients::leases_are_kept_over_slow_links,            FIVE_NODES, ["renewal-timeout"];
    clients::status_waits_for_a_slow_handshake,          DEFAULT,    ["slow-handshake"];
    clients::short_timeout_is_enough_for_one_response,   DEFAULT,    [];
    clients::work_outlives_its_client,                   DEFAULT,    ["running-work"];
    copies::staging_clones_stay_out_during_reboots,      DEFAULT,    ["confinement"];
    copies::drills_stop_no_member,                       DEFAULT,    ["former-quorum"];
    copies::paused_leader_ignores_the_election_of_its_copy, DEFAULT, ["own-vote"];
    grace::kept_leases_outlast_leader_changes,           DEFAULT,    ["renewals"];
    grace::late_holders_extend_the_grace_period,         DEFAULT,    ["late-return"];
    grace::dead_holder_expires_between_leaders,          DEFAULT,    ["punctual-return"];
    outages::only_the_cluster_ends_a_lease,              DEFAULT,    ["lapsed-lease"];
    outages::runs_expire_only_where_a_rival_may_start,   DEFAULT,    ["lapsed-lease"];
    outages::results_and_releases_outlast_an_outage,     DEFAULT,    ["late-cleanup"];
    outages::expired_work_gets_no_successor,             DEFAULT,    ["expired-work"];
    outages::exit_waits_for_the_cluster_once,            DEFAULT,    ["one-wait"];
    outages::close_beside_a_release_waits_once,          DEFAULT,    [];
    outages::expiring_tokens_end_nothing,                TOKEN_TTL,  [];
    outages::proxy_and_hung_follower_cost_no_lease,      DEFAULT,    ["proxy-retries"];
};

pub(crate) fn named(name: &str) -> Result<&'static Scenario, String> {
    SCENARIOS.iter().find(|scenario| scenario.name == name).ok_or_else(|| {
        let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        format!("there is no scenario {name:?}; the scenarios are {}", names.join(", "))
    })
}
