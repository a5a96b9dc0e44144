//! Untyped gRPC: a server and a client that treat messages as raw bytes.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::task::{Context, Poll};

use bytes::Bytes;
use d_engine_proto::EncodedCodec;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::client::Grpc;
use tonic::codegen::{BoxFuture, BoxStream, Service, http};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

pub(crate) type Asks = Streaming<Bytes>;
pub(crate) type Answers = BoxStream<Vec<u8>>;

/// A handler for calls of any method.
pub(crate) trait Answerer: Clone + Send + 'static {
    fn call(&self, path: String, request: Request<Asks>) -> BoxFuture<Response<Answers>, Status>;
}

/// Stands for any free port. That has five digits, so that one address can take the place of another in a message.
pub(crate) const ANYWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Serves `answerer` at `address` until the task or the runtime ends. Returns the bound address.
pub(crate) async fn serve(answerer: impl Answerer, address: SocketAddr) -> (SocketAddr, JoinHandle<()>) {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let served = Server::builder().serve_with_incoming(RawService(answerer), incoming);
    (address, tokio::spawn(async { served.await.unwrap() }))
}

/// A channel to the node at `address`, connected when it is first used.
pub(crate) fn channel(address: SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

/// Calls the method `path`, and returns once the node has begun to respond.
pub(crate) async fn call<S>(channel: &Channel, path: &str, request: Request<S>) -> Result<Response<Asks>, Status>
where
    S: tokio_stream::Stream<Item = Vec<u8>> + Send + 'static,
{
    let mut client = Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    client.streaming(request, path.parse().unwrap(), EncodedCodec).await
}

#[derive(Clone)]
struct RawService<A>(A);

impl<A: Answerer> Service<http::Request<tonic::body::Body>> for RawService<A> {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let call = Call { answerer: self.0.clone(), path: request.uri().path().to_owned() };
        Box::pin(async move { Ok(tonic::server::Grpc::new(EncodedCodec).streaming(call, request).await) })
    }
}

struct Call<A> {
    answerer: A,
    path: String,
}

impl<A: Answerer> Service<Request<Asks>> for Call<A> {
    type Response = Response<Answers>;
    type Error = Status;
    type Future = BoxFuture<Self::Response, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Asks>) -> Self::Future {
        self.answerer.call(self.path.clone(), request)
    }
}
