//! A member's responses to a process that has been replaced. The tests act as that process.

use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::stream;
use prost::Message;
use tonic::Status;
use tonic::transport::Channel;

use super::promises::reach;
use super::*;

/// A follower, and how its leader addresses it.
struct Follower {
    cluster: Cluster,
    client: PeerClient<Channel>,
    route: v1::Route,
    leader: v1::Vote,
    applied: LogPosition,
}

impl Follower {
    async fn start() -> Self {
        Self::of(Cluster::start_stable(3).await).await
    }

    async fn of(cluster: Cluster) -> Self {
        let info = until_some("a leader", || cluster.nodes[0].consensus.leader()).await;
        let leader = &cluster.nodes[info.leader_id as usize - 1];
        let follower = &cluster.nodes[info.leader_id as usize % 3];
        let (_, to_leader) = reach(&cluster, leader).await;
        let (client, route) = reach(&cluster, follower).await;
        let route = v1::Route { from: to_leader.to, from_incarnation: to_leader.to_incarnation, ..route };
        let leader = v1::Vote { term: info.term, node_id: info.leader_id, committed: true };
        let applied = follower.list.applied().position.unwrap();
        Self { cluster, client, route, leader, applied }
    }

    /// Sends an append, a heartbeat and a snapshot that the follower does not need. Returns the higher vote in each
    /// response, if any.
    async fn lead(&mut self, route: v1::Route, vote: v1::Vote) -> [Result<Option<v1::Vote>, Status>; 3] {
        let (route, vote) = (Some(route), Some(vote));
        let append = || stream::iter([v1::AppendRequest { route, vote, ..Default::default() }]);
        let (term, index) = (self.applied.term.get(), self.applied.index.get());
        let manifest = Bytes::from(v1::SnapshotManifest { term, index, ..Default::default() }.encode_to_vec());
        let begin = v1::SnapshotBegin {
            route,
            vote,
            manifest_crc32c: crc32c::crc32c(&manifest),
            manifest,
            ..Default::default()
        };
        let snapshot = stream::iter([v1::SnapshotRequest { part: Some(v1::snapshot_request::Part::Begin(begin)) }]);
        let of_append = |response: Option<v1::AppendResponse>| match response.unwrap().result.unwrap() {
            v1::append_response::Result::HigherVote(higher) => Some(higher),
            _ => None,
        };
        let of_snapshot = |response: Option<v1::SnapshotResponse>| match response.unwrap().result.unwrap() {
            v1::snapshot_response::Result::Done(own) => Some(own).filter(|own| Some(*own) != vote),
            other => panic!("{other:?}"),
        };
        within(async {
            [
                self.client.append(append()).await.unwrap().into_inner().message().await.map(of_append),
                self.client.heartbeat(append()).await.unwrap().into_inner().message().await.map(of_append),
                self.client.snapshot(snapshot).await.unwrap().into_inner().message().await.map(of_snapshot),
            ]
        })
        .await
    }
}

fn assert_rejected<T: std::fmt::Debug, const N: usize>(results: [Result<T, Status>; N], reason: &str) {
    for result in results {
        assert!(result.as_ref().is_err_and(|error| error.message().contains(reason)), "{result:?}");
    }
}

/// The former leader has the same incarnation as the current leader, which is its clone.
#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_is_never_told_that_its_id_leads_in_a_later_term() {
    let mut follower = Follower::start().await;
    let (route, former) = (follower.route, v1::Vote { term: follower.leader.term - 1, ..follower.leader });
    let term_alone = Some(v1::Vote { term: follower.leader.term, node_id: 0, committed: false });
    assert_eq!(follower.lead(route, former).await.map(Result::unwrap), [term_alone; 3]);

    let vote = Some(v1::Vote { committed: false, ..former });
    let request = v1::VoteRequest { route: Some(route), vote, ..Default::default() };
    for denial in [follower.client.pre_vote(request).await, follower.client.vote(request).await] {
        assert_eq!(denial.unwrap().into_inner().vote, term_alone);
    }
}

/// As after the leader's disk was rolled back: the other follower knows nothing of the later term.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_steps_down_for_a_member_that_followed_its_id_in_a_later_term() {
    let mut follower = Follower::of(Cluster::start(3).await.formed().await).await;
    let later = v1::Vote { term: follower.leader.term + 5, ..follower.leader };
    let [appended, ..] = follower.lead(follower.route, later).await;
    appended.unwrap();
    for node in &follower.cluster.nodes {
        let mut leaders = node.consensus.leader_changes();
        within(leaders.wait_for(|leader| leader.is_some_and(|leader| leader.term > later.term))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_accepts_no_vote_for_itself_from_another_process() {
    let mut follower = Follower::start().await;
    let (route, vote) = (follower.route, v1::Vote { term: 99, node_id: follower.route.to, committed: true });
    assert_rejected(follower.lead(route, vote).await, "the same node ID");
    let request = v1::VoteRequest { route: Some(route), vote: Some(vote), ..Default::default() };
    assert_rejected([follower.client.vote(request).await.map(drop)], "the same node ID");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_data_directory_with_a_member_s_id_is_heard_only_as_a_later_leader() {
    let mut follower = Follower::start().await;
    let other = v1::Route { from_incarnation: follower.route.from_incarnation ^ 1, ..follower.route };
    let (client, route) = (&mut follower.client, Some(other));
    let results = [
        client.pre_vote(v1::VoteRequest { route, ..Default::default() }).await.map(drop),
        client.read_index(v1::ReadIndexRequest { route, vote: None }).await.map(drop),
        client.diverged(v1::DivergedRequest { route, ..Default::default() }).await.map(drop),
        client.forward(stream::iter([v1::ForwardRequest { route, ..Default::default() }])).await.map(drop),
    ];
    assert_rejected(results, "another data directory");

    let successor = v1::Vote { term: follower.leader.term + 1, ..follower.leader };
    assert_eq!(follower.lead(other, successor).await.map(Result::unwrap), [None; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_leader_can_tell_a_member_that_it_has_diverged() {
    let Follower { cluster: _cluster, mut client, route, .. } = Follower::start().await;
    let from = |from| v1::DivergedRequest { route: Some(v1::Route { from, ..route }), ..Default::default() };
    assert_rejected([client.diverged(from(9)).await.map(drop)], "only this node's leader");
    client.diverged(from(route.from)).await.unwrap();
}
