//! The Jobs that run before and after Helm changes the pods. They carry out a [`Plan`], and retry until a deadline.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{Client, MemberRole, Members, NodeId};
use d_engine_common::text::parse_duration;

use super::authentication::{self, RootPasswordArgs};
use super::plan::{Observation, Phase, Plan, Role, Step};
use super::record::{self, ConfigMapRecord, Record};
use super::{PAUSE, Progress, REPLICAS_MAX, StatefulSet};
use crate::args::{ClientArgs, trimmed};
use crate::failure::{Failure, UnlessEnded};
use crate::output;

#[derive(Debug, Args)]
struct HookArgs {
    #[command(flatten)]
    set: StatefulSet,
    /// Fail if the work is not done after this time
    #[arg(long, value_name = "DURATION", default_value = "4m", value_parser = parse_duration)]
    deadline: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct PrepareArgs {
    #[command(flatten)]
    hook: HookArgs,
    /// Number of pods of the installed release; unless it is more than --replicas, the command does nothing
    #[arg(long, value_name = "NUMBER", env = "INSTALLED_REPLICAS", hide_env_values = true)]
    #[arg(value_parser = trimmed(value_parser!(u32).range(1..=i64::from(REPLICAS_MAX))))]
    installed_replicas: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct ReconcileArgs {
    #[command(flatten)]
    hook: HookArgs,
    #[command(flatten)]
    root_password: RootPasswordArgs,
}

/// Does not contact the cluster unless it shrinks. So an upgrade can repair a cluster that is down, and Argo CD, which
/// runs this hook before the first sync too, can install one.
pub(super) async fn prepare_scale_down(prepare: PrepareArgs, args: &ClientArgs) -> Result<(), Failure> {
    let set = &prepare.hook.set;
    let Some(installed) = prepare.installed_replicas.filter(|installed| *installed > set.replicas) else {
        return output::line("no pod is about to be deleted");
    };
    let mut plan = Plan::new(set, Phase::BeforePodsChange);
    retry(prepare.hook.deadline, async || {
        let (leader, members) = find_leader(args).await?;
        advance(&mut plan, set, installed, (&leader, &members), args).await
    })
    .await?;
    output::line("the pods that are about to be deleted no longer vote")
}

pub(super) async fn reconcile(reconcile: ReconcileArgs, args: &ClientArgs) -> Result<(), Failure> {
    let set = &reconcile.hook.set;
    let (record, root_password) = (ConfigMapRecord::of(set)?, reconcile.root_password.read()?);
    let mut plan = Plan::new(set, Phase::AfterPodsChange);
    let mut is_recorded = false;
    retry(reconcile.hook.deadline, async || {
        let (leader, members) = find_leader(args).await?;
        // The pods may have started while the Kubernetes API was down, or before an earlier release's record was deleted.
        if !is_recorded {
            record.replace(&record::format_id(members.header.cluster_id)).await?;
            is_recorded = true;
        }
        if let Some(password) = &root_password {
            authentication::enable(&leader, password).await?;
        }
        advance(&mut plan, set, set.replicas, (&leader, &members), args).await
    })
    .await?;
    output::line("every pod is a voter")
}

/// Repeats `attempt` until it returns `None`; otherwise it returns what it did or waits for.
async fn retry(
    deadline: Duration,
    mut attempt: impl AsyncFnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let mut progress = Progress::default();
    let attempts = async {
        loop {
            match attempt().await {
                Ok(None) => return Ok(()),
                Ok(Some(state)) => progress.report(state),
                Err(failure @ Failure::Usage(_)) => return Err(failure),
                Err(failure) => progress.report(failure.to_string()),
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    // As the first process of a container, this one would otherwise ignore SIGTERM.
    let ended = tokio::time::timeout(deadline, EndSignals::listen()?.unless_ended(attempts)).await;
    ended.unwrap_or_else(|_| {
        let last = if progress.last.is_empty() { "the cluster does not respond" } else { &progress.last };
        Err(Failure::Unhealthy(format!(
            "not done after {}: {last}. Check the logs of the pods, and run the same Helm command again",
            format_duration(deadline)
        )))
    })
}

/// A client of the leader, and the members as the leader knows them: a follower's list may be stale.
async fn find_leader(args: &ClientArgs) -> Result<(Client, Members), Failure> {
    let no_leader = || Failure::Unhealthy("waiting for a leader".to_owned());
    let leader = args.client()?.members().await?.leader.ok_or_else(no_leader)?;
    let client = args.client_of(&leader.client_address)?;
    // A linearizable read, which a deposed leader cannot serve from its own state.
    client.access(None).await?;
    let members = client.members().await?;
    let leads = members.leader.as_ref().is_some_and(|leader| leader.id == members.header.node_id);
    if leads { Ok((client, members)) } else { Err(no_leader()) }
}

/// Takes the next step, and describes it; `None` if none is left. Up to `pods` pods may exist besides the members.
async fn advance(
    plan: &mut Plan<'_>,
    set: &StatefulSet,
    pods: u32,
    (leader, members): (&Client, &Members),
    args: &ClientArgs,
) -> Result<Option<String>, Failure> {
    let own = members.members.iter().filter(|member| member.peer_address == set.address(member.id.get()));
    let roles = own.clone().map(|member| {
        let role = match member.role {
            MemberRole::Voter => Role::Voter,
            _ if member.promotable => Role::CatchingUp,
            _ => Role::Demoted,
        };
        (member.id.get(), role)
    });
    let ids: BTreeSet<u32> = own.map(|member| member.id.get()).chain(1..=pods).collect();
    let seen = Observation {
        leader: members.header.node_id.get(),
        members: roles.collect(),
        pods: set.probe(ids.into_iter(), args).await?.into_iter().collect(),
    };
    let (id, done) = match plan.next(&seen) {
        Step::Done => return Ok(None),
        Step::Wait(condition) => return Ok(Some(format!("waiting for {condition}"))),
        Step::Promote(id) => leader.promote_member(NodeId(id)).await.map(|_| (id, "promoted")),
        Step::TransferTo(id) => leader.transfer_leadership().to(NodeId(id)).await.map(|_| (id, "made the leader")),
        Step::Demote(id) => leader.demote_member(NodeId(id)).await.map(|_| (id, "demoted")),
        Step::Remove(id) => leader.remove_member(NodeId(id)).await.map(|_| (id, "removed")),
    }?;
    Ok(Some(format!("member {id} (pod {}) was {done}", set.pod(id))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hook_retries_failures_and_reports_the_last_at_its_deadline() {
        let failure = || Failure::Stopped("no quorum".to_owned());
        let mut results = vec![Ok(None), Ok(Some("demoted".to_owned())), Err(failure())];
        retry(Duration::from_secs(60), async || results.pop().unwrap()).await.unwrap();
        assert!(results.is_empty());

        let failed = retry(Duration::from_secs(60), async || Err(failure())).await.unwrap_err();
        assert!(failed.to_string().starts_with("not done after 1m: no quorum."), "{failed}");
    }
}
