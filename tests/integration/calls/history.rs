//! The history of keys in namespaces, on real clusters. The conformance suite tests the reads themselves.

use std::time::Duration;

use d_engine_client::{Client, ErrorKind, KeyRange, Outcome};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn connect(cluster: &Cluster, pipelined: bool) -> Client {
    Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).pipelined(pipelined).build().unwrap()
}

async fn prefixes(client: &Client) -> Vec<String> {
    let rules = client.history_rules().await.unwrap().rules;
    rules.iter().map(|rule| String::from_utf8_lossy(&rule.prefix).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_confines_rules_and_erasure() {
    let cluster = Cluster::start(1).await;
    let whole = connect(&cluster, false);
    let (ours, theirs) = (whole.namespace("ours/"), whole.namespace("theirs/"));
    for tenant in [&ours, &theirs] {
        assert!(!tenant.keep_history("config/", DAY).await.unwrap().existed);
        tenant.put("config/password", "leaked").await.unwrap();
        tenant.put("config/password", "new").await.unwrap();
    }
    whole.keep_history("o", DAY).await.unwrap();
    assert_eq!(prefixes(&whole).await, ["o", "ours/config/", "theirs/config/"]);
    assert_eq!(prefixes(&ours).await, ["", "config/"]);

    assert_eq!(ours.erase_history(KeyRange::all()).await.unwrap().remaining_keys, 1);
    assert!(!format!("{:?}", ours.history_prefix("config/").await.unwrap()).contains("leaked"));
    let kept = theirs.history_prefix("config/").await.unwrap().changes;
    let oldest = kept.last().unwrap().kv.as_ref().unwrap();
    assert_eq!((&oldest.key[..], &oldest.value[..]), (&b"config/password"[..], &b"leaked"[..]));

    assert!(ours.drop_history("config/").await.unwrap().existed);
    assert_eq!(prefixes(&whole).await, ["o", "theirs/config/"]);
    whole.limit_history(1 << 20).await.unwrap();
    assert_eq!(ours.history_rules().await.unwrap().limit_bytes, 1 << 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_argument_changes_no_history() {
    let cluster = Cluster::start(1).await;
    let whole = connect(&cluster, true);
    let tenant = whole.namespace("tenant/");
    whole.keep_history("tenant/", DAY).await.unwrap();
    tenant.put("key", "value").await.unwrap();
    for change in [
        tenant.keep_history("", DAY),
        tenant.drop_history(""),
        tenant.erase_history(KeyRange::key("")),
        tenant.erase_history(KeyRange::prefix("")),
        tenant.erase_history(KeyRange::between("a", "")),
        whole.namespace("").erase_history(KeyRange::all()),
    ] {
        let error = change.await.unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidArgument, Outcome::NotApplied), "{error}");
    }
    assert!(tenant.history("key").await.unwrap().changes[0].time.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_does_not_lead_out_of_its_namespace() {
    let cluster = Cluster::start(1).await;
    let whole = connect(&cluster, true);
    whole.keep_history("b/", DAY).await.unwrap();
    let names = ["a/", "b/", "c/"];
    for key in ["1", "2", "3"] {
        for name in names {
            whole.namespace(name).put(key, name).await.unwrap();
        }
    }
    let first_cursor = async |name| whole.namespace(name).history_prefix("").limit(1).page(None).await.unwrap().cursor;
    assert!(!first_cursor("b/").await.unwrap().contains("622f"), "the cursor has the prefix, in hexadecimal");
    for origin in names {
        let cursor = whole.namespace(origin).history_prefix("").limit(1).page(None).await.unwrap().cursor.unwrap();
        for name in names {
            match whole.namespace(name).history_prefix("").page(Some(&cursor)).await {
                Ok(page) => {
                    assert!(page.changes.iter().all(|change| change.kv.as_ref().unwrap().value == name), "{page:?}");
                    assert!(
                        name != origin || page.changes.iter().map(|change| &change.key[..]).eq([b"2", b"1"]),
                        "{page:?}"
                    );
                }
                Err(error) => assert!(name != origin && error.kind() == ErrorKind::InvalidArgument, "{error}"),
            }
        }
    }
}
