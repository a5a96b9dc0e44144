//! History rules during a rolling upgrade.

use std::time::Duration;

use d_engine_client::{Consistency, KeyRange};
use d_engine_proto::NodeId;
use d_engine_tests::cluster::Shape;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::TIMEOUT;

use super::binary::{released, released_cluster, restart_with};

const RETENTION: Duration = Duration::from_hours(1);

/// Both versions lead and follow, and the release then opens what today's version has stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn every_member_keeps_the_same_history_during_an_upgrade() {
    let mut cluster = released_cluster(Shape::stable()).await;
    let (admin, mut puts) = (cluster.client(TIMEOUT), 0);
    admin.keep_history("config/", RETENTION).await.unwrap();
    for binary in [d_engine(), released()] {
        restart_with(&mut cluster, 1, &binary).await;
        for leader in [1, 2] {
            admin.transfer_leadership().to(NodeId(leader)).await.unwrap();
            admin.keep_history(format!("rule-{puts}/"), RETENTION).await.unwrap();
            admin.put("config/erased", "secret").await.unwrap();
            admin.delete("config/erased").await.unwrap();
            admin.erase_history(KeyRange::key("config/erased")).await.unwrap();
            admin.put("config/kept", puts.to_string()).await.unwrap();
            puts += 1;

            let mut histories = Vec::new();
            for index in 0..3 {
                let member = cluster.endpoints().client_of_one(index, TIMEOUT);
                let history = member.history_prefix("config/").consistency(Consistency::Linearizable);
                histories.push(history.await.unwrap().changes);
            }
            assert!(histories.iter().all(|changes| *changes == histories[0]), "{histories:?}");
            let kept = histories[0].iter().filter(|change| change.key == "config/kept" && change.time.is_some());
            assert_eq!(kept.count(), puts);
            admin.check().await.unwrap();
        }
    }
}
