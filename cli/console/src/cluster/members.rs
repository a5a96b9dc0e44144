//! The member table and the cluster summary: health, lag and problems.

use std::time::Duration;

use d_engine_cli_common::members::{NoStatus, Node, node_role, outage};
use d_engine_cli_common::units::{duration_words, format_age, format_size};
use d_engine_client::{Error, MemberRole};
use d_engine_common::quorum::Quorum;
use maud::{Html, html};

use crate::clock;
use crate::observer::{ClusterSnapshot, MemberState};
use crate::page::{columns, count, counted, sentence};

/// A disk is short of space if less than this share is free, and also less than the member may soon need: this many
/// bytes, and this many times its store, for a snapshot and the history. The share alone would warn of a large disk
/// with ample free space. The alert `DEngineDiskSpaceLow` has the same rule.
const DISK_FREE_PERCENT_MIN: u64 = 30;
const DISK_FREE_BYTES_MIN: u64 = 5 << 30;
const DISK_FREE_STORES_MIN: u64 = 4;
const STORE_FULL_PERCENT: u64 = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Good,
    Attention,
    Bad,
}

impl Health {
    fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Attention => "attention",
            Self::Bad => "bad",
        }
    }

    fn sign(self) -> Html {
        let sign = match self {
            Self::Good => "●",
            Self::Attention => "◐",
            Self::Bad => "○",
        };
        html! { span.sign aria-hidden="true" { (sign) } }
    }
}

pub(super) fn summary(snapshot: &ClusterSnapshot) -> Html {
    let nodes: Vec<Node> = snapshot.nodes.iter().map(|state| state.node.clone()).collect();
    let (all, ready) = (nodes.len(), snapshot.nodes.iter().filter(|state| state.is_ready()).count());
    let is_rejected = nodes.iter().any(|node| node.status.as_ref().is_err_and(is_rejection));
    let alarms: Vec<&str> = nodes.iter().flat_map(Node::alarms).collect();
    let (health, title, text) = match outage(&nodes) {
        Some(text) if is_rejected => (Health::Bad, "The status request was rejected".to_owned(), sentence(text)),
        Some(text) => (Health::Bad, "The cluster is unavailable".to_owned(), sentence(text)),
        None if !alarms.is_empty() => (Health::Bad, "An alarm is raised".to_owned(), sentence(alarms[0])),
        None if ready == all => (Health::Good, all_healthy(all), fault_tolerance(snapshot)),
        None => (Health::Attention, format!("{ready} of {all} members are healthy"), fault_tolerance(snapshot)),
    };
    html! {
        section #state class=(health.class()) role="status" {
            h1 { (health.sign()) " " (title) }
            p { (text) }
        }
    }
}

/// Whether a member responded, but rejected the request for its status.
fn is_rejection(error: &Error) -> bool {
    NoStatus::of(error) != NoStatus::Unreachable
}

fn all_healthy(all: usize) -> String {
    match all {
        1 => "The only member is healthy".to_owned(),
        2 => "Both members are healthy".to_owned(),
        _ => format!("All {all} members are healthy"),
    }
}

fn fault_tolerance(snapshot: &ClusterSnapshot) -> String {
    let leader = snapshot.leader_terms.back().and_then(|leader_term| leader_term.leader);
    let leads = leader.map(|(id, _)| format!("Member {id} is the leader. ")).unwrap_or_default();
    let (voters, ready) = snapshot.voters();
    let text = match ready.checked_sub(Quorum::of(voters).size()) {
        _ if voters == 0 => String::new(),
        Some(0) if voters == 1 => "A single voter has no fault tolerance.".to_owned(),
        Some(0) => "If another voter fails, the cluster loses its quorum.".to_owned(),
        Some(spare) => format!("The cluster tolerates the failure of {}.", counted(spare as u64, "voter")),
        None => "Writes fail until a quorum of voters is healthy.".to_owned(),
    };
    format!("{leads}{text}")
}

pub(super) fn table(snapshot: &ClusterSnapshot) -> Html {
    html! {
        table #members .members {
            (columns(&["Member", "Health", "Lag", "Disk", "Memory", "Version", "Uptime"]))
            tbody { @for state in &snapshot.nodes { (row(state)) } }
        }
    }
}

