//! Serves the requests that other members forward. A forwarded request is never forwarded again: a node that does not
//! lead rejects it.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, command_reply::Reply, forwarded_answer::Answer, forwarded_call::Call, operation};
use futures_util::FutureExt;
use prost::Message;
use tokio::time::Instant;

use super::admission::WriteSource;
use crate::consensus::{FeatureLevel, ForwardHandler, ProposalFlow};
use crate::engine::auth::caller::Caller;
use crate::engine::{Deadline, Engine, EngineError, Inner};
use crate::limits::PLAN_ANSWER_BYTES_MAX;
use crate::state_machine::kv::{KvError, Principal, Store};

impl Engine {
    /// Serves the requests that other members forward to this node. Must be called once.
    pub(in crate::engine) fn install_forward_handler(&self) {
        let engine: Weak<Inner> = Arc::downgrade(&self.inner);
        let handler: ForwardHandler = Arc::new(move |call, timeout| {
            let engine = engine.upgrade().map(Self::from_inner);
            async move {
                let answer = match (engine, v1::ForwardedCall::decode(call)) {
                    // A disk report is the only request that needs no permission, and so no caller.
                    (Some(engine), Ok(v1::ForwardedCall { call: Some(call), author, client, names_caller }))
                        if names_caller || matches!(call, Call::DiskReport(_)) =>
                    {
                        let flow = client.parse().map_or(ProposalFlow::Local, ProposalFlow::Connection);
                        engine.run_forwarded(flow, call, Principal(author), Instant::now() + timeout).await
                    }
                    (None, _) => Err(EngineError::Stopped),
                    _ => Err(EngineError::of(
                        ErrorCode::Unsupported,
                        v1::Outcome::NotApplied,
                        "the leader does not support this forwarded request: run the same release on every member"
                            .to_owned(),
                    )),
                };
                let answer = answer.unwrap_or_else(|error| {
                    Answer::Error(v1::ForwardedError { detail: Some(error.detail()), message: error.to_string() })
                });
                v1::ForwardedAnswer { answer: Some(answer) }.encode_to_vec().into()
            }
            .boxed()
        });
        let kv = Arc::downgrade(&self.inner.kv);
        let current_level = move || kv.upgrade().map_or(FeatureLevel::Base, |kv| kv.with_store(Store::feature_level));
        self.inner.consensus.set_forward_handler(handler, current_level);
    }

    /// Serves a request from another member, if its author has the permission. The arguments come from
    /// [`v1::ForwardedCall`].
    async fn run_forwarded(
        self,
        flow: ProposalFlow,
        call: Call,
        author: Principal,
        deadline: Deadline,
    ) -> Result<Answer, EngineError> {
        if let Call::Command(encoded) = call {
            return self.commit_forwarded(flow, encoded, deadline).await.map(Answer::Reply);
        }
        // The sender may have permitted the request by a user's roles. If authentication has been disabled since, only
        // the sender's access file applies. The leader lacks that file, so it denies, and the sender authorizes again.
        self.deny_if_auth_was_disabled(author, deadline).await?;
        let caller = (guard!("forwarded-author")).then(|| Caller::forwarded(author));
        self.on_behalf_of(caller).serve_locally(call, deadline).await
    }

    /// Admits and proposes a command from another member, and returns the encoded reply.
    async fn commit_forwarded(
        &self,
        flow: ProposalFlow,
        encoded: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        let write = v1::Command::decode(encoded.clone())
            .map_err(|error| KvError::Undecodable { message: error.to_string() })?;
        #[cfg(fault_points)]
        let method = write.command.as_ref().map_or("", crate::engine::operation::method_of_command);
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::RECEIVED, method).await?;
        self.deny_if_auth_was_disabled(Principal::from(&write), deadline).await?;
        let reply = match self.wait_and_admit(write, WriteSource::Forwarded { encoded }, deadline).await {
            // Encoded as a reply of the state machine: only in that form does the sender recognize the reason.
            Err(EngineError::Refused(reason)) => {
                let reply = Some(Reply::Error(reason.into()));
                v1::CommandReply { revision: self.revision().get(), reply }.encode_to_vec().into()
            }
            admitted => self.commit(flow, &admitted?, deadline).await?,
        };
        #[cfg(fault_points)]
        crate::faults::inject_if_armed(crate::faults::BEFORE_REPLY, method).await?;
        Ok(reply)
    }

    pub(super) async fn serve_locally(&self, call: Call, deadline: Deadline) -> Result<Answer, EngineError> {
        Ok(match call {
            Call::Command(_) => return Err(EngineError::internal("a write was not admitted")),
            Call::DiskReport(report) => Answer::FullDisks(self.inner.headroom.record_follower_report(report)),
            Call::Placement(placement) => {
                // A node that no longer leads may have stale permissions, so it redirects instead of denying.
                self.redirect_to_leader_if_denied(
                    self.authorize_as_confirmed_leader(deadline, || self.authorize_admin()).await,
                )?;
                self.add_or_update_member(placement, deadline).await?;
                Answer::Answered(v1::Answer::default())
            }
            Call::Renewals(renewals) => {
                Answer::Renewed(v1::LeaseRenewed { ttl_ms: self.renew_as_leader(&renewals.leases, deadline).await? })
            }
            Call::HolderRenewals(request) => {
                let results = self.renew_and_check_lock_holders(request.renewals, deadline).await?;
                Answer::HoldersRenewed(v1::ControlResponse { results, ..Default::default() })
            }
            // Only clients of etcd's API send this, and they accept responses as large as those to their transactions.
            Call::TimeToLive(request) => {
                Answer::TimeToLive(self.time_to_live(request, PLAN_ANSWER_BYTES_MAX, deadline).await?)
            }
            Call::Operation(operation) => {
                // A missing or unknown request becomes a `Cancel`, which `run` rejects as unsupported.
                let request = operation.request.unwrap_or(operation::Request::Cancel(v1::CancelOperation {}));
                // Boxed, to keep the futures of the far more frequent commands small.
                let reply = Box::pin(self.run(request, deadline)).await?;
                Answer::Answered(v1::Answer { reply: Some(reply), ..v1::Answer::default() })
            }
        })
    }
}
