//! Leases: renewed in batches, and read.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::fields::bytes_len;
use d_engine_proto::v1;
use d_engine_proto::{LeaseId, limits};
use futures_util::future::{BoxFuture, Either, join_all, ready};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::Semaphore;

use super::denials::{KeepAliveDenials, is_for_some_leases};
use crate::clock::milliseconds;
use crate::engine::{Deadline, Engine, EngineError};
use crate::limits::{CALL_TIMEOUT_DEFAULT, KEEP_ALIVES_PER_STREAM_MAX, KEEP_ALIVES_TOGETHER_MAX};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvError, LeaseView, Need, ReadPoint, Store};
use crate::work::{cooperate, deliver};

/// How long a renewal waits for other leases of its stream. Well below etcd's shortest TTL, 2 s.
const BATCH_TIMEOUT: Duration = Duration::from_millis(250);

/// The method in the audit log.
const KEEP_ALIVE: &str = "Lease/KeepAlive";

/// The responses to a batch of renewals: one for each, or an error.
type Batch = Vec<Result<v1::LeaseRenewResponse, EngineError>>;

/// Renews a batch of leases, and returns a result for each, in their order.
type Renew<Lease, Renewed> = fn(Engine, Vec<Lease>, Deadline) -> Renewing<Renewed>;
type Renewing<Renewed> = BoxFuture<'static, Result<Vec<Renewed>, EngineError>>;

