//! Renewals of client leases. The [`Lessor`](super::keeper) confirms most renewals without a log entry. A renewal goes
//! through the log in these cases:
//!
//! - It is the lease's first renewal.
//! - The lease is implicit (a put with a TTL created it). Such a lease is never kept.
//! - The lease is unknown or past its deadline, or a revocation of it is in the log but not applied yet.
//! - This node's leader lease is not valid.
//!
//! Renewals that wait for the log, from any stream or request, are batched into one command.
//!
//! Batching never waits for more renewals to arrive: an idle node proposes a renewal at once, and a busy node batches
//! the renewals that arrive while earlier commands are in flight.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::BytesMut;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply};
use futures_util::future::try_join;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::consensus::{FatalError, PendingProposal, ProposeError};
use crate::engine::write::admission::WriteSource;
use crate::engine::{Deadline, Engine, EngineError, Inner, timeout_with_unknown_outcome};
use crate::limits::{CALL_TIMEOUT_MAX, RENEWALS_IN_FLIGHT_MAX, RENEWALS_PER_COMMAND_MAX, RENEWALS_WAITING_MAX};
use crate::metrics::Metrics;

const TASK_NAME: &str = "lease renewal";

/// How long a committed renewal waits to be applied, before the leader responds from its memory instead.
const APPLY_TIMEOUT: Duration = Duration::from_millis(50);

/// The TTLs of the renewed leases, in milliseconds.
type RenewalOutcome = Result<Vec<u64>, EngineError>;

pub(in crate::engine) struct RenewalQueue {
    queue: mpsc::Sender<Renewal>,
    metrics: Arc<Metrics>,
}

/// Leases that one caller renews together, at most [`RENEWALS_PER_COMMAND_MAX`].
struct Renewal {
    leases: Vec<u64>,
    sender: oneshot::Sender<RenewalOutcome>,
}

impl RenewalQueue {
    pub(in crate::engine) fn start(
        engine: Weak<Inner>,
        metrics: Arc<Metrics>,
        fatal_error: &FatalError,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(RENEWALS_WAITING_MAX);
        tasks.spawn(fatal_error.guard(TASK_NAME, batch_renewals(engine, waiting)));
        Self { queue, metrics }
    }
}

impl Engine {
    /// The leader's part of [`renew`](Self::renew). Returns the TTL of each lease in milliseconds, or 0 if there is no
    /// such lease. Renewing is idempotent.
    pub(in crate::engine) async fn renew_as_leader(&self, leases: &[u64], deadline: Deadline) -> RenewalOutcome {
        // Only a leader with a valid leader lease, or whose leadership a quorum has just confirmed, is sure to have
        // current permissions, so a denial on any other member becomes a redirect.
        let check_permissions = || self.authorize_lease_renewal(leases).map(drop);
        self.redirect_to_leader_if_denied(self.authorize_as_confirmed_leader(deadline, check_permissions).await)?;
        #[cfg(simulation)]
        crate::work::SIMULATION_HOOKS.get().inspect(|hooks| (hooks.on_renewal)(leases));
        self.inner.renewal_queue.metrics.leases_renewed(leases.len());
        // Here 0 means that the lease has to go through the log.
        let mut ttls_ms = self.inner.lessor.renew(leases);
        let needing_log = leases.iter().zip(&mut ttls_ms).filter(|(_, ttl_ms)| **ttl_ms == 0);
        let (late, on_time): (Vec<_>, Vec<_>) =
            needing_log.partition(|(lease, _)| self.inner.lessor.is_expired(**lease));
        // A late renewal, whose lease is past its deadline, must not revive the lease, so it waits until the expiry is
        // applied. A renewal that is on time does not wait for the expiry of other leases.
        let renew_late = async {
            if !late.is_empty() {
                self.wait_for_due_expiries(deadline).await?;
            }
            self.renew_by_log(late, deadline).await
        };
        try_join(self.renew_by_log(on_time, deadline), renew_late).await?;
        Ok(ttls_ms)
    }

    /// Renews each lease through the log, and writes its TTL in milliseconds to the second element of its pair.
    async fn renew_by_log(&self, lease_ttls: Vec<(&u64, &mut u64)>, deadline: Deadline) -> Result<(), EngineError> {
        if lease_ttls.is_empty() {
            return Ok(());
        }
        let leases = lease_ttls.iter().map(|(lease, _)| **lease).collect();
        let (sender, response) = oneshot::channel();
        let renewing = async {
            // While the queue is full this waits, and with it the stream that the renewal came from.
            let queued = self.inner.renewal_queue.queue.send(Renewal { leases, sender }).await;
            queued.map_err(|_| self.unavailable("it is shutting down"))?;
            response.await.unwrap_or(Err(EngineError::Stopped))
        };
        let new_ttls_ms = tokio::time::timeout_at(deadline, renewing).await.map_err(|_| renewal_timeout_error())??;
        lease_ttls.into_iter().zip(new_ttls_ms).for_each(|((_, ttl_ms), new_ttl_ms)| *ttl_ms = new_ttl_ms);
        Ok(())
    }

