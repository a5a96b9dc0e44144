//! The stream of forwarded requests to a leader: the responses, and the known outcome of a request without a response.

use d_engine_proto::v1::peer_client::PeerClient;
use tokio::sync::{Notify, watch};
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::consensus::election::LeaderInfo;
use crate::consensus::peers::Forwarder;

/// A node that serves forwarded requests. It responds to "wait" after a "go", never to "panic", and echoes all other
/// requests.
struct Leader {
    cluster: Cluster,
    route: v1::Route,
    /// The leader, as the forwarding member knows it.
    leader_info: watch::Sender<Option<LeaderInfo>>,
}

impl Leader {
    async fn start() -> Self {
        let cluster = Cluster::start_stable(1).await;
        cluster.leader().await;
        let gone = Arc::new(Notify::new());
        let handler = move |call: Bytes, _| -> futures_util::future::BoxFuture<'static, Bytes> {
            let gone = Arc::clone(&gone);
            Box::pin(async move {
                match &call[..] {
                    b"wait" => gone.notified().await,
                    b"go" => gone.notify_one(),
                    b"panic" => panic!("as the test wants it"),
                    _ => {}
                }
                call
            })
        };
        cluster.nodes[0].consensus.set_forward_handler(Arc::new(handler), || FeatureLevel::Base);
        let identity = cluster.engines[0].state().unwrap().identity.unwrap();
        let route = v1::Route {
            cluster_id: identity.cluster_id.unwrap(),
            from: 2,
            from_incarnation: 0,
            to: 1,
            to_incarnation: identity.incarnation,
            from_process: 0,
        };
        let leader_info = watch::Sender::new(Some(LeaderInfo { leader_id: 1, term: 1 }));
        Self { cluster, route, leader_info }
    }

    fn forwarder(&self) -> Forwarder {
        Forwarder::start(client(&self.cluster.nodes[0].address), self.route, self.leader_info.subscribe())
    }
}

fn client(address: &str) -> PeerClient<Channel> {
    PeerClient::new(Endpoint::try_from(format!("http://{address}")).unwrap().connect_lazy())
}

async fn forward(forwarder: &Forwarder, call: &'static str) -> Result<Bytes, ForwardError> {
    forwarder.forward(call.into(), TEST_TIMEOUT).await
}

async fn ended(forwarder: &Forwarder) {
    until("the stream has ended", || forwarder.has_ended()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_gets_its_own_answer_as_soon_as_it_is_ready() {
    let leader = Leader::start().await;
    let forwarder = leader.forwarder();
    let numbers: Vec<Bytes> = (0..1000).map(|number: u32| number.to_string().into()).collect();
    // "go" is sent after "wait", whose response would block it if responses were ordered.
    let slow = async { tokio::join!(biased; forward(&forwarder, "wait"), forward(&forwarder, "go")) };
    let quick =
        futures_util::future::join_all(numbers.iter().map(|number| forwarder.forward(number.clone(), TEST_TIMEOUT)));
    let ((wait, go), quick) = within(async { tokio::join!(slow, quick) }).await;
    assert_eq!((wait.unwrap(), go.unwrap()), ("wait".into(), "go".into()));
    assert_eq!(quick.into_iter().map(Result::unwrap).collect::<Vec<_>>(), numbers);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_call_that_times_out_leaves_the_stream_usable() {
    let leader = Leader::start().await;
    let forwarder = leader.forwarder();
    let late = forwarder.forward("wait".into(), Duration::from_millis(1)).await.unwrap_err();
    assert!(matches!(late, ForwardError::Unanswered(_)), "{late}");
    assert_eq!(forward(&forwarder, "next").await.unwrap(), "next");
    assert!(!forwarder.has_ended());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_under_way_is_answered_after_the_leader_has_changed_and_none_is_taken_any_more() {
    let leader = Leader::start().await;
    let forwarder = leader.forwarder();
    let deposed = async {
        assert_eq!(forward(&forwarder, "sent").await.unwrap(), "sent");
        leader.leader_info.send_replace(None);
        // Over another stream to the same node.
        forward(&leader.forwarder(), "go").await.unwrap();
    };
    let (answer, ()) = within(async { tokio::join!(biased; forward(&forwarder, "wait"), deposed) }).await;
    assert_eq!(answer.unwrap(), "wait");
    ended(&forwarder).await;
    let rejected = forward(&forwarder, "too late").await.unwrap_err();
    assert!(matches!(rejected, ForwardError::NotTaken(_)), "{rejected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_on_a_broken_stream_have_an_unknown_outcome() {
    let leader = Leader::start().await;
    let forwarder = leader.forwarder();
    let broken = async { tokio::join!(biased; forward(&forwarder, "wait"), forward(&forwarder, "panic")) };
    for unknown in <[_; 2]>::from(within(broken).await) {
        let unknown = unknown.unwrap_err();
        assert!(matches!(unknown, ForwardError::Unanswered(_)), "{unknown}");
    }
    ended(&forwarder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_reached_no_leader_was_not_taken() {
    let leader = Leader::start().await;
    let to_another = v1::Route { to_incarnation: leader.route.to_incarnation.wrapping_add(1), ..leader.route };
    let address = &leader.cluster.nodes[0].address;
    let rejected = Forwarder::start(client(address), to_another, leader.leader_info.subscribe());
    let closed_address = listen().await.local_addr().unwrap().to_string();
    let unreachable = Forwarder::start(client(&closed_address), leader.route, leader.leader_info.subscribe());
    for forwarder in [rejected, unreachable] {
        let rejected = within(forward(&forwarder, "a call")).await.unwrap_err();
        assert!(matches!(rejected, ForwardError::NotTaken(_)), "{rejected}");
        ended(&forwarder).await;
    }
}
