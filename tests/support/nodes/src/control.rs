//! The control stream of a fake node. It checks no holders.

use std::time::Duration;

use d_engine_proto::v1;
use d_engine_proto::v1::control_server::Control;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::{Behaviour, Service};

/// How often the script is checked for a change to announce.
const CHECK_PERIOD: Duration = Duration::from_millis(20);

#[tonic::async_trait]
impl Control for Service {
    type ExchangeStream = BoxStream<'static, Result<v1::ControlResponse, Status>>;

    async fn exchange(
        &self,
        requests: Request<Streaming<v1::ControlRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        if self.look(|store, _| store.lacks_control_stream) {
            return Err(Status::unimplemented(""));
        }
        self.0.lock().control_streams += 1;
        let service = self.clone();
        let responses = requests.into_inner().map_ok(move |request| service.clone().respond(request));
        let changes = stream::unfold((self.clone(), self.view()), |(service, known)| async move {
            let mut checks = tokio::time::interval(CHECK_PERIOD);
            while service.view() == known {
                checks.tick().await;
            }
            let known = service.view();
            Some((Ok(service.announcement()), (service, known)))
        });
        Ok(Response::new(stream::select(responses.try_buffer_unordered(1024), changes).boxed()))
    }
}

impl Service {
    fn view(&self) -> v1::MembersResponse {
        let script = self.0.lock();
        v1::MembersResponse { members: script.members.clone(), leader: script.leader.clone(), ..Default::default() }
    }

    fn announcement(&self) -> v1::ControlResponse {
        let header = self.look(|_, header| Some(header));
        v1::ControlResponse {
            header,
            results: Vec::new(),
            members: Some(v1::MembersResponse { header, ..self.view() }),
        }
    }

    async fn respond(self, request: v1::ControlRequest) -> Result<v1::ControlResponse, Status> {
        if request.renewals.is_empty() {
            return Ok(self.announcement());
        }
        let behaviour = match self.receive_renewal() {
            // A follower forwards renewals.
            Behaviour::Refuse(status) if status.detail.leader.is_some() => Behaviour::Serve,
            behaviour => behaviour,
        };
        let response = self.behave_as(behaviour, |store, header| {
            // The protocol allows any order.
            let results = request.renewals.iter().rev().map(|renewal| {
                let ttl_ms = store.leases.get(&renewal.lease).copied().unwrap_or_default();
                v1::RenewalResult { id: renewal.id, ttl_ms, ..Default::default() }
            });
            Ok(v1::ControlResponse { header: Some(header), results: results.collect(), members: None })
        });
        response.await.map(Response::into_inner)
    }

    /// Counts a request that renews leases, and returns the behaviour for it.
    pub(super) fn receive_renewal(&self) -> Behaviour {
        let mut script = self.0.lock();
        script.renewals += 1;
        if script.deaf { Behaviour::Silent } else { script.behaviour.clone() }
    }
}
