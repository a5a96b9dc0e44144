//! With default arguments, a call destroys only what it names, a read is complete or fails, and a failure never looks like
//! a success.

use std::fmt::Debug;
use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{
    Client, Error, ErrorKind, JobRun, KeyRange, LogRecord, Observer, OnceResult, Op, Outcome, Revision, RunStatus, Txn,
    TxnResult,
};
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::{self, txn_operation, txn_result};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;
use tokio::sync::mpsc;

/// Ten values of this size fill a page.
const LARGE: usize = 100 << 10;

#[track_caller]
fn assert_rejected<T: Debug>(result: Result<T, Error>, cause: &str) {
    let error = result.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::InvalidArgument, Outcome::NotApplied), "{error}");
    assert!(error.message().contains(cause), "{error}");
}

fn jobs() -> KeyRange {
    KeyRange::prefix("jobs/")
}

async fn put_large_jobs(client: &Client) {
    for job in 10..25 {
        client.put(format!("jobs/{job}"), vec![0; LARGE]).await.unwrap();
    }
}

async fn win(client: &Client, job: &str) -> Box<JobRun> {
    match client.once(job, UNIX_EPOCH + Duration::from_secs(3600)).ttl(TIMEOUT).claim().await.unwrap() {
        OnceResult::Won(run) => run,
        skipped => panic!("{skipped:?}"),
    }
}

#[tokio::test]
async fn a_namespace_with_an_empty_prefix_does_not_clear_the_store() {
    let cluster = Cluster::start(1).await;
    let unset = cluster.client(TIMEOUT).namespace("");
    unset.put("tenants/7/key", "").await.unwrap();
    for range in [KeyRange::all(), KeyRange::from("a")] {
        assert_rejected(unset.delete_range(range.clone()).await, "prefix is empty");
        assert_rejected(unset.txn(Txn::new().then(Op::delete_range(range))).await, "prefix is empty");
    }
    assert_eq!(unset.namespace("tenants/7/").delete_range(KeyRange::all()).await.unwrap().deleted, 1);
}

#[tokio::test]
async fn a_watch_without_puts_and_deletions_is_rejected() {
    let cluster = Cluster::start(1).await;
    assert_rejected(cluster.client(TIMEOUT).watch("key").puts_only().deletes_only().await, "omit both");
}

#[tokio::test]
async fn an_empty_prefix_start_or_end_deletes_nothing() {
    let cluster = Cluster::start(1).await;
    let root = cluster.client(TIMEOUT);
    root.put("outside", "").await.unwrap();
    for (client, others) in [(root.namespace("tenant/"), 0), (root.clone(), 1)] {
        for key in [&b"\0"[..], b"a", b"z", b"\xff\xff"] {
            client.put(key, "").await.unwrap();
        }
        let between = KeyRange::between;
        for range in [KeyRange::prefix(""), KeyRange::default(), KeyRange::from(""), between("", "b"), between("a", "")]
        {
            assert_rejected(client.delete_range(range.clone()).await, "is empty");
            let nested = Op::txn(Txn::new().otherwise(Op::delete_range(range.clone())));
            assert_rejected(
                client.txn(Txn::new().then(Op::delete_range(KeyRange::all())).then(nested)).await,
                "is empty",
            );
            let message = v1::DeleteRangeRequest { range: Some(range.into()), ..Default::default() };
            assert_rejected(client.request(Request::DeleteRange(message)).await, "is empty");
        }
        assert_eq!(client.delete_range(KeyRange::prefix([0xff])).await.unwrap().deleted, 1);
        assert_eq!(client.delete_range(KeyRange::from("z")).await.unwrap().deleted, 1);
        assert_eq!(client.delete_range(KeyRange::all()).await.unwrap().deleted, 2 + others);
    }
}

#[tokio::test]
async fn an_empty_name_and_an_option_without_effect_are_rejected_before_any_request() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let work = async |_| Ok::<(), Error>(());
    assert_rejected(client.lock("").acquire().await, "is empty");
    assert_rejected(client.semaphore("", 2).acquire_now().await, "is empty");
    assert_rejected(client.lock("").status().await, "is empty");
    assert_rejected(client.election("").campaign("me").await, "is empty");
    assert_rejected(client.election("").lead("me", work).await, "is empty");
    assert_rejected(client.election("").leader().await, "is empty");
    assert_rejected(client.election("").observe().await, "is empty");

    assert_rejected(client.election("e").timeout(TIMEOUT).lead("me", work).await, "timeout");
    assert_rejected(client.lock("l").label("backup").value("me").acquire().await, "label");
    assert_rejected(client.range(jobs()).count_only().limit(1).await, "limit");
    assert_rejected(client.txn(Txn::new().then(Op::put("k", ""))).revision(Revision(1)).await, "revision");
    let (put, lease) = (Op::put("k", ""), d_engine_client::LeaseId(1));
    for misused in [
        Op::delete_range(jobs()).limit(1),
        Op::increment("k", 1).lease(lease),
        Op::get("k").return_previous(),
        Op::delete("k").ttl(TIMEOUT),
        put.clone().min(0),
        put.max(0),
    ] {
        assert_rejected(client.txn(Txn::new().then(Op::txn(Txn::new().otherwise(misused)))).await, "applies only to");
    }
    assert!(client.range(KeyRange::all()).await.unwrap().kvs.is_empty());
}

