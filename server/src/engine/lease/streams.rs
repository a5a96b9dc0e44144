//! The streams on which clients renew leases. All APIs share one loop, [`Engine::renew_stream`].

use std::time::Duration;

use d_engine_proto::v1;
use futures_util::future::{Either, ready};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::time::Instant;

use super::denials::{KeepAliveDenials, is_per_lease_denial};
use super::holders::renewal_without_holder;
use crate::engine::write::OnFollower;
use crate::engine::{Engine, EngineError};
use crate::limits::{CALL_TIMEOUT_DEFAULT, KEEP_ALIVES_PER_STREAM_MAX, KEEP_ALIVES_TOGETHER_MAX};

/// How long a batch of renewals may take before its leases are renewed one by one. This is well below etcd's shortest
/// TTL, 2 s.
const BATCH_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepAliveApi {
    /// `Lease/KeepAlive`: served by any member, and strictly in the order of the requests.
    Native,
    /// As `Native`, for a caller that wants no forwarding: served only by the leader.
    NativeOnLeader,
    /// etcd's `LeaseKeepAlive`: served by any member.
    Etcd,
    /// `Control/Exchange`, the control stream, whose renewals also check that a client still holds its lock. It is
    /// served by any member, which forwards the renewals of all its clients together.
    Control,
}

impl Engine {
    /// Renews leases for as long as requests come, with one response for each request, in order. A TTL of 0 means that
    /// there is no such lease, or, on a stream with several leases, that the caller may not renew this lease. The
    /// number of requests in flight is limited; the others wait in their stream. The responses end with the first
    /// error. If this node loses leadership, that is an error too.
    pub fn keep_leases<Requests>(
        &self,
        requests: Requests,
    ) -> impl Stream<Item = Result<v1::LeaseRenewResponse, EngineError>> + Send + use<Requests>
    where
        Requests: Stream<Item = v1::LeaseRenewRequest> + Send + 'static,
    {
        let responses =
            self.clone().keep_alive(KeepAliveApi::NativeOnLeader, requests.map(|request| request.lease)).boxed();
        stream::try_unfold((self.clone(), responses), |(engine, mut responses)| async {
            let mut is_leading = engine.inner.consensus.leading_changes();
            let response = tokio::select! {
                biased;
                response = responses.next() => response.transpose()?,
                _ = is_leading.wait_for(|is_leading| !is_leading) => return Err(engine.not_confirmed_leader_error()),
            };
            Ok(response.map(|response| (response, (engine, responses))))
        })
    }

    /// Serves a keep-alive RPC whose responses cannot carry an error for a single lease. If the caller [lacks the
    /// permission](super::denials) for one of several leases on the stream, that lease gets the TTL 0. Any other error
    /// ends the stream.
    pub(crate) fn keep_alive(
        self,
        api: KeepAliveApi,
        leases: impl Stream<Item = u64> + Send + 'static,
    ) -> impl Stream<Item = Result<v1::LeaseRenewResponse, EngineError>> + Send {
        let (denials, leases) = KeepAliveDenials::track_leases(leases);
        let responses =
            self.clone().renew_stream(api, leases.map(renewal_without_holder)).map(move |(lease, result)| {
                let (engine, denials) = (self.clone(), denials.clone());
                async move {
                    match result {
                        Err(error) if denials.ends_stream(&engine, &error).await => Err(error),
                        // An error that gets here is a denial of this lease alone, and becomes the TTL 0.
                        result => Ok(engine.renew_response(lease, result.map_or(0, |result| result.ttl_ms))),
                    }
                }
            });
        // After a denial, `ends_stream` waits briefly to see whether the stream has other leases, so further requests
        // must be read meanwhile.
        responses.buffered(KEEP_ALIVES_TOGETHER_MAX)
    }

