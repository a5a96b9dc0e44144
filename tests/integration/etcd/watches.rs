//! What etcd's clients expect of a stream of watches.

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::etcd::watch_request::RequestUnion;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::Client;

/// One stream of watches.
struct Stream {
    requests: mpsc::Sender<etcd::WatchRequest>,
    responses: Streaming<etcd::WatchResponse>,
}

impl Stream {
    async fn open(client: &Client) -> Self {
        let (requests, outgoing) = mpsc::channel(1);
        let responses = client.watch.clone().watch(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
        Self { requests, responses }
    }

    async fn send(&self, request: RequestUnion) {
        self.requests.send(etcd::WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    async fn create(&self, key: impl Into<Bytes>, create: etcd::WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(etcd::WatchCreateRequest { key: key.into(), ..create })).await;
    }

    async fn next(&mut self) -> etcd::WatchResponse {
        let message = tokio::time::timeout(wait::TIMEOUT, self.responses.message()).await;
        message.expect("an answer in time").unwrap().expect("a stream that goes on")
    }
}

async fn put(client: &Client, key: impl Into<Bytes>) -> i64 {
    let put = etcd::PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
    client.kv.clone().put(put).await.unwrap().into_inner().header.unwrap().revision
}

#[tokio::test]
async fn a_stream_has_many_watches_and_tells_its_progress() {
    const WATCHES: i64 = 1000;
    let cluster = Cluster::start(1).await;
    let client = Client::new(cluster.nodes()[0].address);
    let mut stream = Stream::open(&client).await;
    for id in 0..WATCHES {
        stream.create(format!("key-{id}"), Default::default()).await;
        let created = stream.next().await;
        assert!(created.created && created.watch_id == id, "{created:?}");
    }
    let mut last = 0;
    for id in [7, 999, 0] {
        last = put(&client, format!("key-{id}")).await;
        let events = stream.next().await;
        assert_eq!((events.watch_id, events.events.len()), (id, 1));
        assert_eq!(events.events[0].kv.as_ref().unwrap().mod_revision, last);
    }
    let unwatched = put(&client, "another key").await;
    stream.send(RequestUnion::ProgressRequest(etcd::WatchProgressRequest {})).await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.events.len(), last + 1), (-1, 0, unwatched));
    assert_eq!(progress.header.unwrap().revision, unwatched);

    stream.send(RequestUnion::CancelRequest(etcd::WatchCancelRequest { watch_id: 7 })).await;
    let canceled = stream.next().await;
    assert!(canceled.canceled && canceled.watch_id == 7, "{canceled:?}");
    put(&client, "key-7").await;
    put(&client, "key-8").await;
    assert_eq!(stream.next().await.watch_id, 8, "nothing more comes of one that was cancelled");
}

/// Clients in Java and in Rust open a stream for each watch, all on one connection.
#[tokio::test]
async fn a_connection_has_room_for_thousands_of_streams() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(cluster.nodes()[0].address);
    let mut streams = Vec::new();
    for number in 0..5000 {
        let opened = tokio::time::timeout(wait::TIMEOUT, Stream::open(&client)).await;
        let mut stream = opened.unwrap_or_else(|_| panic!("stream {number} is not opened"));
        stream.create("key", Default::default()).await;
        assert!(stream.next().await.created);
        streams.push(stream);
    }
    put(&client, "key").await;
    for stream in &mut streams {
        assert_eq!(stream.next().await.events.len(), 1);
    }
}

/// A client that comes from a member that was ahead has seen more than this member has.
#[tokio::test]
async fn progress_never_goes_back_behind_the_beginning_of_a_watch() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(cluster.nodes()[0].address);
    let mut stream = Stream::open(&client).await;
    let seen = put(&client, "a").await + 3;
    stream.create("a", etcd::WatchCreateRequest { start_revision: seen + 1, ..Default::default() }).await;
    assert!(stream.next().await.created);
    stream.send(RequestUnion::ProgressRequest(etcd::WatchProgressRequest {})).await;
    while put(&client, "b").await < seen {}
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, seen));
}

#[tokio::test]
async fn invalid_watches_are_refused_as_by_etcd() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(cluster.nodes()[0].address);
    let mut stream = Stream::open(&client).await;
    stream.create("b", etcd::WatchCreateRequest { range_end: "a".into(), ..Default::default() }).await;
    let refused = stream.next().await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
    assert_eq!(refused.cancel_reason, "mvcc: watcher range is empty");
    stream.create("a", etcd::WatchCreateRequest { start_revision: -1, ..Default::default() }).await;
    let refused = stream.next().await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
    assert_eq!(refused.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
    let chosen = etcd::WatchCreateRequest { watch_id: 5, ..Default::default() };
    stream.create("a", chosen.clone()).await;
    assert_eq!(stream.next().await.watch_id, 5);
    stream.create("a", chosen).await;
    assert_eq!(stream.next().await.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");

    let mut revision = 0;
    for _ in 0..3 {
        revision = put(&client, "b").await;
    }
    client.kv.clone().compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap();
    stream.create("b", etcd::WatchCreateRequest { start_revision: 2, ..Default::default() }).await;
    let created = stream.next().await;
    assert!(created.created && !created.canceled, "{created:?}");
    let canceled = stream.next().await;
    assert_eq!((canceled.canceled, canceled.compact_revision), (true, revision));
    assert_eq!(canceled.header.unwrap().revision, 0);
}
