//! Unavailable stores, lost watches, rejected requests, and several controllers at once.

use http::StatusCode;

use super::*;

#[tokio::test]
async fn while_the_store_is_away_the_last_route_stays() {
    let (stage, controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    stage.memory.set_away(true);
    stage.fake.remove("pods", "a");
    stage.fake.until("it has looked in vain", |_| controller.metrics().contains("error_type=\"conflict\"")).await;
    assert_eq!(active(&stage.fake), ["a".to_owned()].into());
    stage.memory.set_away(false);
    stage.until_active("b").await;
}

#[tokio::test]
async fn changes_that_no_watch_tells_of_are_noticed_by_the_next_look() {
    let stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8)]);
    let _controller = stage.controller_that_looks_every("c", Duration::from_millis(200));
    stage.until_active("a").await;
    stage.fake.lose_changes();
    stage.fake.remove("pods", "a");
    stage.until_active("b").await;
    stage.assert_never_two();
}

#[tokio::test]
async fn watches_that_end_are_begun_anew() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    stage.fake.end_watches();
    stage.fake.remove("pods", "a");
    stage.until_active("b").await;
}

#[tokio::test(start_paused = true)]
async fn an_api_server_that_dies_silently_is_noticed_within_half_a_minute() {
    let stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8)]);
    let _controller = stage.controller_that_looks_every("c", Duration::from_secs(3600));
    stage.until_active("a").await;
    stage.settle().await;
    stage.fake.silence_watches();
    stage.fake.remove("pods", "a");
    let noticed = tokio::time::timeout(Duration::from_secs(30), stage.until_active("b")).await;
    assert!(noticed.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_service_that_was_made_while_no_watch_ran_is_led() {
    let stage = Stage::new();
    let controller = stage.controller("c");
    stage.fake.until("it follows the Services", |_| controller.state.ready().status() == 200).await;
    stage.fake.lose_changes();
    stage.pods([pod("a", 9)]);
    stage.service(enabled());
    stage.fake.put("services", json!({"metadata": {"name": "y"}, "spec": service(json!({}))["spec"]}));

    // The list has two pages. A reconciliation after the first one would come too early.
    let pages = [0; 2].map(|_| stage.fake.hold("c", "list", "services"));
    stage.fake.forget_changes();
    pages[0].arrived().await;
    pages[0].release();
    pages[1].arrived().await;
    stage.settle().await;
    pages[1].release();
    stage.until_active("a").await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_was_removed_while_no_watch_ran_is_counted_no_more() {
    let stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("a", 9)]);
    let controller = stage.controller_that_looks_every("c", Duration::from_secs(3600));
    stage.until_active("a").await;
    stage.settle().await;
    let is_counted = || controller.metrics().contains("service=\"x\"");
    assert!(is_counted());
    stage.fake.lose_changes();
    stage.fake.remove("services", "x");
    // A list of the pods would trigger a reconciliation, which finds the Service gone.
    stage.fake.hold("c", "list", "pods");
    stage.fake.forget_changes();
    stage.fake.until("it is forgotten", |_| !is_counted()).await;
}

#[tokio::test]
async fn requests_that_are_refused_are_repeated_without_ever_two_active_ones() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    stage.fake.refuse("update", "endpointslices", StatusCode::CONFLICT, 3);
    stage.fake.refuse("list", "pods", StatusCode::INTERNAL_SERVER_ERROR, 2);
    stage.fake.remove("pods", "a");
    stage.until_active("b").await;
    stage.assert_never_two();
}

#[tokio::test]
async fn a_lease_that_could_not_be_read_is_soon_read_again() {
    let stage = Stage::new();
    stage.service(json!({"zen-lead.io/enabled": "true", "d-engine/lease": "work"}));
    stage.pods([pod("a", 9), pod("b", 8)]);
    let held_by = |pod: &str| {
        stage.fake.put("leases", json!({"metadata": {"name": "work"}, "spec": {"holderIdentity": pod}}));
    };
    held_by("a");
    let _controller = stage.controller_that_looks_every("c", Duration::from_secs(3600));
    stage.until_active("a").await;
    stage.fake.refuse("get", "leases", StatusCode::INTERNAL_SERVER_ERROR, 4);
    held_by("b");
    stage.until_active("b").await;
}