fn row(state: &MemberState) -> Html {
    let problems = problems(state);
    let health = problems.iter().map(|(health, _)| *health).max().unwrap_or(Health::Good);
    let status = state.node.status.as_ref().ok();
    let load = state.node.load.as_ref();
    let is_healthy = health < Health::Bad;
    html! {
        tr class=(health.class()) {
            th scope="row" {
                @if let Some(id) = state.node.id { span.id { (id) } " " }
                (role(state))
                small { (state.node.address) }
            }
            td.state data-name="Health" {
                (health.sign()) " "
                @if is_healthy { "healthy" }
                @for (number, (_, problem)) in problems.iter().enumerate() { @if number > 0 || is_healthy { br; } (problem) }
            }
            td data-name="Lag" {
                @match status {
                    None => "?",
                    Some(_) if state.lag == 0 => "none",
                    Some(_) => { strong { (count(state.lag)) " entries" } }
                }
            }
            td data-name="Disk" {
                @if let Some(status) = status { (format_size(status.disk_bytes)) }
                @if let Some(load) = load.filter(|load| load.disk_size_bytes > 0) {
                    small { (format_size(load.disk_free_bytes)) " free" }
                }
            }
            td data-name="Memory" {
                @if let Some(load) = load {
                    (format_size(load.memory_bytes))
                    small { (format_size(load.store_bytes)) " in the store" }
                } @else if status.is_some() {
                    span.hint { "not reported" }
                }
            }
            td data-name="Version" { @if let Some(status) = status { (status.version) } }
            td data-name="Uptime" {
                @if let Some(status) = status { (format_age(status.uptime)) }
                @if let Some(expiry) = state.node.certificate_expiry() {
                    small title=(expiry.time()) { "certificate expiry " (expiry.relative()) }
                }
            }
        }
    }
}

fn role(state: &MemberState) -> String {
    match (&state.node.status, &state.member) {
        (_, Some(member)) if member.promotable && member.role == MemberRole::Learner => {
            "learner, catching up".to_owned()
        }
        (Ok(status), _) => node_role(status.role).to_owned(),
        (Err(_), Some(member)) => d_engine_cli_common::members::member_role(member.role).to_owned(),
        (Err(_), None) => String::new(),
    }
}

/// The problems of a member, in the same words as the CLI and the documentation.
fn problems(state: &MemberState) -> Vec<(Health, String)> {
    let mut problems = Vec::new();
    match &state.node.status {
        Err(error) if is_rejection(error) => {
            problems.push((Health::Bad, format!("{}: {}", NoStatus::of(error).name(), error.message())));
        }
        Err(error) => {
            let silent =
                state.unreachable_since.map(|since| since.elapsed()).filter(|time| *time >= Duration::from_secs(2));
            let silent = silent.map(|time| format!(" for {}", duration_words(time))).unwrap_or_default();
            problems.push((Health::Bad, format!("unreachable{silent}: {}", error.message())));
        }
        Ok(status) if !status.ready => problems.push((Health::Bad, format!("not ready: {}", status.problem))),
        Ok(_) if state.lag > 0 => {
            let entries = if state.lag == 1 { "entry" } else { "entries" };
            problems.push((Health::Attention, format!("lagging: {} log {entries} not applied", count(state.lag))));
        }
        Ok(_) => {}
    }
    problems.extend(state.node.alarms().iter().map(|alarm| (Health::Bad, format!("alarm: {alarm}"))));
    problems.extend(state.node.warnings().iter().map(|warning| (Health::Attention, format!("warning: {warning}"))));
    if let Some(expiry) = state.node.certificate_expiry().filter(|expiry| expiry.is_near()) {
        problems.push((Health::Attention, format!("renew its certificate or CA: the expiry is {expiry}")));
    }
    if let Some(load) = &state.node.load {
        if is_disk_low(load.disk_free_bytes, load.disk_size_bytes, load.store_bytes) {
            problems.push((Health::Attention, format!("low disk space: {} free", format_size(load.disk_free_bytes))));
        }
        if let Some(full) = state.node.quota_percent().filter(|full| *full >= STORE_FULL_PERCENT) {
            problems.push((Health::Attention, format!("{full} % of the storage quota (store.max_bytes) is used")));
        }
    }
    problems
}

