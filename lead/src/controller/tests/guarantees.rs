//! The controller's guarantees in the cases where zen-lead, which it can replace, fails.

use super::*;

#[tokio::test]
async fn a_foreign_service_is_neither_removed_nor_taken_over() {
    let stage = Stage::new();
    let foreign = json!({"metadata": {"name": "x-leader"}, "spec": {"ports": [{"port": 1}], "selector": {"app": "y"}}});
    stage.fake.put("services", foreign);
    let before = stage.fake.get("services", "x-leader");
    stage.service(json!({}));
    stage.fake.put(
        "services",
        json!({"metadata": {"name": "other", "annotations": enabled()}, "spec": service(json!({}))["spec"]}),
    );
    stage.pods([pod("a", 9)]);
    let _controller = stage.controller("c");
    stage.until_active("a").await;
    assert_eq!(stage.fake.get("services", "x-leader"), before, "`x` has no annotation");

    stage.service(enabled());
    assert!(stage.event("LeaderServiceNameTaken").await.contains("x-leader"));
    stage.service(json!({}));
    stage.service(enabled());
    stage.service(json!({"zen-lead.io/enabled": "true", "zen-lead.io/leader-service-name": "x-active"}));
    stage.fake.until("it has another one", |fake| !fake.get("endpointslices", "x-active-ipv4").is_null()).await;
    assert_eq!(stage.fake.get("services", "x-leader"), before);
}

#[tokio::test]
async fn without_an_active_replica_there_is_no_endpoint() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9)]).await;
    stage.pods([unready(pod("a", 9))]);
    stage.until_none_active().await;
    assert!(stage.event("NoReadyPods").await.contains("x-leader routes to no pod"));
}

#[tokio::test]
async fn a_terminating_pod_is_replaced_although_it_is_ready() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    let mut terminating = pod("a", 9);
    terminating["metadata"]["deletionTimestamp"] = json!(seconds_ago(0));
    stage.pods([terminating]);
    stage.until_active("b").await;
    stage.assert_never_two();
}

#[tokio::test]
async fn a_pod_is_chosen_once_it_was_ready_for_long_enough() {
    let stage = Stage::new();
    stage.service(json!({"zen-lead.io/enabled": "true", "zen-lead.io/min-ready-duration": "5500ms"}));
    stage.pods([pod("a", 0)]);
    let _controller = stage.controller("c");
    stage.until_none_active().await;
    stage.until_active("a").await;
}

#[tokio::test]
async fn node_ports_are_not_copied_and_an_unknown_port_does_not_affect_others() {
    let stage = Stage::new();
    let mut source = service(exposed());
    source["spec"]["type"] = json!("NodePort");
    source["spec"]["ports"] = json!([
        {"name": "http", "port": 80, "targetPort": "web", "nodePort": 31000},
        {"name": "admin", "port": 9090, "targetPort": "nowhere", "nodePort": 31001},
    ]);
    stage.fake.put("services", source);
    stage.pods([pod("a", 9)]);
    let _controller = stage.controller("c");
    stage.until_active("a").await;
    let ports = &stage.fake.get("services", "x-leader")["spec"]["ports"];
    assert_eq!((&ports[0]["port"], &ports[1]["port"]), (&json!(80), &json!(9090)));
    assert!(ports[0]["nodePort"] != 31000 && ports[1]["nodePort"] != 31001);
    let expected = json!([{"name": "http", "port": 8080, "protocol": "TCP"}]);
    assert_eq!(stage.fake.get("endpointslices", "x-leader-ipv4")["ports"], expected);
    assert!(stage.event("NamedPortResolutionFailed").await.contains("nowhere"));
}

