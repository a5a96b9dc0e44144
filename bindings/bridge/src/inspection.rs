//! Reads for probes and admin services: readiness, the claimants of a lock, and the last runs of jobs.

use d_engine_client::{Client, ErrorKind, LeaseId, RunRecord};

use crate::messages::{Claim, ClientReply, Job, Jobs, ListJobs, LockClaimant, LockStatus, MissedRun, Readiness};
use crate::once::{run, unix_ms};
use crate::resources::ResourceError;

pub(crate) async fn readiness(client: &Client) -> Result<ClientReply, ResourceError> {
    let d_engine_client::Readiness { ready, reason, error, .. } = client.readiness().await;
    match error {
        Some(error) if error.kind() == ErrorKind::Cancelled => Err(error.into()),
        _ => Ok(ClientReply::Readiness(Readiness { ready, reason })),
    }
}

pub(crate) async fn lock_status(client: &Client, Claim { name, .. }: Claim) -> Result<ClientReply, ResourceError> {
    let status = client.lock(name).status().await?;
    let [holders, waiters] = [status.holders, status.waiters].map(|all| all.into_iter().map(claimant).collect());
    Ok(ClientReply::LockStatus(LockStatus { holders, waiters }))
}

fn claimant(claimant: d_engine_client::LockClaimant) -> LockClaimant {
    LockClaimant {
        key: claimant.key,
        lease: claimant.lease.map_or(0, LeaseId::get),
        epoch: claimant.token.epoch.get(),
        revision: claimant.token.revision.get(),
        permits: claimant.permits,
        description: String::from_utf8_lossy(&claimant.description).into_owned(),
    }
}

pub(crate) async fn jobs(client: &Client, ListJobs { prefix }: ListJobs) -> Result<ClientReply, ResourceError> {
    let prefix =
        str::from_utf8(&prefix).map_err(|_| ResourceError::Invalid("the prefix of the jobs is not valid UTF-8"))?;
    let jobs = client.jobs(prefix).await?.into_iter().map(|(name, record)| job(name, &record)).collect();
    Ok(ClientReply::Jobs(Jobs { jobs }))
}

fn job(name: String, record: &RunRecord) -> Job {
    let missed = record.missed.iter();
    let missed =
        missed.map(|(time, reason)| MissedRun { scheduled_ms: unix_ms(*time), reason: reason.name().to_owned() });
    let last_success_ms = record.last_success.map_or(0, unix_ms);
    Job { name, last_run: Some(run(record)), last_success_ms, missed: missed.collect() }
}
