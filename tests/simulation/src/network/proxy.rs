//! A TCP balancer, which sends each connection to a random healthy member, and an HTTP/2 proxy, which does that with
//! each stream and answers pings itself. Neither ends what leads to a member that has failed since.

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use d_engine_common::net::{Network, TcpListener, TcpStream};
use d_engine_tests::cluster::direct::DirectNode;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{copy_bidirectional, duplex};
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Error, Server};

use super::{Simulated, assign};
use crate::host::Host;
use crate::settings::{PORT, client_address};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Counts down, because the numbers of machines count up.
static NEXT_HOST: AtomicU16 = AtomicU16::new(u16::MAX);

/// Runs until it is dropped. To the members, it is on the host of the clients.
pub(crate) struct Proxy {
    pub(crate) address: String,
    healthy: Healthy,
    _tasks: JoinSet<()>,
}

/// The IDs of the members that pass the health check.
#[derive(Clone, Default)]
struct Healthy(Arc<Mutex<Vec<u32>>>);

impl Proxy {
    pub(crate) fn tcp() -> Self {
        Self::start(|mut client, healthy| async move {
            let Ok(address) = Simulated.lookup(&healthy.any()) else { return };
            if let Ok(mut member) = Simulated.connect(address).await {
                let _ = copy_bidirectional(&mut client, &mut member).await;
            }
        })
    }

    pub(crate) fn http2() -> Self {
        Self::start(|mut client, healthy| async move {
            // tonic does not serve the simulation's own sockets.
            let (mut near, far) = duplex(1 << 16);
            let incoming = stream::iter([io::Result::Ok(far)]).chain(stream::pending());
            tokio::select! {
                biased;
                _ = copy_bidirectional(&mut client, &mut near) => {}
                _ = Server::builder().serve_with_incoming(healthy, incoming) => {}
            }
        })
    }

    fn start<F: Future<Output = ()> + Send + 'static>(serve: fn(TcpStream, Healthy) -> F) -> Self {
        let number = NEXT_HOST.fetch_sub(1, Ordering::Relaxed);
        let address = format!("proxy{number}:{PORT}");
        assign(&address, number);
        let host = Rc::new(Host { number, ..Host::default() });
        let listener: TcpListener = host.enter(|| Simulated.bind(&address)).expect("the host is new");
        let (healthy, mut tasks) = (Healthy::default(), JoinSet::new());
        let members = healthy.clone();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(client, members.clone()));
            }
        });
        Self { address, healthy, _tasks: tasks }
    }

    pub(crate) fn set_healthy(&self, ids: Vec<u32>) {
        *self.healthy.0.lock() = ids;
    }
}

impl Healthy {
    fn any(&self) -> String {
        client_address(fastrand::choice(self.0.lock().iter().copied()).unwrap_or(1))
    }
}

impl Service<Request<Body>> for Healthy {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let mut member = DirectNode::new(&self.any(), CONNECT_TIMEOUT, Arc::default()).channel();
        Box::pin(async move {
            poll_fn(|cx| member.poll_ready(cx)).await?;
            member.call(request).await
        })
    }
}