fn is_disk_low(free_bytes: u64, size_bytes: u64, store_bytes: u64) -> bool {
    let free_percent = free_bytes.saturating_mul(100).checked_div(size_bytes);
    free_percent.is_some_and(|percent| percent < DISK_FREE_PERCENT_MIN)
        && free_bytes < DISK_FREE_BYTES_MIN.saturating_add(store_bytes.saturating_mul(DISK_FREE_STORES_MIN))
}

pub(super) fn leaders(snapshot: &ClusterSnapshot) -> Html {
    html! {
        section #leaders {
            h2 { "Leader changes" }
            ol.log {
                @for leader_term in snapshot.leader_terms.iter().rev() {
                    li {
                        time { (clock::time_of_day(leader_term.since.elapsed())) }
                        @match leader_term.leader {
                            Some((id, term)) => { "Member " (id) " is the leader in term " (term) }
                            None => "No known leader",
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_member_with_an_alarm_is_not_called_healthy() {
        use d_engine_proto::v1;
        let status = v1::StatusResponse { role: v1::NodeRole::Leader.into(), ready: true, ..Default::default() };
        let alarms = vec![v1::Alarm { message: "storage quota exceeded".to_owned(), ..Default::default() }];
        let load = Some(Box::new(v1::NodeLoad { alarms, ..Default::default() }));
        let node = Node { id: None, address: String::new(), status: Ok(status.into()), load };
        let nodes = vec![MemberState { node, member: None, lag: 0, unreachable_since: None }];
        let snapshot = ClusterSnapshot { nodes, ..ClusterSnapshot::default() };
        for shown in [summary(&snapshot), table(&snapshot)].map(Html::into_string) {
            assert!(shown.contains("quota exceeded") && !shown.contains("healthy"), "{shown}");
        }
    }

    #[test]
    fn the_expiry_of_a_certificate_is_shown_and_needs_attention_once_it_is_near() {
        use d_engine_proto::v1;
        let shown = |days: u64| {
            let certificate_expiry_unix_s = jiff::Timestamp::now().as_second().unsigned_abs() + days * 86_400;
            let load = Some(Box::new(v1::NodeLoad { certificate_expiry_unix_s, ..Default::default() }));
            let status = Ok(v1::StatusResponse { ready: true, ..Default::default() }.into());
            let node = Node { id: None, address: String::new(), status, load };
            row(&MemberState { node, member: None, lag: 0, unreachable_since: None }).into_string()
        };
        assert!(shown(90).contains("in 90 days") && !shown(90).contains("renew"), "{}", shown(90));
        assert!(shown(3).contains("renew its certificate"), "{}", shown(3));
    }

    #[test]
    fn the_alert_for_a_low_disk_has_the_same_rule() {
        let rules = include_str!("../../../../deploy/monitoring/alerts.yaml").replace("{job=\"d-engine\"}", "");
        let rule = format!(
            "d_engine_disk_free_bytes / d_engine_disk_size_bytes < {} and d_engine_disk_free_bytes < {} * 2^30 + {} * \
             d_engine_store_bytes",
            DISK_FREE_PERCENT_MIN as f64 / 100.0,
            DISK_FREE_BYTES_MIN >> 30,
            DISK_FREE_STORES_MIN
        );
        assert!(rules.contains(&rule), "{rule}");
    }

    #[test]
    fn disk_is_low_only_if_the_member_may_run_out_of_space() {
        let is_low = |free: u64, size: u64, data: u64| is_disk_low(free << 30, size << 30, data << 30);
        assert!(!is_low(70, 500, 1), "a large disk that other programs fill");
        assert!(!is_low(3, 4, 0), "a small disk that is mostly empty");
        assert!(!is_low(0, 0, 0), "the size is not reported");
        assert!(is_low(4, 500, 0) && is_low(70, 500, 40));
    }
}
