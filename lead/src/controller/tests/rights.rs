//! The role of the manifests gives the permissions that the controller uses, and no others.

use d_engine_fake_kubernetes::Right;
use serde::Deserialize;

use super::*;

#[derive(Deserialize)]
struct Role {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    api_groups: Vec<String>,
    resources: Vec<String>,
    verbs: Vec<String>,
}

#[tokio::test]
async fn the_role_gives_every_right_that_is_needed_and_no_other() {
    let mut stage = Stage::new();
    // With d-engine fewer are needed.
    stage.store = Store::Kubernetes(KubeApi { client: stage.fake.client("any"), metrics: Metrics::new() });
    stage.service(enabled());
    stage.pods([pod("a", 9), pod("b", 8), pod("c", 7)]);
    let _controller = stage.controller("c");
    for active in ["a", "b", "c"] {
        stage.until_active(active).await;
        stage.fake.remove("pods", active);
    }
    stage.until_none_active().await;
    // An event that is repeated changes the one that is there.
    stage.event("LeaderChanged").await;
    let repeated =
        |fake: &Fake| fake.rights().iter().any(|(verb, _, resource)| verb == "patch" && resource == "events");
    stage.fake.until("an event is repeated", repeated).await;
    stage.service(json!({"zen-lead.io/enabled": "true", "d-engine/lease": "work"}));
    let followed =
        |fake: &Fake| fake.rights().iter().any(|(verb, _, resource)| verb == "watch" && resource == "leases");
    stage.fake.until("the Lease is followed", followed).await;
    stage.service(json!({}));
    stage.fake.until("all is gone", |fake| fake.all("services").len() == 1).await;

    let role = include_str!("../../../../deploy/lead/templates/role.yaml");
    let role: Role = serde_saphyr::from_str(role).expect("a role");
    let mut given = BTreeSet::new();
    for rule in &role.rules {
        for (group, resource) in
            rule.api_groups.iter().flat_map(|group| rule.resources.iter().map(move |of| (group, of)))
        {
            given.extend(rule.verbs.iter().map(|verb| (verb.clone(), group.clone(), resource.clone())));
        }
    }
    let needed = stage.fake.rights();
    assert_eq!(needed.difference(&given).collect::<Vec<_>>(), Vec::<&Right>::new(), "missing");
    assert_eq!(given.difference(&needed).collect::<Vec<_>>(), Vec::<&Right>::new(), "needless");
}
