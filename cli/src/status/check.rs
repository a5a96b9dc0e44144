//! `d-engine status --check`: a verdict for scripts. What cannot be verified is a finding too.

use std::time::Duration;

use d_engine_cli_common::members::{self, NoStatus, Node};
use d_engine_client::{Client, Member, MemberRole};
use serde::Serialize;

use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::output;

/// A voter lags if it has not applied what was committed this long ago. Under load, every follower is some entries behind.
const LAG_MAX: Duration = Duration::from_secs(2);
const LAGGING: &str = "lagging";

#[derive(Debug, Serialize)]
struct Finding {
    kind: &'static str,
    /// `None`: it concerns the whole cluster.
    address: Option<String>,
    message: String,
}

pub(super) async fn run(client: &Client, args: &ClientArgs) -> Result<(), Failure> {
    let endpoints = args.endpoints();
    let members = members::list(client, &endpoints).await;
    let ask = || members::search(client, &endpoints, args.only_endpoints, &members);
    let nodes = ask().await;
    let committed = nodes.iter().flat_map(|node| &node.status).map(|status| status.committed_index.get());
    let committed = committed.max().unwrap_or(0);
    let mut found = findings(&members, &nodes, committed);
    if found.iter().any(|finding| finding.kind == LAGGING) {
        tokio::time::sleep(LAG_MAX).await;
        found = findings(&members, &ask().await, committed);
    }
    super::print_warnings(&nodes);
    match args.output {
        OutputFormat::Json => output::json(&found)?,
        OutputFormat::Table => {
            for Finding { kind, address, message } in &found {
                output::line(&format!("{kind} {}: {message}", address.as_deref().unwrap_or("cluster")))?;
            }
        }
    }
    if found.is_empty() { Ok(()) } else { Err(Failure::Unhealthy("the cluster failed the health check".to_owned())) }
}

/// `committed` is the log index that every voter has to have applied.
fn findings(members: &[Member], nodes: &[Node], committed: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut add = |kind: &'static str, address: Option<&str>, message: &str| {
        found.push(Finding { kind, address: address.map(str::to_owned), message: message.to_owned() });
    };
    match members::outage(nodes) {
        Some(outage) => add("no_leader", None, outage),
        None if members.is_empty() => add("unchecked", None, "no member reported the member list"),
        None => {}
    }
    for node in nodes {
        let address = Some(node.address.as_str());
        let is_learner = members.iter().any(|member| Some(member.id) == node.id && member.role == MemberRole::Learner);
        match &node.status {
            Err(error) if node.is_of_another_cluster() => add("other_cluster", address, error.message()),
            _ if is_learner => {}
            Err(error) => add(NoStatus::of(error).name(), address, error.message()),
            Ok(status) if !status.ready => add("not_ready", address, &status.problem),
            Ok(status) if status.applied_index.get() < committed => {
                let applied = status.applied_index;
                add(LAGGING, address, &format!("it has applied the log up to {applied}, but {committed} is committed"));
            }
            Ok(_) => {}
        }
        for alarm in node.alarms() {
            add("alarm", address, alarm);
        }
    }
    for voter in members.iter().filter(|member| member.role == MemberRole::Voter) {
        // An endpoint that did not respond has no ID, and is a finding already.
        if !nodes.iter().any(|node| node.id.map_or(node.address == voter.client_address, |id| id == voter.id)) {
            let message = format!("no endpoint leads to voter {}: add one, or omit --only-endpoints", voter.id);
            add("unchecked", Some(&voter.client_address), &message);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use d_engine_client::NodeId;
    use d_engine_proto::v1;

    use super::*;

    /// Node 1 is the leader.
    fn node(id: u32, applied_index: u64) -> Node {
        let role = if id == 1 { v1::NodeRole::Leader } else { v1::NodeRole::Follower };
        let status = v1::StatusResponse { role: role.into(), ready: true, applied_index, ..Default::default() };
        Node { id: Some(NodeId(id)), address: format!("n{id}"), status: Ok(status.into()), load: None }
    }

    #[test]
    fn a_voter_that_lags_or_was_not_asked_is_a_finding_and_a_learner_is_not() {
        let kinds = |second: v1::MemberRole, nodes: &[Node]| {
            let members = [(1, v1::MemberRole::Voter), (2, second)]
                .map(|(id, role)| Member::from(v1::Member { id, role: role.into(), ..Default::default() }));
            findings(&members, nodes, 9).iter().map(|finding| finding.kind).collect::<Vec<_>>().join(" ")
        };
        for (nodes, expected) in [
            (vec![node(1, 12), node(2, 9)], ""),
            (vec![node(1, 9), node(2, 8)], "lagging"),
            (vec![node(1, 9)], "unchecked"),
        ] {
            assert_eq!(kinds(v1::MemberRole::Voter, &nodes), expected);
            assert_eq!(kinds(v1::MemberRole::Learner, &nodes), "");
        }
    }
}
