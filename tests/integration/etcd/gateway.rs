//! etcd's API for clients without gRPC: JSON over HTTP/1.1, on the same port.

use std::net::SocketAddr;

use d_engine_tests::cluster::Cluster;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) async fn post(address: SocketAddr, path: &str, headers: &str, body: &Value) -> (u16, Value) {
    let (code, body) = post_text(address, path, headers, &body.to_string()).await;
    (code, serde_json::from_str(&body).unwrap_or_default())
}

async fn post_text(address: SocketAddr, path: &str, headers: &str, body: &str) -> (u16, String) {
    let head = format!("POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}");
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[tokio::test]
async fn calls_are_answered_as_json_but_not_those_of_web_pages() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let put = json!({ "key": "Zm9v", "value": "YmFy", "unknown": 1 });
    let (code, answer) = post(address, "/v3/kv/put", "", &put).await;
    assert_eq!((code, &answer["header"]["revision"]), (200, &json!("2")));
    let (_, found) = post(address, "/v3/kv/range", "", &json!({ "key": "Zm9v" })).await;
    let kv = json!({ "key": "Zm9v", "value": "YmFy", "create_revision": "2", "mod_revision": "2", "version": "1" });
    assert_eq!((&found["kvs"], &found["count"]), (&json!([kv]), &json!("1")));

    let (code, refused) = post(address, "/v3/kv/range", "", &json!({})).await;
    assert_eq!((code, &refused["code"]), (400, &json!(3)));
    assert_eq!(refused["message"], "etcdserver: key is not provided");

    for path in ["/v3/kv/put", "/d_engine.v1.Kv/Put", "/etcdserverpb.KV/Put"] {
        let (code, _) = post(address, path, "Origin: http://example.org\r\n", &put).await;
        assert_eq!(code, 403, "{path}");
    }
    let (_, found) = post(address, "/v3/kv/range", "", &json!({ "key": "Zm9v" })).await;
    assert_eq!(found["kvs"][0]["version"], "1", "the page has written nothing");
}

#[tokio::test]
async fn every_message_of_a_streaming_body_is_handled() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    for (id, ttl) in [(1, 600), (2, 700)] {
        assert_eq!(post(address, "/v3/lease/grant", "", &json!({ "ID": id, "TTL": ttl })).await.0, 200);
    }
    let (code, renewed) = post_text(address, "/v3/lease/keepalive", "", r#"{"ID":1} {"ID":2}"#).await;
    assert!(code == 200 && renewed.contains(r#""TTL":"600""#) && renewed.contains(r#""TTL":"700""#), "{renewed}");
}

#[tokio::test]
async fn base64_may_contain_line_breaks() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let (code, response) = post(address, "/v3/kv/put", "", &json!({ "key": "Zm9v\n", "value": "YmFy\r\nYmF6" })).await;
    assert_eq!(code, 200, "{response}");
    let (_, found) = post(address, "/v3/kv/range", "", &json!({ "key": "Zm9v" })).await;
    assert_eq!(found["kvs"][0]["value"], "YmFyYmF6");
}

#[tokio::test]
async fn maintenance_and_election_responses_are_those_of_etcd() {
    let cluster = Cluster::start(1).await;
    let address = cluster.nodes()[0].address;
    let call = async |path: &str| post(address, &format!("/v3/{path}"), "", &json!({})).await.1;
    let (keys, whole) = (call("maintenance/hashkv").await, call("maintenance/hash").await);
    assert_eq!((&keys["compact_revision"], &keys["hash"]), (&json!("-1"), &whole["hash"]));
    assert!(whole["hash"].is_u64(), "{whole}");
    assert_eq!(call("maintenance/defragment").await, json!({}));
    assert_eq!(call("maintenance/downgrade").await["message"], "etcdserver: invalid downgrade target version");
    for path in ["election/proclaim", "election/resign"] {
        assert_eq!(call(path).await["message"], r#""leader" field must be provided"#);
    }
}
