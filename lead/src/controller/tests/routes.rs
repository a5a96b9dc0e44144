//! The user-visible behaviour: a companion, its annotations, and a migration from zen-lead.

use super::*;

#[tokio::test]
async fn an_annotated_service_gets_a_companion_that_leads_to_one_pod() {
    let stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("young", 3), pod("old", 9), unready(pod("older", 20))]);
    let controller = stage.controller("c");
    stage.until_active("old").await;
    stage.event("LeaderRoutingAvailable").await;

    let companion = stage.fake.get("services", "x-leader");
    assert!(companion["spec"]["selector"].is_null());
    let annotations = &companion["metadata"]["annotations"];
    let uid = stage.fake.get("pods", "old")["metadata"]["uid"].clone();
    assert_eq!(
        (&annotations["zen-lead.io/current-leader"], &annotations["zen-lead.io/leader-pod-uid"]),
        (&json!("old"), &uid)
    );
    let slice = stage.fake.get("endpointslices", "x-leader-ipv4");
    assert_eq!(slice["metadata"]["labels"]["kubernetes.io/service-name"], "x-leader");
    assert_eq!(slice["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"], "zen-lead");
    assert_eq!(slice["metadata"]["annotations"]["d-engine/token"], annotations["d-engine/token"]);
    assert_eq!(slice["endpoints"][0]["conditions"]["ready"], true);
    let metrics = controller.metrics();
    for line in [
        "zen_lead_leader_stable{namespace=\"default\",service=\"x\"} 1",
        "zen_lead_leader_services_total{namespace=\"default\"} 1",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }

    stage.service(json!({}));
    stage
        .fake
        .until("all is gone", |fake| fake.all("services").len() == 1 && fake.all("endpointslices").is_empty())
        .await;
}

#[tokio::test]
async fn the_route_that_zen_lead_has_made_is_taken_over_without_a_gap() {
    let stage = Stage::new();
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8)]);
    let uid = |resource: &str, name: &str| stage.fake.get(resource, name)["metadata"]["uid"].clone();
    let owned = |name: &str, by: &str, labels: Value| json!({"name": name, "labels": labels, "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": by, "uid": uid("services", by)}]});
    let labels = json!({"app.kubernetes.io/managed-by": "zen-lead", "zen-lead.io/source-service": "x"});
    let spec = json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    stage.fake.put("services", json!({"metadata": owned("x-leader", "x", labels.clone()), "spec": spec}));
    let mut labels = labels;
    labels["endpointslice.kubernetes.io/managed-by"] = json!("zen-lead");
    labels["kubernetes.io/service-name"] = json!("x-leader");
    let target = json!({"kind": "Pod", "name": "b", "namespace": "default", "uid": uid("pods", "b")});
    let endpoint = json!({"addresses": ["10.1.0.99"], "conditions": {"ready": true}, "targetRef": target});
    let metadata = owned("x-leader", "x-leader", labels);
    stage.fake.put("endpointslices", json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]}));

    let _controller = stage.controller("c");
    stage.fake.until("its slice is replaced", |fake| fake.get("endpointslices", "x-leader").is_null()).await;
    let mut slices = BTreeMap::new();
    for (name, slice) in stage.fake.history("endpointslices") {
        slices.insert(name, slice.map(|slice| pods_of(&slice)).unwrap_or_default());
        let active: BTreeSet<_> = slices.values().flatten().cloned().collect();
        assert_eq!(active, ["b".to_owned()].into());
    }
}

#[tokio::test]
async fn a_lease_tells_who_is_active() {
    let stage = Stage::new();
    stage.service(json!({"zen-lead.io/enabled": "true", "d-engine/lease": "work"}));
    stage.pods([pod("a", 9), pod("b", 8)]);
    let lease = |holder: &str| {
        let spec =
            json!({"holderIdentity": holder, "leaseDurationSeconds": 600, "renewTime": "2026-01-01T00:00:00.000000Z"});
        stage.fake.put("leases", json!({"metadata": {"name": "work"}, "spec": spec}));
    };
    lease("b_5d1c");
    let _controller = stage.controller("c");
    stage.until_active("b").await;
    lease("a_77aa");
    stage.until_active("a").await;
    lease("");
    stage.until_none_active().await;
    lease("elsewhere_5d1c");
    assert!(stage.event("ActivePodUnknown").await.contains("elsewhere is active"));
    stage.assert_never_two();
}

