//! History rules during a rolling upgrade.

use std::time::Duration;

use d_engine_client::ErrorKind;
use d_engine_proto::NodeId;
use d_engine_tests::cluster::Shape;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::TIMEOUT;

use super::binary::{released_cluster, restart_with};

/// An upgraded member serves the history at once, whichever version leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn history_rules_wait_for_the_end_of_an_upgrade() {
    let mut cluster = released_cluster(Shape::stable()).await;
    restart_with(&mut cluster, 1, &d_engine()).await;
    let (admin, upgraded) = (cluster.client(TIMEOUT), cluster.endpoints().client_of_one(0, TIMEOUT));
    let retention = Duration::from_secs(3600);
    for leader in [1, 2] {
        admin.transfer_leadership().to(NodeId(leader)).await.unwrap();
        admin.put("config/a", "old").await.unwrap();
        assert_eq!(upgraded.keep_history("config/", retention).await.unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(upgraded.history("config/a").await.unwrap().changes.len(), leader as usize);
        admin.check().await.unwrap();
    }
    for id in [2, 3] {
        restart_with(&mut cluster, id, &d_engine()).await;
    }
    admin.keep_history("config/", retention).await.unwrap();
    admin.put("config/a", "new").await.unwrap();
    let changes = admin.history("config/a").await.unwrap().changes;
    assert_eq!(changes.iter().map(|change| change.time.is_some()).collect::<Vec<_>>(), [true, false, false]);
    admin.check().await.unwrap();
}