/// Objects that zen-lead has left are repaired, too.
#[tokio::test]
async fn a_companion_gets_no_companion() {
    let stage = Stage::new();
    stage.service(enabled());
    let made = |name: &str, of: &str| {
        let owner = stage.fake.get("services", of)["metadata"]["uid"].clone();
        let labels = json!({"app.kubernetes.io/managed-by": "zen-lead", "zen-lead.io/source-service": of});
        let owners = json!([{"apiVersion": "v1", "kind": "Service", "name": of, "uid": owner}]);
        let metadata = json!({"name": name, "labels": labels, "annotations": enabled(), "ownerReferences": owners});
        stage.fake.put("services", json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}}));
    };
    made("x-leader", "x");
    made("x-leader-leader", "x-leader");
    stage.pods([pod("a", 9)]);
    let _controller = stage.controller("c");
    stage.until_active("a").await;
    stage.fake.until("there is one companion", |fake| fake.all("services").len() == 2).await;
    let companion = stage.fake.get("services", "x-leader");
    assert!(companion["metadata"]["annotations"]["zen-lead.io/enabled"].is_null());
}

#[tokio::test]
async fn a_companion_and_its_slices_are_deleted_with_their_owner() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9)]).await;
    let uid = |name: &str| stage.fake.get("services", name)["metadata"]["uid"].clone();
    let owner = |object: &Value| object["metadata"]["ownerReferences"][0]["uid"].clone();
    assert_eq!(owner(&stage.fake.get("services", "x-leader")), uid("x"));
    assert!(stage.fake.all("endpointslices").iter().all(|slice| owner(slice) == uid("x-leader")));
    stage.fake.remove("services", "x");
    assert!(stage.fake.all("services").is_empty() && stage.fake.all("endpointslices").is_empty());
}

#[tokio::test]
async fn each_address_family_has_a_slice_of_its_own() {
    let stage = Stage::new();
    stage.service(enabled());
    let mut dual = pod("a", 9);
    dual["status"]["podIPs"] = json!([{"ip": "10.1.0.7"}, {"ip": "fd00::7"}]);
    let mut v6 = pod("b", 8);
    v6["status"]["podIPs"] = json!([{"ip": "fd00::8"}]);
    v6["status"]["podIP"] = json!("fd00::8");
    stage.pods([dual, v6]);
    let _controller = stage.controller("c");
    let addresses = |fake: &Fake| {
        ["x-leader-ipv4", "x-leader-ipv6"]
            .map(|name| fake.get("endpointslices", name)["endpoints"][0]["addresses"][0].clone())
    };
    stage.fake.until("both are there", |fake| addresses(fake) == [json!("10.1.0.7"), json!("fd00::7")]).await;
    stage.fake.remove("pods", "a");
    stage.fake.until("the next has one", |fake| addresses(fake) == [Value::Null, json!("fd00::8")]).await;
    stage.assert_never_two();
}

