//! The last runs of scheduled jobs.

use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::OnceResult;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::TIMEOUT;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_shows_its_holder_and_then_its_result_as_text() {
    let cluster = Cluster::start(1).await;
    let once = cluster.client(TIMEOUT).once("report", UNIX_EPOCH + Duration::from_secs(1_600_000_000));
    let claimed = once.label("<i>web-1</i>").ttl(Duration::from_secs(3600)).claim().await.unwrap();
    let OnceResult::Won(run) = claimed else { panic!("{claimed:?}") };
    let browser = Browser::open(&cluster, &[]).await;
    browser.follow("Jobs").await;
    let shown = browser.see("#jobs", "running").await;
    assert!(["report", "2020-09-1", "<i>web-1</i>"].iter().all(|part| shown.contains(part)), "{shown}");
    run.finish(Err("<b>disk full</b>".to_owned())).await.unwrap();
    browser.see("#jobs td[data-name=Result]", "<b>disk full</b>").await;
}
