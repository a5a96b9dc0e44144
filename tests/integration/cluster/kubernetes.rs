//! Kubernetes accepts the manifests, and they name the images of this version. The stage `kubelet` runs them.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The source of the schema, which comes through the proxy for Go modules into Go's own cache.
const KUBERNETES: &str = "k8s.io/kubernetes@v1.36.8";
const SCHEMA: &str = "api/openapi-spec/swagger.json";

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/kubernetes").join(path)).unwrap()
}

/// What `kubectl apply --kustomize` sends, without a component.
fn resources() -> Vec<Value> {
    let parsed = |file: &str| -> Vec<Value> { serde_saphyr::from_multiple(&read(&format!("base/{file}"))).unwrap() };
    let kustomization = &parsed("kustomization.yaml")[0];
    let files = kustomization["resources"].as_array().unwrap();
    files.iter().flat_map(|file| parsed(file.as_str().unwrap())).collect()
}

fn stateful_set() -> Value {
    resources().into_iter().find(|resource| resource["kind"] == "StatefulSet").unwrap()
}

#[test]
fn kubernetes_knows_every_field() {
    let download = Command::new("go").args(["mod", "download", "-json", KUBERNETES]).output().expect("go runs");
    let answer: Value = serde_json::from_slice(&download.stdout).unwrap_or_default();
    let Some(directory) = answer["Dir"].as_str() else {
        // Bypasses the output capture of the test runner, since a test that was not run must be seen.
        let reason = answer["Error"].as_str().unwrap_or("no answer").lines().next().unwrap_or_default().to_owned();
        return drop(writeln!(std::io::stderr(), "manifests: not run: no schema of Kubernetes ({reason})"));
    };
    let schema: Value = serde_json::from_slice(&std::fs::read(Path::new(directory).join(SCHEMA)).unwrap()).unwrap();
    let definitions = &schema["definitions"];
    let resources = resources();
    assert!(resources.len() > 3);
    let mut wrong = Vec::new();
    for resource in &resources {
        let (kind, version) = (resource["kind"].as_str().unwrap(), resource["apiVersion"].as_str().unwrap());
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        let wanted = serde_json::json!([{ "group": group, "kind": kind, "version": version }]);
        let mut known = definitions.as_object().unwrap().values();
        let definition = known.find(|definition| definition["x-kubernetes-group-version-kind"] == wanted);
        check(definitions, definition.unwrap_or_else(|| panic!("no {kind} in {version}")), resource, kind, &mut wrong);
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    let misspelt = serde_json::json!({ "spec": { "replicas": "3", "replica": 3 } });
    check(definitions, &definitions["io.k8s.api.apps.v1.StatefulSet"], &misspelt, "", &mut wrong);
    assert_eq!(
        wrong.len(),
        4,
        "selector and template are missing, one field has the wrong type, one is unknown: {wrong:?}"
    );
}

/// Adds to `wrong` what a definition of an OpenAPI document does not allow in `value`.
fn check(definitions: &Value, schema: &Value, value: &Value, place: &str, wrong: &mut Vec<String>) {
    if let Some(name) = schema["$ref"].as_str() {
        return check(definitions, &definitions[name.trim_start_matches("#/definitions/")], value, place, wrong);
    }
    let fits = match schema["type"].as_str() {
        Some("string") => value.is_string() || (schema["format"] == "int-or-string" && value.is_i64()),
        Some("integer") => value.is_i64(),
        Some("number") => value.is_number(),
        Some("boolean") => value.is_boolean(),
        Some("array") => value.is_array(),
        _ => value.is_object(),
    };
    if !fits {
        wrong.push(format!("{place}: {value} is no {}", schema["type"]));
    }
    for item in value.as_array().into_iter().flatten() {
        check(definitions, &schema["items"], item, place, wrong);
    }
    let Some(fields) = value.as_object() else { return };
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        if !fields.contains_key(name) {
            wrong.push(format!("{place}: {name} is missing"));
        }
    }
    for (name, value) in fields {
        match schema["properties"].get(name).or(schema.get("additionalProperties")) {
            Some(schema) => check(definitions, schema, value, &format!("{place}.{name}"), wrong),
            None => wrong.push(format!("{place}: there is no field {name}")),
        }
    }
}

/// `latest` may differ from pod to pod and from day to day.
#[test]
fn the_image_is_that_of_this_version() {
    let set = stateful_set();
    let containers = set["spec"]["template"]["spec"]["containers"].as_array().unwrap();
    for container in containers {
        assert_eq!(container["image"], format!("d-engine:{}", env!("CARGO_PKG_VERSION")));
    }
    let built = format!("--tag d-engine:{} PACKAGES", env!("CARGO_PKG_VERSION"));
    for file in ["../container/Containerfile", "../../docs/operating/containers.md"] {
        assert!(read(file).contains(&built), "{file}: the command that builds it");
    }
    assert!(!read("kustomization.yaml").contains("newTag"), "it has one place");

    // All places that build, push or install an image, that of the controller included.
    for file in [
        "../../docs/operating/containers.md",
        "../container/Containerfile",
        "../lead/Chart.yaml",
        "../lead/kustomization.yaml",
        "../lead/values.yaml",
        "../../docs/guides/lead-kubernetes.md",
    ] {
        // A colon also follows the paths of a volume.
        let text = read(file).replace("/etc/d-engine:", "");
        let named = ["d-engine:", "d-engine-lead:"].into_iter().flat_map(|image| text.split(image).skip(1));
        let tags = named.filter_map(|rest| rest.split_whitespace().next());
        // With a port, it is the address of a node.
        let tags: Vec<&str> = tags.filter(|tag| *tag != "9081").collect();
        assert!(!tags.is_empty() && tags.iter().all(|tag| *tag == env!("CARGO_PKG_VERSION")), "{file}: {tags:?}");
    }
    let chart: Value = serde_saphyr::from_str(&read("../lead/Chart.yaml")).unwrap();
    for key in ["version", "appVersion"] {
        assert_eq!(chart[key], env!("CARGO_PKG_VERSION"), "{key} of the chart");
    }
}

#[test]
fn an_image_is_made_of_the_archive_of_this_version() {
    let file = read("../container/Containerfile");
    let added: Vec<&str> = file.lines().filter(|line| line.starts_with("ADD ")).collect();
    let version = env!("CARGO_PKG_VERSION");
    let archive = |name| format!("ADD {name}-{version}-linux-${{TARGETARCH}}.tar.gz /");
    assert_eq!(added, [archive("d-engine-lead"), archive("d-engine")]);
}
