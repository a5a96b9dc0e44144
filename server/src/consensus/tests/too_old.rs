//! The rejection of nodes whose release is older than 0.9.0. Such a node is a real one behind a proxy, which lowers the
//! feature level in its hello responses.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::routing::any;
use d_engine_proto::EncodedCodec;
use d_engine_proto::v1::peer_client::PeerClient;
use prost::Message;
use tonic::service::Routes;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};
use tower::{ServiceExt, service_fn};

use super::*;
use crate::consensus::peers::{TOO_OLD, is_too_old};

/// Starts a node behind `front`. It is too old for as long as the returned flag is set.
async fn start_old(id: u32, members: &[v1::InitialMember], front: TcpListener) -> (Node, Arc<AtomicBool>) {
    let node = Node::start(id, members, Arc::new(MemoryStorageEngine::default()), listen().await).await;
    let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
    let is_old = Arc::new(AtomicBool::new(true));
    let (client, flag) = (PeerClient::new(channel.clone()), Arc::clone(&is_old));
    let hello = service_fn(move |request: Request<Bytes>| {
        let (mut client, flag) = (client.clone(), Arc::clone(&flag));
        async move {
            let mut hello = client.hello(v1::HelloRequest::decode(request.into_inner()).unwrap()).await?.into_inner();
            assert!(!is_too_old(&hello), "this release is never too old: {hello:?}");
            if flag.load(Ordering::Relaxed) {
                hello.feature_level = FeatureLevel::Counters.number();
            }
            Ok::<_, Status>(Response::new(hello.encode_to_vec()))
        }
    });
    let hello =
        async move |request: axum::extract::Request| tonic::server::Grpc::new(EncodedCodec).unary(hello, request).await;
    let pass_on = async move |request: axum::extract::Request| {
        let response = channel.oneshot(request.map(tonic::body::Body::new)).await;
        response.unwrap_or_else(|error| Status::unavailable(error.to_string()).into_http())
    };
    let routes = Routes::from(Router::new().route("/d_engine.v1.Peer/Hello", any(hello)).fallback(pass_on));
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(front)));
    (node, is_old)
}

async fn until_it_reports_the_old_node(node: &Node) {
    until("the rejection", || node.consensus.membership_problem().is_some_and(|text| text.contains(TOO_OLD))).await;
}

#[test]
fn a_hello_below_level_6_is_too_old() {
    let too_old =
        [0, 5, 6, 7].map(|feature_level| is_too_old(&v1::HelloResponse { feature_level, ..Default::default() }));
    assert_eq!(too_old, [true, true, false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_counts_as_down_until_it_is_upgraded() {
    let [first, second] = [listen().await, listen().await];
    let members = [member(1, &first), member(2, &second)];
    let (old, is_old) = start_old(2, &members, second).await;
    let new = Node::start(1, &members, Arc::new(MemoryStorageEngine::default()), first).await;
    until_it_reports_the_old_node(&new).await;
    let problem = new.consensus.membership_problem().unwrap();
    for words in ["node 2", "install 0.9.0 on every member", "stop all members and then start the new binary"] {
        assert!(problem.contains(words), "{problem}");
    }
    assert_eq!(new.consensus.inner.local.cluster_id(), None, "no cluster is formed with it");

    is_old.store(false, Ordering::Relaxed);
    let cluster = Cluster { nodes: vec![new, old], engines: Vec::new() }.formed().await;
    cluster.write(&Bytes::from("before")).await;

    // It is rolled back. Whichever of the two leads, they are no quorum from then on.
    is_old.store(true, Ordering::Relaxed);
    let [new, old] = &cluster.nodes[..] else { unreachable!() };
    until_it_reports_the_old_node(new).await;
    until("no lease", || !new.consensus.is_leader() && !old.consensus.is_leader()).await;
    let (local, peers) = (&new.consensus.inner.local, &old.consensus.inner.peers);
    let greeted = within(peers.probe_address(1, &new.address)).await;
    assert!(greeted.as_ref().is_err_and(|reason| reason.contains(TOO_OLD)), "{greeted:?}");
    let route = v1::Route {
        cluster_id: local.cluster_id().unwrap(),
        from: 2,
        from_incarnation: old.consensus.inner.local.incarnation,
        from_process: old.consensus.inner.local.process_id,
        to: 1,
        to_incarnation: local.incarnation,
    };
    let vote = Some(v1::Vote { term: 99, node_id: 2, committed: false });
    let mut peer = PeerClient::connect(format!("http://{}", new.address)).await.unwrap();
    let rejected = within(peer.vote(v1::VoteRequest { route: Some(route), vote, ..Default::default() })).await;
    assert!(rejected.unwrap_err().message().contains(TOO_OLD));

    is_old.store(false, Ordering::Relaxed);
    cluster.write(&Bytes::from("after")).await;
    until("both have the write", || cluster.nodes.iter().all(|node| node.list.commands().contains(&"after".into())))
        .await;
}

/// The runtime has one thread, whose log the test reads.
#[tokio::test]
async fn an_old_node_cannot_join() {
    let (mut log, _guard) = read_log();
    let cluster = Cluster::start_stable(1).await;
    let (leader, front) = (cluster.leader().await, listen().await);
    let members = [cluster.members().remove(0), v1::InitialMember { joining: true, ..member(2, &front) }];
    let (old, _) = start_old(2, &members, front).await;
    within(log.wait_for(|log| log.contains(&format!("node 2: {TOO_OLD}")))).await.unwrap();
    // The old node learns the reason from the response to its hello.
    until_it_reports_the_old_node(&old).await;
    assert_eq!((leader.consensus.membership().members.len(), leader.consensus.membership_problem()), (1, None));

    old.stop().await;
    let new = listen().await;
    let members = [members[0].clone(), v1::InitialMember { joining: true, ..member(2, &new) }];
    let _new = Node::start(2, &members, Arc::new(MemoryStorageEngine::default()), new).await;
    until("it has joined", || leader.consensus.membership().members.len() == 2).await;
}