#[tokio::test]
async fn an_evicted_pod_has_no_time_to_come_back() {
    let annotations = json!({"zen-lead.io/enabled": "true", "zen-lead.io/failover-min-delay": "1h"});
    let (stage, _controller) = Stage::led_by_a(annotations, [pod("a", 9), pod("b", 8)]).await;
    let mut evicted = unready(pod("a", 9));
    evicted["status"]["phase"] = json!("Failed");
    stage.pods([evicted]);
    stage.until_active("b").await;
}

#[tokio::test]
async fn a_companion_that_the_api_does_not_let_be_changed_goes_on_leading() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    stage.fake.refuse("update", "services", StatusCode::FORBIDDEN, 1000);
    let mut source = service(exposed());
    source["spec"]["type"] = json!("LoadBalancer");
    stage.fake.put("services", source);
    assert!(stage.event("LeaderServiceRefused").await.contains("told to refuse"));
    stage.fake.remove("pods", "a");
    stage.until_active("b").await;
}

#[tokio::test]
async fn while_a_companion_cannot_have_its_new_name_the_former_one_goes_on() {
    let stage = Stage::new();
    stage.fake.put("services", json!({"metadata": {"name": "taken"}, "spec": {"ports": [{"port": 1}]}}));
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8), pod("c", 7)]);
    let _controller = stage.controller("c");
    for (name, reason, active, next) in
        [("taken", "LeaderServiceNameTaken", "a", "b"), ("Not_valid", "LeaderServiceRefused", "b", "c")]
    {
        stage.until_active(active).await;
        stage.service(json!({"zen-lead.io/enabled": "true", "zen-lead.io/leader-service-name": name}));
        stage.event(reason).await;
        stage.fake.remove("pods", active);
        stage.until_active(next).await;
        assert!(!stage.fake.get("services", "x-leader").is_null());
    }
    stage.assert_never_two();
}

#[tokio::test]
async fn a_service_that_loses_its_selector_routes_to_no_pod() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9)]).await;
    let mut source = service(enabled());
    source["spec"]["selector"] = Value::Null;
    stage.fake.put("services", source);
    stage.until_none_active().await;
    stage.event("InvalidService").await;
}

#[tokio::test]
async fn several_controllers_at_once_publish_one_replica() {
    for store in [None, Some(())] {
        let mut stage = Stage::new();
        if store.is_some() {
            let metrics = Metrics::new();
            stage.store = Store::Kubernetes(KubeApi { client: stage.fake.client("any"), metrics });
        }
        stage.service(enabled());
        let _controllers = ["p", "q", "r"].map(|name| stage.controller(name));
        for round in 0..5 {
            let names = [0, 1].map(|pod| format!("pod-{round}-{pod}"));
            stage.pods([pod(&names[0], 9), pod(&names[1], 8)]);
            stage.until_active(&names[0]).await;
            stage.fake.remove("pods", &names[0]);
            stage.until_active(&names[1]).await;
            stage.fake.remove("pods", &names[1]);
        }
        stage.assert_never_two();
    }
}

/// As during a rolling update that adds `--endpoints`.
#[tokio::test(start_paused = true)]
async fn controllers_with_different_stores_agree_and_the_token_never_falls() {
    let mut stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8), pod("c", 7)]);
    let new = stage.controller("new");
    stage.until_active("a").await;
    stage.store = Store::Kubernetes(KubeApi { client: stage.fake.client("any"), metrics: Metrics::new() });
    let old = stage.controller("old");
    let settle = async || {
        let fight = stage.fake.until("they fight", |fake| fake.history("endpointslices").len() > 50);
        tokio::select! {
            () = fight => panic!("the controllers keep writing"),
            () = stage.settle() => {}
        }
    };
    settle().await;
    stage.fake.remove("pods", "a");
    stage.until_active("b").await;
    settle().await;

    // The store of the new controller misses a decision, and then the companion is recreated.
    drop(new);
    stage.fake.remove("pods", "b");
    stage.until_active("c").await;
    settle().await;
    drop(old);
    stage.fake.remove("services", "x-leader");
    stage.store = Store::Memory(stage.memory.clone());
    let _new = stage.controller("new");
    stage.until_active("c").await;
    stage.assert_never_two();
    let slices = stage.fake.history("endpointslices").into_iter().filter(|(name, _)| name == "x-leader-ipv4");
    let slices = slices.filter_map(|(_, slice)| serde_json::from_value(slice?).ok());
    let tokens: Vec<u64> = slices.map(|slice| crate::controller::token(&slice)).collect();
    assert!(tokens.len() > 4 && tokens.is_sorted(), "{tokens:?}");
}
