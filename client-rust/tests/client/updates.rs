//! The fairness of updates between clients.

use std::cell::Cell;
use std::time::Duration;

use d_engine_client::{Change, Commit, ErrorKind, KeyValue, Outcome, UpdateSteps};
use d_engine_proto::defaults;
use futures_util::future::join_all;

use super::support::{Behaviour, TIMEOUT, client, cluster};
use super::virtual_time;

/// Each client keeps updating until all have succeeded, so newcomers compete in every round.
#[tokio::test]
async fn none_of_50_clients_starves_within_the_default_timeout() {
    virtual_time::start();
    let nodes = cluster(1);
    let clients: Vec<_> = (0..50).map(|_| client(&[&nodes[0]], TIMEOUT)).collect();
    for client in &clients {
        client.put("k", "").await.unwrap();
    }
    nodes[0].behave(Behaviour::Slow(Duration::from_millis(20)));
    let append = |kv: Option<&KeyValue>| Change::put([&kv.unwrap().value[..], b"x"].concat());
    let (timeout, served) = (Duration::from_millis(defaults::CLIENT_CALL_TIMEOUT_MS), Cell::new(0));
    let counts = join_all(clients.iter().map(async |client| {
        let mut count = 0;
        while served.get() < clients.len() {
            client.update("k", append).timeout(timeout).await.unwrap();
            count += 1;
            served.set(served.get() + usize::from(count == 1));
        }
        count
    }));
    let updates: usize = counts.await.into_iter().sum();
    assert_eq!(clients[0].get("k").await.unwrap().into_value().unwrap().len(), updates);
}

#[tokio::test]
async fn an_update_that_loses_every_round_times_out_as_not_applied() {
    virtual_time::start();
    let nodes = cluster(1);
    let client = client(&[&nodes[0]], TIMEOUT);
    client.put("k", "").await.unwrap();
    nodes[0].behave(Behaviour::Slow(Duration::from_millis(100)));
    // The deadline falls into every part of a round.
    for timeout in (3000..3200).step_by(25).map(Duration::from_millis) {
        let mut steps = UpdateSteps::begin(&client, "k".into(), None, Some(timeout)).await.unwrap();
        let error = loop {
            client.put("k", "other").await.unwrap();
            match steps.commit(Change::put("own")).await {
                Ok(commit) => assert!(matches!(commit, Commit::Again), "{commit:?}"),
                Err(error) => break error,
            }
        };
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::DeadlineExceeded, Outcome::NotApplied), "{error}");
    }
}