#[tokio::test]
async fn a_pod_that_loses_its_label_and_a_renamed_companion_are_noticed() {
    let (stage, _controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    let mut other = pod("a", 9);
    other["metadata"]["labels"] = json!({"app": "quarantine"});
    stage.pods([other]);
    stage.until_active("b").await;

    stage.service(json!({"zen-lead.io/enabled": "true", "zen-lead.io/leader-service-name": "primary"}));
    stage.fake.until("the old name is gone", |fake| fake.get("services", "x-leader").is_null()).await;
    stage.until_active("b").await;
    assert_eq!(stage.fake.all("endpointslices").len(), 2);
    assert!(!stage.fake.get("endpointslices", "primary-ipv4").is_null());
    stage.assert_never_two();
}

#[tokio::test]
async fn a_controller_that_was_paused_cannot_overwrite_a_newer_decision() {
    let stage = Stage::new();
    stage.service(enabled());
    let _paused = stage.controller("paused");
    stage.until_none_active().await;
    let hold = stage.fake.hold("paused", "update", "endpointslices");
    stage.pods([pod("a", 9)]);
    hold.arrived().await;

    let _other = stage.controller("other");
    stage.fake.remove("pods", "a");
    stage.pods([pod("b", 8)]);
    stage.until_active("b").await;
    hold.release();
    stage.fake.remove("pods", "b");
    stage.pods([pod("c", 7)]);
    stage.until_active("c").await;
    stage.assert_never_two();
    let published: BTreeSet<_> = stage
        .fake
        .history("endpointslices")
        .iter()
        .flat_map(|(_, slice)| slice.iter().flat_map(pods_of).collect::<Vec<_>>())
        .collect();
    assert!(!published.contains("a"), "it was gone before anybody published it");
}

#[tokio::test]
async fn a_fail_over_is_measured_once_the_next_replica_has_the_traffic() {
    let (stage, controller) = Stage::led_by_a(enabled(), [pod("a", 9), pod("b", 8)]).await;
    stage.event("LeaderRoutingAvailable").await;
    // Two slices are emptied, then two are filled.
    let holds = [0; 4].map(|_| stage.fake.hold("c", "update", "endpointslices"));
    stage.fake.remove("pods", "a");
    for hold in &holds[..2] {
        hold.arrived().await;
        hold.release();
    }
    holds[2].arrived().await;
    let measured = |reason: &str| {
        let line = format!(
            "zen_lead_failover_latency_seconds_count{{namespace=\"default\",service=\"x\",reason=\"{reason}\"}} 1"
        );
        controller.metrics().contains(&line)
    };
    assert!(!measured("gone"));
    holds[2].release();
    holds[3].arrived().await;
    holds[3].release();
    stage.event("LeaderChanged").await;
    assert!(measured("gone"), "{}", controller.metrics());
}

#[tokio::test]
async fn readiness_needs_no_right_that_the_role_does_not_give() {
    let stage = Stage::new();
    let controller = stage.controller("c");
    stage.service(enabled());
    stage.until_none_active().await;
    assert_eq!(controller.state.ready().status(), 200);
    let rights = stage.fake.rights();
    assert!(!rights.iter().any(|(_, _, resource)| resource == "namespaces"), "{rights:?}");
}

#[tokio::test(start_paused = true)]
async fn a_companion_follows_the_access_rules_of_its_source() {
    const TYPE: &str = "networking.gke.io/load-balancer-type";
    const GLOBAL: &str = "networking.gke.io/internal-load-balancer-allow-global-access";
    const RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
    let stage = Stage::new();
    stage.service(enabled());
    let _controller = stage.controller("c");
    stage.until_none_active().await;
    stage.settle().await;
    let mut edited = stage.fake.get("services", "x-leader");
    edited["metadata"]["annotations"][RANGES] = json!("10.0.0.0/8");
    stage.fake.put("services", edited);

    let mut source = service(json!({"zen-lead.io/enabled": "true", TYPE: "Internal", GLOBAL: "true", "unknown": "1"}));
    source["metadata"]["annotations"]["d-engine/expose"] = json!("true");
    source["spec"]["type"] = json!("LoadBalancer");
    source["spec"]["allocateLoadBalancerNodePorts"] = json!(false);
    stage.fake.put("services", source.clone());
    assert!(stage.event("LeaderServiceChanged").await.ends_with("unknown"));
    let annotation = |name: &str| stage.fake.get("services", "x-leader")["metadata"]["annotations"][name].clone();
    assert_eq!(annotation(GLOBAL), "true");
    source["metadata"]["annotations"].as_object_mut().unwrap().remove(GLOBAL);
    stage.fake.put("services", source);
    stage.fake.until("global access has ended", |_| annotation(GLOBAL).is_null()).await;
    assert_eq!(annotation(RANGES), "10.0.0.0/8", "the operator's own restriction stays");
    let history = stage.fake.history("services").into_iter().filter_map(|(_, service)| service);
    for service in history.filter(|service| service["spec"]["type"] == "LoadBalancer") {
        assert_eq!(service["metadata"]["annotations"][TYPE], "Internal", "{service}");
        assert!(service["spec"]["ports"][0]["nodePort"].is_null(), "{service}");
    }
}

/// A label keeps this load balancer private, and the companion does not inherit labels.
#[tokio::test]
async fn a_companion_is_exposed_only_while_an_annotation_asks_for_it() {
    const RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
    let stage = Stage::new();
    let annotate = |annotations: Value| {
        let mut source = service(annotations);
        source["metadata"]["labels"] = json!({"pool": "internal"});
        source["metadata"]["annotations"][RANGES] = json!("10.0.0.0/8");
        source["spec"]["type"] = json!("LoadBalancer");
        source["spec"]["loadBalancerClass"] = json!("example.org/private");
        source["spec"]["loadBalancerSourceRanges"] = json!(["10.0.0.0/8"]);
        stage.fake.put("services", source);
    };
    let companion = || stage.fake.get("services", "x-leader");
    let assert_internal = || {
        let companion = companion();
        let spec = &companion["spec"];
        assert_eq!(spec["type"], "ClusterIP");
        let rejected = [&spec["loadBalancerClass"], &spec["loadBalancerSourceRanges"], &spec["ports"][0]["nodePort"]];
        assert!(rejected.iter().all(|field| field.is_null()), "{companion}");
        assert!(companion["metadata"]["annotations"][RANGES].is_null(), "{companion}");
    };
    annotate(enabled());
    let _controller = stage.controller("c");
    assert!(stage.event("LeaderServiceCreated").await.contains("d-engine/expose=true"));
    assert_internal();

    annotate(exposed());
    stage.fake.until("the companion is exposed", |_| companion()["spec"]["type"] == "LoadBalancer").await;
    assert_eq!(companion()["spec"]["loadBalancerClass"], "example.org/private");
    assert_eq!(companion()["metadata"]["annotations"][RANGES], "10.0.0.0/8");

    annotate(enabled());
    stage.fake.until("the companion is internal", |_| companion()["spec"]["type"] == "ClusterIP").await;
    assert_internal();
}

#[test]
fn an_existing_companion_keeps_its_type_while_its_source_has_it() {
    let type_after = |annotations: Value, of_source: &str, of_companion: &str| {
        let mut source = service(annotations);
        source["spec"]["type"] = json!(of_source);
        let source = serde_json::from_value(source).unwrap();
        let existing = serde_json::from_value(json!({"spec": {"type": of_companion}})).unwrap();
        let desired = companion::desired(&source, &Settings::of(&source, &[]).unwrap(), Some(&existing));
        companion::type_of(&desired).to_owned()
    };
    assert_eq!(type_after(enabled(), "LoadBalancer", "LoadBalancer"), "LoadBalancer");
    assert_eq!(type_after(enabled(), "ClusterIP", "LoadBalancer"), "ClusterIP");
    assert_eq!(type_after(enabled(), "LoadBalancer", "NodePort"), "ClusterIP");
    let hidden = json!({"zen-lead.io/enabled": "true", "d-engine/expose": "false"});
    assert_eq!(type_after(hidden, "LoadBalancer", "LoadBalancer"), "ClusterIP");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_annotation_is_reported_and_changes_nothing() {
    let stage = Stage::new();
    let annotate = |enabled: &str, strategy: &str, ports: &str| {
        let mut source = service(json!({
            "zen-lead.io/enabled": enabled,
            "zen-lead.io/sticky": "false",
            "zen-lead.io/strategy": strategy,
            "zen-lead.io/ports-mode": ports,
        }));
        source["spec"]["ports"] = json!([{"name": "http", "port": 80}, {"name": "admin", "port": 9090}]);
        stage.fake.put("services", source);
    };
    stage.pods([pod("a", 9), pod("b", 8), pod("c", 7)]);
    annotate("yes", "newest", "http");
    let controller = stage.controller("c");
    assert!(stage.event("InvalidAnnotation").await.contains("zen-lead.io/enabled: `yes`"));
    assert!(stage.fake.get("services", "x-leader").is_null());

    annotate("true", "newest", "http");
    stage.event("LeaderRoutingAvailable").await;
    let before = stage.fake.get("services", "x-leader");
    drop(controller);
    annotate("yes", "newst", "htp");
    let _restarted = stage.controller("c");
    stage.settle().await;
    assert_eq!(stage.fake.get("services", "x-leader"), before);
    stage.fake.remove("pods", "c");
    stage.until_active("b").await;
}
