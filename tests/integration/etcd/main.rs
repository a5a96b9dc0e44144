//! etcd's API, as etcd's own clients use it: compared with an etcd, and on every member of a cluster.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod access;
mod audit;
mod batched_txns;
mod binary;
mod copies;
mod decoding;
mod denials;
mod files;
mod gateway;
mod import;
mod jwt;
mod locks;
mod maintenance;
mod members;
mod metrics;
mod mirror;
mod oracle;
mod passwords;
mod random;
mod recovery;
mod reference;
mod responses;
mod semaphores;
mod watches;

use d_engine_proto::etcd::auth_client::AuthClient;
use d_engine_proto::etcd::cluster_client::ClusterClient;
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_proto::etcd::lease_client::LeaseClient;
use d_engine_proto::etcd::maintenance_client::MaintenanceClient;
use d_engine_proto::etcd::watch_client::WatchClient;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// etcd's services on one server, over one connection.
#[derive(Clone)]
struct Client {
    channel: Channel,
    token: Option<String>,
    auth: AuthClient<Calls>,
    cluster: ClusterClient<Calls>,
    kv: KvClient<Calls>,
    lease: LeaseClient<Calls>,
    maintenance: MaintenanceClient<Calls>,
    watch: WatchClient<Calls>,
}

type Calls = InterceptedService<Channel, Token>;

/// Adds the token of a login to each call.
#[derive(Clone)]
struct Token(Option<String>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        Ok(request)
    }
}

impl Client {
    fn new(address: impl std::fmt::Display) -> Self {
        Self::over(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy())
    }

    fn over(channel: Channel) -> Self {
        Self::with_token(channel, None)
    }

    /// The token of its login.
    fn own_token(&self) -> String {
        self.token.clone().unwrap()
    }

    fn with_token(channel: Channel, token: Option<String>) -> Self {
        let calls = || InterceptedService::new(channel.clone(), Token(token.clone()));
        Self {
            auth: AuthClient::new(calls()),
            cluster: ClusterClient::new(calls()),
            kv: KvClient::new(calls()),
            lease: LeaseClient::new(calls()),
            maintenance: MaintenanceClient::new(calls()),
            watch: WatchClient::new(calls()),
            channel,
            token,
        }
    }
}