    /// Proposes one command for all `renewals`, and responds to their callers. `leases` is the concatenation of their
    /// leases. `slot` is one of the `RENEWALS_IN_FLIGHT_MAX` permits for a command in flight.
    async fn renew_batch(&self, renewals: Vec<Renewal>, leases: Vec<u64>, slot: OwnedSemaphorePermit) {
        let lessor = &self.inner.lessor;
        // This must precede the command, which marks the leases as kept.
        let first_renewals = lessor.find_first_renewals(&leases);
        let command = Command::LeaseRenewals(v1::LeaseRenewals { leases, kept: true });
        // Each caller's leases and its response channel, which becomes `None` if the caller gets an early response.
        let mut callers: Vec<_> = renewals.into_iter().map(|renewal| (renewal.leases, Some(renewal.sender))).collect();
        let renewing = async {
            // The command originates on this node, and is not forwarded if the node has lost leadership. It combines
            // many requests, so it has no trace context, and the cell that would receive its audit event is discarded.
            let source = WriteSource::Caller {
                forwards: false,
                trace: None,
                audit: &OnceLock::new(),
                buffer: &mut BytesMut::new(),
            };
            let PendingProposal { committed, mut answer } = self.propose_renewals(self.admit(command.into(), source)?);
            let is_committed = committed.await.is_ok();
            if let Some(first_renewals) = first_renewals.filter(|_| is_committed) {
                // This is only a shortcut: without it, these leases are renewed in memory once the command is applied.
                lessor.keep_before_apply(first_renewals);
            }
            let applied = tokio::time::timeout(APPLY_TIMEOUT, &mut answer).await;
            // The slot is released only after this wait, so that few entries pile up while the state machine is busy.
            drop(slot);
            let applied = match applied {
                Ok(applied) => applied,
                Err(_) => {
                    // The state machine is busy. Respond now to each caller whose leases can all be renewed in memory.
                    for (leases, caller) in &mut callers {
                        let ttls_ms = lessor.renew(leases);
                        let all_renewed = !ttls_ms.contains(&0);
                        if let Some(caller) = caller.take_if(|_| all_renewed) {
                            // The caller may have stopped waiting, here and below.
                            let _ = caller.send(Ok(ttls_ms));
                        }
                    }
                    answer.await
                }
            };
            let reply = applied.unwrap_or(Err(ProposeError::Stopped)).map_err(|error| self.propose_error(error))?;
            match self.decode_command_reply(reply)? {
                (_, Reply::LeaseRenewed(renewed)) => Ok(renewed.ttl_ms),
                _ => Err(EngineError::unexpected_reply()),
            }
        };
        // This timeout is longer than that of the callers. Once the commit completes, the leader renews these leases in
        // memory; giving up earlier would make their next renewals wait for a slow commit again.
        let outcome = tokio::time::timeout(CALL_TIMEOUT_MAX, renewing).await;
        let mut ttls_ms = outcome.unwrap_or_else(|_| Err(renewal_timeout_error())).map(Vec::into_iter);
        for (leases, caller) in callers {
            // The reply has one TTL per lease, in order, so each caller takes the next `leases.len()` of them.
            let caller_ttls_ms =
                ttls_ms.as_mut().map(|all| all.take(leases.len()).collect()).map_err(|error| error.clone());
            let _ = caller.map(|caller| caller.send(caller_ttls_ms));
        }
    }
}

fn renewal_timeout_error() -> EngineError {
    timeout_with_unknown_outcome("the lease renewal to be committed")
}

/// Batches the queued renewals into commands. Ends when the engine is gone.
async fn batch_renewals(engine: Weak<Inner>, mut waiting: mpsc::Receiver<Renewal>) {
    let in_flight = Arc::new(Semaphore::new(RENEWALS_IN_FLIGHT_MAX));
    // The renewal that did not fit into the last command.
    let mut held_back = None;
    loop {
        // Acquire the slot before taking renewals from the queue, so that all renewals that arrive while every slot is
        // taken join the batch.
        let Ok(slot) = in_flight.clone().acquire_owned().await else { return };
        let first = match held_back.take() {
            Some(renewal) => renewal,
            None => match waiting.recv().await {
                Some(renewal) => renewal,
                None => return,
            },
        };
        let (mut renewals, mut leases) = (Vec::new(), Vec::new());
        let mut next = Some(first);
        while let Some(renewal) = next.take() {
            if leases.len() + renewal.leases.len() > RENEWALS_PER_COMMAND_MAX {
                held_back = Some(renewal);
                break;
            }
            let is_caller_waiting = !renewal.sender.is_closed();
            if is_caller_waiting {
                leases.extend_from_slice(&renewal.leases);
                renewals.push(renewal);
            }
            next = waiting.try_recv().ok();
        }
        let Some(inner) = engine.upgrade() else { return };
        if renewals.is_empty() {
            continue;
        }
        // The slots bound how many of these tasks wait for a commit, and the timeout how long they wait afterwards.
        let fatal_error = inner.consensus.fatal_error().clone();
        tokio::spawn(fatal_error.guard(TASK_NAME, async move {
            // Each renewal was authorized before it was queued.
            Engine::from_inner(inner).renew_batch(renewals, leases, slot).await;
        }));
    }
}