    /// Serves the control stream, on which the denial of one lease is reported in that lease's result, and does not end
    /// the stream.
    pub(crate) fn serve_lease_keep_alives(
        self,
        renewals: impl Stream<Item = v1::Renewal> + Send + 'static,
    ) -> impl Stream<Item = Result<v1::RenewalResult, EngineError>> + Send {
        self.clone().renew_stream(KeepAliveApi::Control, renewals).map(move |(id, result)| match result {
            Err(error) if is_per_lease_denial(&self, &error) => {
                Ok(v1::RenewalResult { id, denied: true, ..Default::default() })
            }
            result => result,
        })
    }

    /// Combines the renewals that have arrived into one batch, and yields the ID of each renewal with its result.
    ///
    /// If a batch takes longer than [`BATCH_TIMEOUT`], its leases are renewed one by one, and their results may
    /// overtake each other. Clients give up a lease whose response is late, so one slow lease must not delay the rest.
    /// A batch that is denied is split up too, because the denial may be due to only one of its leases.
    fn renew_stream(
        self,
        api: KeepAliveApi,
        renewals: impl Stream<Item = v1::Renewal> + Send + 'static,
    ) -> impl Stream<Item = (u64, Result<v1::RenewalResult, EngineError>)> + Send {
        let on_follower =
            if api == KeepAliveApi::NativeOnLeader { OnFollower::Redirect } else { OnFollower::ForwardAndRetry };
        let renew = move |engine: Self, batch: Vec<v1::Renewal>, deadline| async move {
            if api == KeepAliveApi::Control {
                engine.wait_for_next_batch(&batch).await;
            }
            engine.renew(batch, on_follower, deadline).await
        };
        let engine = self.clone();
        let batches = renewals.ready_chunks(KEEP_ALIVES_TOGETHER_MAX).map(move |mut batch| {
            // Free the batch's unused capacity: most clients have one lease, and thousands of clients may wait for a
            // leader.
            batch.shrink_to_fit();
            let (engine, deadline) = (engine.clone(), Instant::now() + CALL_TIMEOUT_DEFAULT);
            async move {
                let start = |batch| renew(engine.clone(), batch, deadline).boxed();
                let mut renewing = start(batch.clone());
                // Each renewal becomes a future of its result: either ready now, or renewed in a batch of its own.
                let finished = |id, result| Either::Left(ready((id, result)));
                let pending = |id, renewing| Either::Right(only_result(id, renewing));
                let results: Vec<_> = match tokio::time::timeout(BATCH_TIMEOUT, &mut renewing).await {
                    Ok(Ok(results)) => results.into_iter().map(|result| finished(result.id, Ok(result))).collect(),
                    Ok(Err(error)) if !is_per_lease_denial(&engine, &error) => {
                        batch.into_iter().map(|renewal| finished(renewal.id, Err(error.clone()))).collect()
                    }
                    // Keep waiting for a single renewal: sending it again would only add to the load of a slow leader.
                    Err(_) if batch.len() == 1 => vec![pending(batch.remove(0).id, renewing)],
                    // The batch was denied or timed out: renew each of its leases alone.
                    Ok(Err(_)) | Err(_) => batch.into_iter().map(|item| pending(item.id, start(vec![item]))).collect(),
                };
                stream::iter(results)
            }
        });
        let batches_in_flight_max = KEEP_ALIVES_PER_STREAM_MAX / KEEP_ALIVES_TOGETHER_MAX;
        let results = batches.buffered(batches_in_flight_max).flatten();
        // Only the native API promises responses in the order of the requests.
        let results = if matches!(api, KeepAliveApi::Native | KeepAliveApi::NativeOnLeader) {
            results.buffered(KEEP_ALIVES_PER_STREAM_MAX).boxed()
        } else {
            results.buffer_unordered(KEEP_ALIVES_PER_STREAM_MAX).boxed()
        };
        results.map(move |(id, result)| (id, self.audit_result("Lease/KeepAlive", result)))
    }
}

async fn only_result(
    id: u64,
    batch: impl Future<Output = Result<Vec<v1::RenewalResult>, EngineError>>,
) -> (u64, Result<v1::RenewalResult, EngineError>) {
    (id, batch.await.and_then(|mut results| results.pop().ok_or_else(EngineError::unexpected_reply)))
}
