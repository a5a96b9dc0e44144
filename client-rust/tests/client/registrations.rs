//! Registrations that miss a change of their key: a response is lost, or no watch reports a successor.

use std::time::Duration;

use d_engine_client::RegistrationState;
use d_engine_fake_nodes::store::refused;
use d_engine_proto::{ErrorCode, v1};
use futures_util::FutureExt;

use crate::fake_store::{FakeStore, client, eventually, nodes, put, soon};
use crate::support::{Behaviour, not_leader};

/// No renewal is due during a test.
const TTL: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn a_registration_recognizes_its_put_with_an_unknown_outcome() {
    let nodes = nodes(1, &FakeStore::new());
    let client = client(&nodes);
    let registration = client.register("k", "first").ttl(TTL).await.unwrap();
    let mut unknown = refused(ErrorCode::AlreadyAcknowledged);
    unknown.detail.set_outcome(v1::Outcome::Unknown);
    nodes[0].set(|script| script.txn_error = Some(unknown));
    registration.update("second").unwrap();
    soon("the update", registration.wait_registered()).await.unwrap();
    let kv = client.get("k").await.unwrap().kv.unwrap();
    assert_eq!((&kv.value[..], kv.version), (&b"second"[..], 2));
}

#[tokio::test]
async fn closing_a_registration_leaves_the_key_of_a_successor_that_it_has_not_noticed() {
    let store = FakeStore::new();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.mute = true);
    let client = client(&nodes);
    let registration = client.register("k", "first").ttl(TTL).await.unwrap();
    store.apply(&[put("k", "successor")]);
    assert_eq!(registration.state(), RegistrationState::Registered);
    registration.close().await.unwrap();
    assert_eq!(client.get("k").await.unwrap().into_value(), Some("successor".into()));
}

#[tokio::test]
async fn a_client_closes_while_its_registration_waits_for_a_leader() {
    let nodes = nodes(1, &FakeStore::new());
    let client = client(&nodes);
    let registration = client.register("k", "first").ttl(TTL).await.unwrap();
    nodes[0].set(|script| (script.leader, script.behaviour) = (None, Behaviour::Refuse(not_leader(None))));
    registration.update("second").unwrap();
    let mut write = client.put("other", "v").into_future();
    assert!((&mut write).now_or_never().is_none());
    eventually("the leader is given up", || client.leader().is_none()).await;
    assert!(!client.close_within(Duration::ZERO).await);
    assert_eq!(registration.state(), RegistrationState::Closed);
}

#[tokio::test]
async fn closing_a_registration_while_its_client_closes_succeeds_only_once_the_key_is_gone() {
    for is_served in [true, false] {
        let store = FakeStore::new();
        let nodes = nodes(1, &store);
        let client = client(&nodes);
        let registration = client.register("k", "up").ttl(TTL).await.unwrap();
        nodes[0].behave(if is_served { Behaviour::Serve } else { Behaviour::Silent });
        let mut closing = Box::pin(client.close_within(TTL));
        assert!(closing.as_mut().now_or_never().is_none());
        let closed = async { (registration.close().await.is_ok(), store.leases().is_empty()) };
        assert_eq!(tokio::join!(closed, closing).0, (is_served, is_served));
    }
}