#[tokio::test]
async fn only_the_client_that_was_built_closes() {
    let cluster = Cluster::start(1).await;
    let (client, other) = (cluster.client(TIMEOUT), cluster.client(TIMEOUT));
    let guard = client.lock("l").ttl(TIMEOUT).acquire().await.unwrap();
    for view in [client.namespace("tenant/"), client.within(TIMEOUT)] {
        assert!(!view.close().await && !view.close_within(TIMEOUT).await);
        view.abort();
        view.put("k", "v").await.unwrap();
    }
    assert!(guard.is_held());
    // A close that is not awaited still closes.
    drop(client.close());
    guard.lost().await;
    drop(other.lock("l").timeout(TIMEOUT / 2).acquire().await.unwrap());
}

#[tokio::test]
async fn a_range_has_every_key_and_a_page_has_a_cursor() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT).namespace("tenant/");
    put_large_jobs(&client).await;
    let all = client.range(jobs()).await.unwrap();
    assert_eq!((all.kvs.len(), all.count, all.rest), (15, Some(15), None));
    let limited = client.range(jobs()).descending().limit(12).await.unwrap();
    assert_eq!((limited.kvs.len(), limited.rest), (12, Some(KeyRange::between("jobs/", "jobs/13"))));

    let first = client.range(jobs()).limit(8).page(None).await.unwrap();
    client.delete("jobs/24").await.unwrap();
    let cursor = first.cursor.as_deref();
    let second = client.range(jobs()).limit(8).page(cursor).await.unwrap();
    assert_rejected(client.range(KeyRange::prefix("users/")).page(cursor).await, "cursor");
    assert!([first.kvs, second.kvs].concat() == all.kvs && second.cursor.is_none(), "the pages have one revision");
}

#[tokio::test]
async fn a_transaction_never_returns_a_part_of_a_range() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    put_large_jobs(&client).await;
    let (read, delete) = (Op::range(jobs()), Op::delete_range(KeyRange::from("jobs/2")));
    let nested = |operation: &Op| Op::txn(Txn::new().otherwise(operation.clone()));
    for (first, second) in [(read.clone(), delete.clone()), (nested(&read), nested(&delete))] {
        assert_rejected(client.txn(Txn::new().then(first).then(second)).await, "previous values");
    }

    let elsewhere = Op::delete_range(KeyRange::prefix("jobs0"));
    let reads = Txn::new().then(read.clone().limit(2)).then(read).then(elsewhere).otherwise(delete);
    let results = client.txn(reads).await.unwrap().results;
    let [TxnResult::Range(Ok(limited)), TxnResult::Range(Err(_)), _] = &results[..] else { panic!("a range was cut") };
    assert_eq!(limited.kvs.len(), 2);

    let range = txn_operation::Operation::Range(v1::RangeRequest { range: Some(jobs().into()), ..Default::default() });
    let message = v1::TxnRequest { then: vec![v1::TxnOperation { operation: Some(range) }], ..Default::default() };
    let Reply::Txn(raw) = client.request(Request::Txn(message)).await.unwrap() else { panic!("another reply") };
    assert!(matches!(&raw.results[0].result, Some(txn_result::Result::Range(cut)) if cut.more && cut.kvs.is_empty()));

    let taken = client.txn(Txn::new().then(Op::delete_range(jobs()).return_previous())).await.unwrap();
    assert!(matches!(&taken.results[0], TxnResult::DeleteRange(deleted) if deleted.previous.len() == 15));
}

#[tokio::test]
async fn execute_records_the_result_of_its_work_and_stops_it_at_a_loss() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    assert_eq!(win(&client, "good").await.execute(async { Ok::<_, Error>(7) }).await.unwrap(), 7);
    assert_rejected(
        win(&client, "bad").await.execute(client.delete_range(KeyRange::prefix("")).into_future()).await,
        "empty",
    );
    let lost = win(&client, "lost").await;
    let revokes = async {
        client.revoke_lease(lost.lease()).await?;
        std::future::pending::<Result<(), Error>>().await
    };
    assert_eq!(lost.execute(revokes).await.unwrap_err().kind(), ErrorKind::LeaseNotFound);

    let closing = cluster.client(TIMEOUT);
    let returns_early = async {
        closing.abort();
        Ok::<_, Error>(())
    };
    assert_eq!(
        win(&closing, "stopped").await.execute(returns_early).await.unwrap_err().kind(),
        ErrorKind::LeaseNotFound
    );
    let jobs = client.jobs("").await.unwrap();
    let statuses = ["good", "bad", "lost"].map(|job| jobs[job].status);
    assert_eq!(statuses, [RunStatus::Succeeded, RunStatus::Failed, RunStatus::Abandoned]);
    assert_eq!(jobs["stopped"].ended, None);
}

#[tokio::test]
async fn the_client_logs_a_skipped_run() {
    struct Warnings(mpsc::Sender<String>);
    impl Observer for Warnings {
        fn logged(&self, record: &LogRecord<'_>) {
            if record.text.starts_with("job") && record.is_warning {
                self.0.try_send(record.text.to_owned()).unwrap();
            }
        }
    }
    let cluster = Cluster::start(1).await;
    let (sender, mut warnings) = mpsc::channel(8);
    let builder = Client::builder().endpoints([cluster.node(1).address.to_string()]).observer(Warnings(sender));
    let client = builder.call_timeout(TIMEOUT).build().unwrap();
    let _run = win(&client, "report").await;
    for hour in [1, 2] {
        drop(client.once("report", UNIX_EPOCH + Duration::from_secs(3600 * hour)).claim().await.unwrap());
    }
    let warning = warnings.try_recv().unwrap();
    assert!(
        warning.starts_with(r#"job "report" at 1970-01-01T02:00:00Z: skipped, because an earlier run"#),
        "{warning}"
    );
}
