//! The Helm chart agrees with the Kustomize manifests, the binary, its schema and its documentation.
//!
//! These tests read the templates as text, so they need no `helm`. `tests/external/kubernetes/helm` renders and runs the chart.

use std::collections::BTreeSet;
use std::process::Command;

use d_engine_tests::cluster::process::d_engine;
use serde_json::Value;

use super::root;

const PAGE: &str = "docs/operating/kubernetes.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn yaml(path: &str) -> Value {
    serde_saphyr::from_str(&read(path)).unwrap()
}

/// The entries of a YAML text that begin with `key`, each with the lines that are indented below it.
fn entries(text: &str, key: &str) -> Vec<Value> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let lines: Vec<&str> = text.lines().collect();
    let starts = lines.iter().enumerate().filter(|(_, line)| line.trim_start().starts_with(&format!("{key}:")));
    let entry = |(at, first): (usize, &&str)| {
        let below = lines[at + 1..].iter().take_while(|line| depth(line) > depth(first));
        let entry: Vec<&str> = [first].into_iter().chain(below).map(|line| &line[depth(first)..]).collect();
        serde_saphyr::from_str::<Value>(&entry.join("\n")).unwrap()[key].clone()
    };
    starts.map(entry).collect()
}

#[test]
fn the_kustomize_manifests_do_not_drift_from_the_chart() {
    let pod = ["ports", "startupProbe", "readinessProbe", "livenessProbe", "terminationGracePeriodSeconds"];
    for (file, keys) in [
        ("statefulset.yaml", &pod[..]),
        ("statefulset.yaml", &["podManagementPolicy", "accessModes"]),
        ("services.yaml", &["ports", "clusterIP", "publishNotReadyAddresses"]),
        ("disruption-budget.yaml", &["maxUnavailable"]),
    ] {
        let (chart, manifest) =
            (read(&format!("deploy/helm/templates/{file}")), read(&format!("deploy/kubernetes/base/{file}")));
        // It is empty without TLS.
        let chart = chart.replace(r#"{{- include "d-engine.appProtocol" . | nindent 6 }}"#, "");
        for key in keys {
            assert!(!entries(&manifest, key).is_empty(), "{file} has no {key}");
            assert_eq!(entries(&chart, key), entries(&manifest, key), "{key} in {file}");
        }
    }
    let (values, set) = (yaml("deploy/helm/values.yaml"), yaml("deploy/kubernetes/base/statefulset.yaml"));
    let (pod, claim) = (&set["spec"]["template"]["spec"], &set["spec"]["volumeClaimTemplates"][0]);
    assert_eq!(values["replicas"], set["spec"]["replicas"]);
    assert_eq!(values["storage"]["size"], claim["spec"]["resources"]["requests"]["storage"]);
    assert_eq!(values["podSecurityContext"], pod["securityContext"]);
    let helpers = read("deploy/helm/templates/_helpers.tpl");
    let container = helpers.split_once("define \"d-engine.container\"").unwrap().1;
    assert_eq!(entries(container, "securityContext"), [pod["containers"][0]["securityContext"].clone()]);
}

/// Both run in one namespace while the data moves from one to the other.
#[test]
fn the_kustomize_manifests_select_their_own_pods_and_none_of_the_chart() {
    const COMPONENT: &str = "app.kubernetes.io/component";
    let set = yaml("deploy/kubernetes/base/statefulset.yaml");
    let released = serde_json::json!({ "matchLabels": { "app.kubernetes.io/name": "d-engine" } });
    assert_eq!(set["spec"]["selector"], released, "Kubernetes rejects a change of this selector");
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    let of_chart = entries(&read("deploy/helm/templates/_helpers.tpl"), COMPONENT);
    assert!(!of_chart.is_empty() && labels[COMPONENT].is_string() && !of_chart.contains(&labels[COMPONENT]));
    for (file, key) in [("services.yaml", "selector"), ("disruption-budget.yaml", "matchLabels")] {
        let selectors = entries(&read(&format!("deploy/kubernetes/base/{file}")), key);
        assert!(!selectors.is_empty() && selectors.iter().all(|selector| selector == labels), "{file}: {selectors:?}");
    }
}

#[test]
fn the_chart_and_its_page_name_this_version() {
    let (chart, version) = (yaml("deploy/helm/Chart.yaml"), env!("CARGO_PKG_VERSION"));
    for key in ["version", "appVersion"] {
        assert_eq!(chart[key], version, "{key} in deploy/helm/Chart.yaml");
    }
    let page = read(PAGE);
    let tags: Vec<&str> = page.split("REGISTRY/d-engine:").skip(1).collect();
    assert!(!tags.is_empty() && tags.iter().all(|tag| tag.starts_with(version)), "the image in {PAGE}");
}

#[test]
fn the_chart_has_the_alerts_of_deploy_monitoring() {
    let alerts = read("deploy/helm/files/alerts.yaml");
    assert!(
        alerts == read("deploy/monitoring/alerts.yaml"),
        "deploy/helm/files/alerts.yaml is stale: run make generate"
    );
    assert!(!root().join("deploy/helm/files/alerts.yaml").is_symlink(), "Flux drops symbolic links");
    // The chart limits the rules to one release by extending this matcher.
    for rule in yaml("deploy/monitoring/alerts.yaml")["groups"][0]["rules"].as_array().unwrap() {
        let expression = rule["expr"].as_str().unwrap();
        let selectors = expression.matches("d_engine_").count() + expression.matches("up{").count();
        assert_eq!(expression.matches("{job=\"d-engine\"").count(), selectors, "{expression}");
        assert!(rule["labels"].is_object(), "{expression}");
    }
}

#[test]
fn every_value_is_in_the_schema_and_on_the_page() {
    fn compare(values: &Value, schema: &Value, path: &str) {
        let (Some(values), Some(known)) = (values.as_object(), schema["properties"].as_object()) else { return };
        for (name, value) in values {
            compare(value, known.get(name).unwrap_or_else(|| panic!("the schema lacks {path}{name}")), name);
        }
    }
    let (values, page) = (yaml("deploy/helm/values.yaml"), read(PAGE));
    compare(&values, &serde_json::from_str(&read("deploy/helm/values.schema.json")).unwrap(), "");
    for name in values.as_object().unwrap().keys() {
        assert!(page.contains(&format!("`{name}`")), "{PAGE} does not mention {name}");
    }
}

#[test]
fn every_flag_of_the_pods_and_hooks_exists() {
    for (template, commands) in [
        ("statefulset.yaml", &["server"][..]),
        ("hooks.yaml", &["prepare-scale-down", "reconcile"]),
        ("_helpers.tpl", &["reconcile"]),
    ] {
        let help = |command: &&str| {
            let output = Command::new(d_engine()).args(["kubernetes", command, "--help"]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let help: String = commands.iter().map(help).collect();
        let text = read(&format!("deploy/helm/templates/{template}"));
        let flags = text.split([' ', '"']).filter(|word| word.starts_with("--"));
        let flags: BTreeSet<&str> = flags.filter_map(|word| Some(word.split_once('=')?.0)).collect();
        assert!(flags.len() > 1, "{template} has only {flags:?}");
        for flag in flags {
            assert!(help.contains(&format!("{flag} <")), "{template}: there is no flag {flag}");
        }
    }
}

/// Argo CD runs this hook before anything is installed, and an upgrade must be able to repair a cluster that is down.
#[test]
fn the_hook_before_an_upgrade_needs_no_cluster_unless_pods_are_deleted() {
    for installed in [None, Some("1"), Some("3")] {
        let mut hook = Command::new(d_engine());
        hook.args(["kubernetes", "prepare-scale-down", "--name=db", "--namespace=shop", "--replicas=3"]);
        // A client with these options cannot even be built.
        hook.env_clear().env("D_ENGINE_TLS_KEY", "missing.key").envs(installed.map(|n| ("INSTALLED_REPLICAS", n)));
        let output = hook.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