/// Controllers in Go call themselves by the hostname that they find.
#[tokio::test]
async fn the_holder_of_a_lease_is_known_by_its_hostname() {
    let stage = Stage::new();
    stage.service(json!({"zen-lead.io/enabled": "true", "d-engine/lease": "work"}));
    let long = format!("{}-x7k2p", "long-".repeat(13));
    let with = |name: &str, spec: Value| {
        let mut pod = pod(name, 9);
        spec.as_object().unwrap().iter().for_each(|(key, value)| pod["spec"][key] = value.clone());
        pod
    };
    stage.pods([
        with("named", json!({"hostname": "worker"})),
        with("on-node", json!({"hostNetwork": true, "nodeName": "node-1.example.org"})),
        with("other", json!({})),
        with(&long, json!({})),
    ]);
    let _controller = stage.controller("c");
    for (host, active) in [
        ("worker", "named"),
        ("node-1", "on-node"),
        ("other", "other"),
        ("node-1.example.org", "on-node"),
        ("worker.workers.default.svc.cluster.local", "named"),
        (&long[..63], long.as_str()),
    ] {
        let spec = json!({"holderIdentity": format!("{host}_5d1c"), "leaseDurationSeconds": 600});
        stage.fake.put("leases", json!({"metadata": {"name": "work"}, "spec": spec}));
        stage.until_active(active).await;
    }
    stage.assert_never_two();
}

#[tokio::test]
async fn only_the_ports_that_are_asked_for_are_led() {
    let stage = Stage::new();
    let mut source = service(json!({"zen-lead.io/enabled": "true", "zen-lead.io/ports-mode": "admin"}));
    source["spec"]["ports"] = json!([{"name": "http", "port": 80}, {"name": "admin", "port": 9090}]);
    stage.fake.put("services", source);
    stage.pods([pod("a", 9)]);
    let _controller = stage.controller("c");
    stage.until_active("a").await;
    assert_eq!(
        stage.fake.get("endpointslices", "x-leader-ipv4")["ports"],
        json!([{"name": "admin", "port": 9090, "protocol": "TCP"}])
    );
}

#[tokio::test]
async fn a_companion_has_a_load_balancer_of_its_own() {
    let stage = Stage::new();
    let of_the_source = [
        "argocd.argoproj.io/tracking-id",
        "kubernetes.io/elb.id",
        "service.kubernetes.io/ibm-load-balancer-cloud-provider-vpc-lb-name",
        "service.kubernetes.io/tke-existed-lbid",
        "somebody.example/load-balancer",
        "io.cilium/lb-ipam-ips",
        "kube-vip.io/loadbalancerIPs",
        "kubernetes.digitalocean.com/load-balancer-id",
        "lbipam.cilium.io/ips",
        "loadbalancer.openstack.org/load-balancer-id",
        "metallb.io/loadBalancerIPs",
        "metallb.universe.tf/loadBalancerIPs",
        "networking.gke.io/load-balancer-ip-addresses",
        "service.beta.kubernetes.io/aws-load-balancer-eip-allocations",
        "service.beta.kubernetes.io/aws-load-balancer-ipv6-addresses",
        "service.beta.kubernetes.io/aws-load-balancer-name",
        "service.beta.kubernetes.io/aws-load-balancer-private-ipv4-addresses",
        "service.beta.kubernetes.io/azure-load-balancer-ipv4",
        "service.beta.kubernetes.io/azure-pip-name",
    ];
    let shared = [
        "metallb.io/address-pool",
        "networking.gke.io/load-balancer-type",
        "service.beta.kubernetes.io/aws-load-balancer-access-log-s3-bucket-name",
        "service.beta.kubernetes.io/aws-load-balancer-scheme",
        "service.beta.kubernetes.io/azure-load-balancer-internal",
    ];
    let mut source = service(exposed());
    source["spec"]["type"] = json!("LoadBalancer");
    for name in of_the_source.iter().chain(&shared) {
        source["metadata"]["annotations"][*name] = json!("value");
    }
    stage.fake.put("services", source);
    let _controller = stage.controller("c");
    stage.until_none_active().await;
    let told = stage.event("LeaderServiceCreated").await;
    let annotations = &stage.fake.get("services", "x-leader")["metadata"]["annotations"];
    for name in of_the_source {
        assert!(annotations[name].is_null(), "{name}");
    }
    assert!(told.contains("kubernetes.io/elb.id") && !told.contains("scheme"), "{told}");
    for name in shared {
        assert_eq!(annotations[name], "value", "{name}");
    }
}

#[tokio::test]
async fn the_plan_tells_what_would_change_and_changes_nothing() {
    let (stage, planner) = Stage::led_by_a(enabled(), [pod("a", 9)]).await;
    stage.event("LeaderRoutingAvailable").await;
    planner.task.abort();
    let rows = async || {
        let services = stage.fake.all("services").into_iter().map(|service| serde_json::from_value(service).unwrap());
        crate::plan::table(&planner.state.reconciler, services.collect()).await.to_string()
    };
    assert!(rows().await.contains("nothing changes"), "{}", rows().await);
    stage.fake.remove("pods", "a");
    stage.pods([pod("b", 8)]);
    let before = stage.fake.history("endpointslices").len();
    let shown = rows().await;
    assert!(shown.contains("a loses the traffic") && shown.contains("b gets the traffic"), "{shown}");
    assert_eq!(stage.fake.history("endpointslices").len(), before);
}
