//! `d-engine kubernetes`: the commands that the pods and the hooks of the Helm chart in `deploy/helm` run.
//!
//! ```text
//! helm install    pods start: the first one bootstraps, the others join                      reconcile
//! helm upgrade    prepare-scale-down    Helm changes the StatefulSet: new pods join          reconcile
//! ```
//!
//! Every command works out what is left to do from the present state, so it can be interrupted and run again.

mod api;
mod authentication;
mod bootstrap;
mod claims;
mod cluster_check;
mod hooks;
mod plan;
mod pod;
mod quota;
mod record;

use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use d_engine_cli_common::members::NoStatus;
use d_engine_common::text;
use futures_util::future::join_all;

use crate::args::{ClientArgs, trimmed, word};
use crate::failure::Failure;
use crate::output;
use crate::runtime::block_on;

/// The port of every pod for clients and peers.
const PORT: u16 = 9081;
/// The most pods that a cluster may have; `values.schema.json` of the chart has the same limit.
const REPLICAS_MAX: u32 = 9;
/// The pause between two looks at a cluster that is not yet as it should be.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Run the node of a pod: bootstrap the cluster if it has never existed, and otherwise join it
    ///
    /// The pod's ordinal plus one is the node ID. Other settings come from D_ENGINE__* variables.
    Server(pod::PodArgs),
    /// Demote the members whose pods are about to be deleted, so that the remaining pods have a quorum by themselves
    PrepareScaleDown(hooks::PrepareArgs),
    /// Wait until every pod is a voter, and remove the members whose pods were deleted
    Reconcile(hooks::ReconcileArgs),
}

pub(crate) fn run(command: KubernetesCommand, args: &ClientArgs) -> Result<(), Failure> {
    match command {
        KubernetesCommand::Server(pod) => pod::run(&pod, args),
        KubernetesCommand::PrepareScaleDown(hook) => block_on(hooks::prepare_scale_down(hook, args)),
        KubernetesCommand::Reconcile(hook) => block_on(hooks::reconcile(hook, args)),
    }
}

/// The pods of a cluster.
#[derive(Clone, Debug, Args)]
struct StatefulSet {
    /// Name of the StatefulSet, of its headless Service and of its ConfigMap
    #[arg(long, value_parser = word())]
    name: String,
    /// Namespace of the StatefulSet
    #[arg(long, value_parser = word())]
    namespace: String,
    /// Number of pods that the cluster should have
    #[arg(long, value_name = "NUMBER", value_parser = trimmed(value_parser!(u32).range(1..=i64::from(REPLICAS_MAX))))]
    replicas: u32,
}

impl StatefulSet {
    /// The name of the pod that runs node `id`, which is at least 1.
    fn pod(&self, id: u32) -> String {
        format!("{}-{}", self.name, id - 1)
    }

    /// The node ID of a pod; `None` if it is not a pod of this StatefulSet.
    fn id_of(&self, pod: &str) -> Option<u32> {
        let ordinal: u32 = pod.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()?;
        ordinal.checked_add(1)
    }

    /// Where peers and the clients of every namespace reach node `id`.
    fn address(&self, id: u32) -> String {
        format!("{}.{}.{}.svc:{PORT}", self.pod(id), self.name, self.namespace)
    }

    /// Asks these nodes for their status, all at once.
    async fn probe(&self, ids: impl Iterator<Item = u32>, args: &ClientArgs) -> Result<Vec<(u32, PodState)>, Failure> {
        let probes = ids.map(async |id| {
            let address = self.address(id);
            // A client for each, because a client rejects every cluster but the first that it has seen.
            let state = match args.client_of(&address)?.status(&address).await {
                Ok(status) if status.ready => PodState::Ready(status.header.cluster_id),
                Ok(status) if status.header.cluster_id == 0 => PodState::Empty,
                Ok(status) => PodState::NotReady(Some(status.header.cluster_id)),
                Err(error) if NoStatus::of(&error) == NoStatus::Unreachable => PodState::Down(error.message().into()),
                // It has rejected this client, so it runs and may have data.
                Err(_) => PodState::NotReady(None),
            };
            Ok::<_, Failure>((id, state))
        });
        join_all(probes).await.into_iter().collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PodState {
    /// It does not, for this reason.
    Down(String),
    /// It belongs to no cluster yet.
    Empty,
    /// It belongs to a cluster, with this ID if it tells, but is not known to be ready.
    NotReady(Option<u64>),
    /// It serves the cluster with this ID.
    Ready(u64),
}

impl PodState {
    fn cluster_id(&self) -> Option<u64> {
        match self {
            Self::Down(_) | Self::Empty => None,
            Self::NotReady(cluster_id) => *cluster_id,
            Self::Ready(cluster_id) => Some(*cluster_id),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Start,
    /// It tries again, for this reason.
    Wait(String),
}

/// Reports on standard error what a command does or waits for, without repeating itself.
#[derive(Default)]
struct Progress {
    last: String,
}

impl Progress {
    fn report(&mut self, state: String) {
        if state != self.last {
            output::message(&text::visible(&state));
            self.last = state;
        }
    }
}

#[cfg(test)]
fn stateful_set(replicas: u32) -> StatefulSet {
    StatefulSet { name: "db".to_owned(), namespace: "shop".to_owned(), replicas }
}
