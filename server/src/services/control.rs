//! `d_engine.v1.Control`: the stream on which a client renews its leases, and is notified of leader and membership
//! changes.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::v1;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use prost::Message;
use tokio::sync::{Notify, watch};
use tonic::{Request, Response, Status, Streaming};

use super::dispatcher::Dispatcher;
use super::error::to_status;
use super::throttle::ReconnectLimiter;
use crate::consensus::{LeaderInfo, Membership};
use crate::engine::{Engine, EngineError};
use crate::limits::KEEP_ALIVES_TOGETHER_MAX;

const METHOD: &str = "Control/Exchange";

pub(super) fn serve(
    dispatcher: &Dispatcher,
    request: Request<Streaming<Bytes>>,
) -> Response<impl Stream<Item = Result<Vec<u8>, Status>> + use<>> {
    let (engine, pinged) = (dispatcher.authenticator.engine_for_caller(&request), Arc::new(Notify::new()));
    // An unreadable request ends the stream: the client has disconnected, or the request is malformed.
    let decode = |request: Result<Bytes, Status>| v1::ControlRequest::decode(request.ok()?).ok();
    let pinged_sender = Arc::clone(&pinged);
    let renewals = request.into_inner().scan((), move |(), request| ready(decode(request))).flat_map(move |request| {
        // A request without renewals is a ping, whose response lists the members.
        if request.renewals.is_empty() {
            pinged_sender.notify_one();
        }
        stream::iter(request.renewals)
    });
    let (mut leader, mut members) = (engine.consensus().leader_changes(), engine.consensus().membership_changes());
    leader.mark_unchanged();
    members.mark_unchanged();
    let results =
        engine.clone().serve_lease_keep_alives(renewals).ready_chunks(KEEP_ALIVES_TOGETHER_MAX).fuse().boxed();
    let (draining, limiter) = (dispatcher.draining.clone(), dispatcher.authenticator.cluster_change_limiter().clone());
    let control = ControlStream { engine, results, pinged, leader, members, draining, limiter };
    Response::new(stream::try_unfold(control, |mut control| async move {
        let response = control.next().await.map_err(to_status)?;
        Ok(response.map(|response| (response.encode_to_vec(), control)))
    }))
}

struct ControlStream {
    engine: Engine,
    results: BoxStream<'static, Vec<Result<v1::RenewalResult, EngineError>>>,
    /// Notified when the client sends a ping.
    pinged: Arc<Notify>,
    leader: watch::Receiver<Option<LeaderInfo>>,
    members: watch::Receiver<Membership>,
    /// Becomes true when the server starts to shut down.
    draining: watch::Receiver<bool>,
    limiter: ReconnectLimiter,
}

impl ControlStream {
    /// The next response; `None` once the client has closed its side and has all responses.
    async fn next(&mut self) -> Result<Option<v1::ControlResponse>, EngineError> {
        let is_running = tokio::select! {
            biased;
            () = self.draining.wait_for(|draining| *draining).map(drop) => false,
            () = self.pinged.notified() => return announcement(&self.engine).map(Some),
            changed = self.leader.changed() => changed.is_ok(),
            changed = self.members.changed() => changed.is_ok(),
            results = self.results.next() => {
                let Some(results) = results else {
                    // The client has closed its side. A last ping still gets its response.
                    return self.pinged.notified().now_or_never().map(|()| announcement(&self.engine)).transpose();
                };
                let results = results.into_iter().collect::<Result<_, _>>()?;
                let header = self.engine.header(self.engine.revision());
                return Ok(Some(v1::ControlResponse { header, results, members: None }));
            }
        };
        if !is_running {
            return Err(self.engine.unavailable("it is shutting down"));
        }
        // The leader or the membership has changed, so this stream waits for its turn to announce that. The wait holds
        // one of the limiter's few semaphore permits, so it runs in a separate task: this stream is not polled while
        // its client does not read, and would keep the permit and block the other streams.
        let _ = tokio::spawn(self.limiter.clone().wait()).await;
        announcement(&self.engine).map(Some)
    }
}

/// The response to a ping, or to a leader or membership change: it lists the current members. If authentication is
/// enabled, any user may receive it.
fn announcement(engine: &Engine) -> Result<v1::ControlResponse, EngineError> {
    engine.audit_if_denied(METHOD, engine.authorize_any_user())?;
    engine.check_is_member()?;
    let members = engine.members();
    Ok(v1::ControlResponse { header: members.header, results: Vec::new(), members: Some(members) })
}
