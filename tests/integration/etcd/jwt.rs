//! JWT authentication on a running server: which tokens it accepts, what it logs, and what a removed key ends.

use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use d_engine_proto::v3electionpb::LeaderRequest;
use d_engine_proto::v3electionpb::election_client::ElectionClient;
use d_engine_proto::{ErrorCode, etcd, v1};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, unix_time};
use futures_util::{Stream, StreamExt, stream};
use serde_json::{Value, json};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status};

use crate::access::enable_authentication;
use crate::audit::line_with;
use crate::{Client, Token};

/// A node that trusts the keys `old` and `new`, with authentication enabled.
struct Setup {
    cluster: Cluster,
    root: Client,
}

impl Setup {
    async fn start() -> Self {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let directory = cluster.directory().to_owned();
        let keys = ["old", "new"].map(|key| {
            openssl(&directory, &format!("genpkey -algorithm ED25519 -out {key}"));
            openssl(&directory, &format!("pkey -in {key} -pubout"))
        });
        std::fs::write(directory.join("keys.pem"), keys.concat()).unwrap();
        let access = format!(
            "[access]\njwt_key_file = '{0}/keys.pem'\njwt_audience = 'd-engine'\njwt_issuer = 'idp'\n\
             audit_file = '{0}/audit'",
            directory.display()
        );
        cluster.node(1).write_config(&cluster.members(), &access);
        cluster.start_all().await;
        let root = enable_authentication(&Client::new(cluster.node(1).address)).await;
        Self { cluster, root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory().join(name)
    }

    /// A client with a token for `root` that `key` has signed; `changes` replace its valid claims.
    fn client(&self, key: &str, changes: &Value) -> Client {
        let exp = unix_time().as_secs() + 3600;
        let mut claims = json!({ "username": "root", "aud": "d-engine", "iss": "idp", "exp": exp });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let message = format!("{}.{}", BASE64.encode(r#"{"alg":"EdDSA"}"#), BASE64.encode(claims.to_string()));
        std::fs::write(self.path("message"), &message).unwrap();
        let signature = openssl(self.cluster.directory(), &format!("pkeyutl -sign -inkey {key} -rawin -in message"));
        Client::with_token(self.root.channel.clone(), Some(format!("{message}.{}", BASE64.encode(signature))))
    }
}

fn openssl(directory: &Path, arguments: &str) -> Vec<u8> {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "openssl {arguments}: {output:?}");
    output.stdout
}

async fn put(client: &Client) -> Result<(), Status> {
    client.kv.clone().put(etcd::PutRequest { key: "k".into(), ..Default::default() }).await.map(drop)
}

/// A stream of requests that stays open after this one.
fn only<T: Send + 'static>(request: T) -> impl Stream<Item = T> + Send + 'static {
    stream::iter([request]).chain(stream::pending())
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(wait::TIMEOUT, future).await.unwrap_or_else(|_| panic!("gave up waiting for {what}"))
}

async fn watch(client: &Client) -> tonic::Streaming<etcd::WatchResponse> {
    let create = etcd::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(etcd::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watch = client.watch.clone().watch(only(request)).await.unwrap().into_inner();
    assert!(!watch.message().await.unwrap().unwrap().canceled);
    watch
}

#[tokio::test]
async fn a_rejected_token_is_explained_in_the_log_and_the_audit_log() {
    let setup = Setup::start().await;
    put(&setup.client("new", &json!({ "revision": 1000.0 }))).await.unwrap();
    let now = unix_time().as_secs();
    for (changes, reason) in [
        (json!({ "exp": now - 3600 }), "the token expired"),
        (json!({ "nbf": now + 3600 }), "not valid (nbf)"),
        (json!({ "aud": "wiki" }), "access.jwt_audience"),
        (json!({ "iss": "other" }), "access.jwt_issuer"),
        (json!({ "username": "ghost" }), "does not exist"),
        (json!({ "revision": 0.0 }), "revision is 0"),
    ] {
        let client = setup.client("new", &changes);
        assert_eq!(put(&client).await.unwrap_err().code(), Code::Unauthenticated, "{changes}");
        let line = line_with(&setup.path("audit"), reason).await;
        assert_eq!((&line["by"], &line["outcome"]), (&json!("jwt"), &json!("refused")), "{line}");
        let log = wait::until(reason, wait::TIMEOUT, || async {
            Some(setup.cluster.node(1).output()).filter(|log| log.contains(reason))
        })
        .await;
        let written = format!("{log}{line}");
        assert!(client.own_token().split('.').all(|part| !written.contains(part)), "{written}");
    }
}

#[tokio::test]
async fn removing_a_key_ends_its_streams_and_no_others() {
    let setup = Setup::start().await;
    let (old, new) = (setup.client("old", &json!({})), setup.client("new", &json!({})));
    let calls = || InterceptedService::new(old.channel.clone(), Token(old.token.clone()));
    let (mut old_watch, mut new_watch) = (watch(&old).await, watch(&new).await);

    let create =
        v1::WatchCreate { range: Some(v1::KeyRange { start: "x".into(), end: "y".into() }), ..Default::default() };
    let request = v1::WatchRequest { watch_id: 1, action: Some(v1::watch_request::Action::Create(create)) };
    let mut native = v1::watch_client::WatchClient::new(calls()).watch(only(request)).await.unwrap().into_inner();
    assert!(matches!(native.message().await.unwrap().unwrap().kind, Some(v1::watch_response::Kind::Created(_))));

    let candidate = etcd::PutRequest { key: "election/1".into(), ..Default::default() };
    old.kv.clone().put(candidate).await.unwrap();
    let election = LeaderRequest { name: "election".into() };
    let mut observed = ElectionClient::new(calls()).observe(election).await.unwrap().into_inner();
    observed.message().await.unwrap().unwrap();

    let (operations, sent) = tokio::sync::mpsc::channel(1);
    let mut pipeline = v1::pipeline_client::PipelineClient::new(calls());
    let mut answers = pipeline.exchange(ReceiverStream::new(sent)).await.unwrap().into_inner();
    let mut get = async |id| {
        let request = Some(v1::operation::Request::Get(v1::GetRequest { key: "k".into(), read: None }));
        let operation = v1::Operation { id, request, ..Default::default() };
        operations.send(v1::OperationBatch { operations: vec![operation] }).await.unwrap();
        loop {
            if let Some(answer) = answers.message().await.unwrap().unwrap().answers.pop() {
                return answer.reply.unwrap();
            }
        }
    };
    assert!(matches!(get(1).await, v1::answer::Reply::Get(_)));

    // No request and no signal follows: the node has to notice by itself.
    // The file is replaced atomically, because an empty one would end all streams.
    std::fs::write(setup.path("next.pem"), openssl(setup.cluster.directory(), "pkey -in new -pubout")).unwrap();
    std::fs::rename(setup.path("next.pem"), setup.path("keys.pem")).unwrap();
    soon("the end of etcd's watch", old_watch.message()).await.unwrap_err();
    assert_eq!(soon("the end of Observe", observed.message()).await.unwrap_err().code(), Code::Unauthenticated);
    let ended = soon("the end of the native watch", async {
        loop {
            if let Some(v1::watch_response::Kind::Ended(ended)) = native.message().await.unwrap().unwrap().kind {
                return ended;
            }
        }
    });
    assert_eq!(ended.await.error.unwrap().code, ErrorCode::Unauthenticated.number());
    assert!(matches!(get(2).await, v1::answer::Reply::Error(_)));
    assert_eq!(put(&old).await.unwrap_err().code(), Code::Unauthenticated);
    put(&new).await.unwrap();
    assert_eq!(new_watch.message().await.unwrap().unwrap().events.len(), 1);

    std::fs::write(setup.path("keys.pem"), "").unwrap();
    soon("the end of the last key's watch", new_watch.message()).await.unwrap_err();
    assert_eq!(put(&new).await.unwrap_err().code(), Code::Unauthenticated);
    put(&setup.root).await.unwrap();
}
