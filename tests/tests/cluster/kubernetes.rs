//! Kubernetes accepts the manifests, and the commands of their pods form a cluster that clients in any namespace can
//! use.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::cluster::process::{Process, d_engine};
use d_engine_tests::wait;
use serde_json::Value;

/// The source of the schema, which comes through the proxy for Go modules into Go's own cache.
const KUBERNETES: &str = "k8s.io/kubernetes@v1.36.8";
const SCHEMA: &str = "api/openapi-spec/swagger.json";

/// Runs a command in a file system that is like a pod's where it matters: in its host names and its volume.
const POD: &str =
    r#"mount --bind "$HOSTS" /etc/hosts && mount -t tmpfs tmpfs /var/lib && mkdir /var/lib/d-engine && exec "$@""#;

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/kubernetes").join(path)).unwrap()
}

/// What `kubectl apply --kustomize` sends.
fn resources() -> Vec<Value> {
    let parsed = |file: &str| -> Vec<Value> { serde_saphyr::from_multiple(&read(file)).unwrap() };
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
    for file in ["../container/Containerfile", "../README.md"] {
        assert!(read(file).contains(&built), "{file}: the command that builds it");
    }
    assert!(!read("kustomization.yaml").contains("newTag"), "it has one place");

    // All places that build, push or install an image, that of the controller included.
    for file in [
        "../README.md",
        "../container/Containerfile",
        "../lead/Chart.yaml",
        "../lead/kustomization.yaml",
        "../lead/values.yaml",
        "../../docs/guides/lead-kubernetes.md",
    ] {
        let text = read(file);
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

#[test]
fn the_pods_form_a_cluster_for_clients_of_every_namespace() {
    network::inside(async || pods().await);
}

async fn pods() {
    const NAMESPACE: &str = "shop";
    let _network = PrivateNetwork::lay(3);
    let directory = tempfile::tempdir().unwrap();
    // The names of the pods as DNS resolves them for the service `d-engine`: short ones only in their own namespace.
    let names = |end: &str| -> String {
        let line = |pod: u32| format!("{} d-engine-{pod}.d-engine{end}\n", End::Node(pod + 1).address());
        (0..3).map(line).collect()
    };
    let anywhere = names(&format!(".{NAMESPACE}.svc"));
    let (inside, outside) = (directory.path().join("inside"), directory.path().join("outside"));
    std::fs::write(&inside, names("") + &anywhere).unwrap();
    std::fs::write(&outside, anywhere).unwrap();

    let set = stateful_set();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let arguments = container["args"].as_array().unwrap();
    let program = d_engine();
    let mut pods = Vec::new();
    for pod in 0..3 {
        let mut command = PrivateNetwork::command(pod + 1);
        command.args(["unshare", "--mount", "--", "setpriv", "--pdeathsig", "KILL", "sh", "-c", POD, "sh"]);
        command.arg(&program).env("HOSTS", &inside);
        let variables = container["env"].as_array().unwrap().iter().map(|variable| {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                None => variable["value"].as_str().unwrap().to_owned(),
                Some("metadata.name") => format!("d-engine-{pod}"),
                Some("metadata.namespace") => NAMESPACE.to_owned(),
                Some(other) => panic!("{other} is not known here"),
            };
            (format!("$({})", variable["name"].as_str().unwrap()), value)
        });
        let variables: Vec<_> = variables.collect();
        for argument in arguments {
            // As Kubernetes does, without a shell.
            let expand = |text: String, (name, value): &(String, String)| text.replace(name, value);
            command.arg(variables.iter().fold(argument.as_str().unwrap().to_owned(), expand));
        }
        pods.push(Process::start(command, &directory.path().join(format!("pod-{pod}.log"))));
    }
    // As `kubectl exec` does at the first start.
    let data = format!("/proc/{}/root/var/lib/d-engine/data", pods[0].id());
    wait::until("the first pod to have a data directory", wait::PATIENCE, || async {
        let allowed = Command::new(&program).args(["member", "new-cluster", "--data-dir", &data]).status();
        allowed.unwrap().success().then_some(())
    })
    .await;
    let ports = container["ports"].as_array().unwrap();
    let port = ports.iter().find(|port| port["name"] == "http").unwrap()["containerPort"].as_u64().unwrap();
    for (pod, process) in pods.iter_mut().enumerate() {
        let address =
            SocketAddr::from((End::Node(u32::try_from(pod).unwrap() + 1).address(), u16::try_from(port).unwrap()));
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let probe = container[probe]["httpGet"]["path"].as_str().unwrap();
            wait::until(&format!("{probe} of pod {pod}"), wait::PATIENCE, || {
                assert!(process.ended().is_none(), "{}", process.output());
                async move { matches!(http::get(address, probe).await, Ok((200, _))).then_some(()) }
            })
            .await;
        }
    }

    // Whichever pod a client asks first, the client must find the leader by the name that it gets.
    for pod in 0..3 {
        let endpoint = format!("d-engine-{pod}.d-engine.{NAMESPACE}.svc:9081");
        let mut command = Command::new("unshare");
        command.args(["--mount", "--", "sh", "-c", POD, "sh"]).arg(&program).env("HOSTS", &outside);
        let put = command.args(["--endpoints", &endpoint, "--timeout", "30s", "kv", "put", "key", "value"]).output();
        let put = put.unwrap();
        assert!(put.status.success(), "through pod {pod}: {}", String::from_utf8_lossy(&put.stderr));
    }
}