impl Engine {
    /// Renews a lease for its full time to live from now on.
    ///
    /// # Errors
    /// As [`put`](Self::put); with the code `LeaseNotFound` when there is no such lease.
    pub async fn renew_lease(
        &self,
        request: v1::LeaseRenewRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseRenewResponse, EngineError> {
        cooperate().await;
        let renewed = self.renew(vec![request.lease], deadline).await?;
        renewed
            .into_iter()
            .find(|renewed| renewed.ttl_ms > 0)
            .ok_or_else(|| KvError::LeaseNotFound { lease: LeaseId(request.lease) }.into())
    }

    /// Renews leases for as long as requests come: one answer for each, in their order; a time to live of 0 means that
    /// there is no such lease, or that the caller may not renew this one of its several leases. Only so many requests are
    /// under way at a time; the others wait in their stream. The answers end with the first error, which also comes when
    /// this node no longer leads.
    pub fn keep_leases<Requests>(
        &self,
        requests: Requests,
    ) -> impl Stream<Item = Result<v1::LeaseRenewResponse, EngineError>> + Send + use<Requests>
    where
        Requests: Stream<Item = v1::LeaseRenewRequest> + Send + 'static,
    {
        let engine = self.clone();
        let (denials, requests) = KeepAliveDenials::follow(requests.map(|request| request.lease));
        // Requests that have arrived by now are renewed, and answered, as one batch.
        let renew = move |leases| engine.clone().renew_batch(leases, denials.clone());
        // The bound counts requests, not batches: leases are still renewed behind a batch that waits for the log.
        let slots = Arc::new(Semaphore::new(KEEP_ALIVES_PER_STREAM_MAX));
        let admitted = requests.ready_chunks(KEEP_ALIVES_TOGETHER_MAX).then(move |requests| {
            let slots = Arc::clone(&slots).acquire_many_owned(u32::try_from(requests.len()).unwrap_or(u32::MAX));
            async move { (requests, slots.await) }
        });
        let renewed = admitted.map(move |(requests, slots)| {
            let batch = renew(requests);
            async move { (batch.await, slots) }
        });
        let answers = Box::pin(renewed.buffered(KEEP_ALIVES_PER_STREAM_MAX).map(|(batch, _slots)| batch));
        let answers = stream::unfold(Some((self.clone(), answers)), |state| async {
            let (engine, mut answers) = state?;
            let mut batch = engine.next_batch(&mut answers).await?;
            let first_error = batch.iter().position(Result::is_err).inspect(|at| batch.truncate(at + 1));
            Some((stream::iter(batch), first_error.is_none().then_some((engine, answers))))
        });
        answers.flatten()
    }

    /// A batch that is denied is renewed lease by lease, since the denial may be due to only one of them.
    async fn renew_batch(self, leases: Vec<u64>, denials: KeepAliveDenials) -> Batch {
        let (engine, denials, deadline) = (&self, &denials, Deadline::now() + CALL_TIMEOUT_DEFAULT);
        let alone = |lease| async move {
            match engine.audit(KEEP_ALIVE, engine.renew(vec![lease], deadline).await) {
                Ok(mut renewed) => renewed.pop().ok_or_else(EngineError::unexpected_reply),
                Err(error) if denials.ends_stream(engine, &error).await => Err(error),
                Err(_) => Ok(v1::LeaseRenewResponse { header: engine.header(engine.revision()), lease, ttl_ms: 0 }),
            }
        };
        match self.renew(leases.clone(), deadline).await {
            Err(error) if is_for_some_leases(engine, &error) => join_all(leases.into_iter().map(alone)).await,
            renewed => match self.audit(KEEP_ALIVE, renewed) {
                Ok(renewed) => renewed.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            },
        }
    }

    /// Renews leases on any member, and yields each with an error or its TTL in milliseconds; 0:
    /// there is no such lease.
    pub(crate) fn keep_leases_anywhere<Leases>(
        &self,
        leases: Leases,
    ) -> impl Stream<Item = (u64, Result<u64, EngineError>)> + Send + use<Leases>
    where
        Leases: Stream<Item = u64> + Send + 'static,
    {
        self.in_batches(leases, |engine, leases, deadline| {
            async move { engine.renew_anywhere(leases, deadline).await }.boxed()
        })
    }

    /// Renews leases and checks their [holders](super::holders), on any member. A denial is a result, and no error.
    pub(crate) fn keep_holders<Renewals>(
        &self,
        renewals: Renewals,
    ) -> impl Stream<Item = Result<v1::RenewalResult, EngineError>> + Send + use<Renewals>
    where
        Renewals: Stream<Item = v1::Renewal> + Send + 'static,
    {
        let engine = self.clone();
        let results =
            self.in_batches(renewals, |engine, batch, deadline| engine.renew_holders_anywhere(batch, deadline).boxed());
        results.map(move |(renewal, result)| match engine.audit(KEEP_ALIVE, result) {
            Err(error) if is_for_some_leases(&engine, &error) => {
                Ok(v1::RenewalResult { id: renewal.id, denied: true, ..Default::default() })
            }
            result => result,
        })
    }

    /// Renews the leases that have arrived as one batch, and yields each with its result.
    ///
    /// Results keep the order of the requests, unless a batch takes longer than [`BATCH_TIMEOUT`]. Its leases are then
    /// renewed one by one, because clients give up a lease whose response is late. So are those of a batch that is
    /// denied, which may be due to only one of them.
    fn in_batches<Leases, Lease, Renewed>(
        &self,
        leases: Leases,
        renew: Renew<Lease, Renewed>,
    ) -> impl Stream<Item = (Lease, Result<Renewed, EngineError>)> + Send + use<Leases, Lease, Renewed>
    where
        Leases: Stream<Item = Lease> + Send + 'static,
        Lease: Clone + Send + 'static,
        Renewed: Send + 'static,
    {
        let engine = self.clone();
        let batches = leases.ready_chunks(KEEP_ALIVES_TOGETHER_MAX).map(move |mut leases| {
            // Most clients have one lease, and thousands of them may wait for a leader.
            leases.shrink_to_fit();
            let (engine, deadline) = (engine.clone(), Deadline::now() + CALL_TIMEOUT_DEFAULT);
            async move {
                let mut batch = renew(engine.clone(), leases.clone(), deadline);
                let done = |lease, renewed| Either::Left(ready((lease, renewed)));
                let responses: Vec<_> = match tokio::time::timeout(BATCH_TIMEOUT, &mut batch).await {
                    Ok(Ok(all)) => leases.into_iter().zip(all).map(|(lease, one)| done(lease, Ok(one))).collect(),
                    Ok(Err(error)) if !is_for_some_leases(&engine, &error) => {
                        leases.into_iter().map(|lease| done(lease, Err(error.clone()))).collect()
                    }
                    // Sending it again would only add to the load of a slow leader.
                    Err(_) if leases.len() == 1 => vec![Either::Right(only_result(leases.remove(0), batch))],
                    Ok(Err(_)) | Err(_) => {
                        let alone =
                            |lease: Lease| only_result(lease.clone(), renew(engine.clone(), vec![lease], deadline));
                        leases.into_iter().map(alone).map(Either::Right).collect()
                    }
                };
                stream::iter(responses)
            }
        });
        let responses = batches.buffered(KEEP_ALIVES_PER_STREAM_MAX / KEEP_ALIVES_TOGETHER_MAX).flatten();
        responses.buffer_unordered(KEEP_ALIVES_PER_STREAM_MAX)
    }

    async fn next_batch<Answers>(&self, answers: &mut Pin<Box<Answers>>) -> Option<Batch>
    where
        Answers: Stream<Item = Batch>,
    {
        let mut reigning = self.inner.consensus.reigning();
        tokio::select! {
            biased;
            batch = answers.next() => batch,
            _ = reigning.wait_for(|reigning| !reigning) => Some(vec![Err(self.not_leading())]),
        }
    }

    /// How long a lease has left, and its keys.
    ///
    /// # Errors
    /// As [`get`](Self::get); with the code `LeaseNotFound` when there is no such lease.
    pub async fn lease_time_to_live(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        deliver(self.time_to_live(request, limits::ANSWER_BYTES_MAX, deadline).await).await
    }

    /// As [`lease_time_to_live`](Self::lease_time_to_live), with at most `bytes_max` bytes of keys.
    pub(in crate::engine) async fn time_to_live(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        bytes_max: u64,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        let (store, now) = self.current_store(request.read, deadline).await?;
        // The caller's token may have been revoked while the read waited.
        self.permit_need(Need::Name)?;
        let id = LeaseId(request.lease);
        let lease = store.lease(id).ok_or(KvError::LeaseNotFound { lease: id })?;
        let mut keys = Vec::new();
        if request.keys {
            let mut bytes = 0;
            for key in lease.keys() {
                bytes += bytes_len(key.len());
                if bytes as u64 > bytes_max {
                    return Err(KvError::AnswerTooLarge.into());
                }
                keys.push(key.clone());
            }
        }
        let summary = self.summary(&lease, now);
        let response = v1::LeaseTimeToLiveResponse {
            header: self.header(store.revision()),
            lease: summary.lease,
            ttl_ms: summary.ttl_ms,
            remaining_ms: summary.remaining_ms,
            key_count: summary.key_count,
            keys,
        };
        self.permit_lease_keys(&response).map(|()| response)
    }

    /// The leases that were granted, up to a page of them.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn leases(
        &self,
        request: v1::LeaseListRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseListResponse, EngineError> {
        cooperate().await;
        let (store, now) = self.current_store(request.read, deadline).await?;
        let page = match request.limit {
            0 => limits::LEASE_PAGE_MAX,
            limit => limit.min(limits::LEASE_PAGE_MAX),
        };
        let mut found = store.leases(LeaseId(request.after));
        let page = usize::try_from(page).unwrap_or(usize::MAX);
        let leases: Vec<_> = found.by_ref().take(page).map(|lease| self.summary(&lease, now)).collect();
        self.permit_leases(&store, &leases.iter().map(|lease| LeaseId(lease.lease)).collect::<Vec<_>>())?;
        Ok(v1::LeaseListResponse { header: self.header(store.revision()), leases, more: found.next().is_some() })
    }

    /// The current store, after the read barrier, and its store time: the leader's, or that of the last entry applied.
    async fn current_store(
        &self,
        options: Option<v1::ReadOptions>,
        deadline: Deadline,
    ) -> Result<(Arc<Store>, StoreTime), EngineError> {
        let options = options.unwrap_or_default();
        if options.revision != 0 {
            return Err(KvError::PastLeases.into());
        }
        match self.read_point(self.policy(options.consistency())?, options, deadline).await? {
            (ReadPoint::Current(store), read_time) => {
                let applied = StoreTime(store.state().store_time);
                let now = read_time.or_else(|| self.inner.consensus.store_time()).unwrap_or_default();
                Ok((store, now.max(applied)))
            }
            (ReadPoint::Past(_), _) => Err(KvError::PastLeases.into()),
        }
    }

    fn summary(&self, lease: &LeaseView<'_>, now: StoreTime) -> v1::LeaseSummary {
        v1::LeaseSummary {
            lease: lease.id.get(),
            ttl_ms: milliseconds(lease.ttl),
            remaining_ms: milliseconds(self.inner.lease_keeper.deadline(lease).0.saturating_sub(now.0)),
            key_count: lease.key_count,
        }
    }
}

/// The result of a batch of one lease.
async fn only_result<Lease, Renewed>(lease: Lease, batch: Renewing<Renewed>) -> (Lease, Result<Renewed, EngineError>) {
    (lease, batch.await.and_then(|mut results| results.pop().ok_or_else(EngineError::unexpected_reply)))
}
