//! Kubernetes' own programs, on a store of d-engine, and the controller beside them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use d_engine_tests::cluster::network::{End, PrivateNetwork};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, built};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::until;
use tempfile::TempDir;

use super::TIMEOUT;
use super::kubelet::Kubelet;

/// Network namespaces: one for the store, the others for pods.
const NODES: u32 = 16;
const CONTROLLERS: [&str; 7] =
    ["deployment", "replicaset", "statefulset", "job", "cronjob", "endpointslice", "garbage-collector"];
const PROGRAMS: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kubectl"];

/// The folder of the programs.
///
/// # Errors
/// Names the first program that is missing.
pub(super) fn find() -> Result<PathBuf, String> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.unwrap_or_else(|| PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache"));
    let folder = cache.join("d-engine/kubernetes");
    match PROGRAMS.into_iter().find(|program| !folder.join(program).is_file()) {
        Some(missing) => Err(format!("there is no {missing} in {}", folder.display())),
        None => Ok(folder),
    }
}

/// A running cluster.
pub(super) struct Kubernetes {
    pub(super) client: kube::Client,
    pub(super) kubelet: Kubelet,
    programs: PathBuf,
    administrator: PathBuf,
    controller: Process,
    manager: Process,
    server: Process,
    _directory: TempDir,
    _store: Cluster,
}

impl Kubernetes {
    pub(super) async fn start() -> Self {
        let programs = find().expect("they are there");
        let network = PrivateNetwork::lay(NODES);
        let store = Shape { nodes: 1, network: Some(network), ..Shape::default() };
        let store = Cluster::start_with(store).await;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name).display().to_string();
        let key = Command::new("openssl").args(["genrsa", "-out", &path("key.pem"), "2048"]).output();
        assert!(key.expect("openssl runs").status.success());
        std::fs::write(path("tokens.csv"), "administrator,administrator,1,system:masters\n").expect("a file");

        let address = End::Clients.address();
        let mut command = bound_to_this_thread(&programs.join("kube-apiserver"));
        command.args([
            format!("--etcd-servers=http://{}", store.addresses()[0]),
            format!("--bind-address={address}"),
            format!("--advertise-address={address}"),
            format!("--cert-dir={}", directory.path().display()),
            format!("--token-auth-file={}", path("tokens.csv")),
            format!("--service-account-key-file={}", path("key.pem")),
            format!("--service-account-signing-key-file={}", path("key.pem")),
        ]);
        command.args([
            "--secure-port=6443",
            "--service-account-issuer=https://kubernetes.test",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--authorization-mode=RBAC",
            "--disable-admission-plugins=ServiceAccount",
        ]);
        let server = Process::start(command, &directory.path().join("apiserver.log"));
        let administrator = access(directory.path(), "administrator", "administrator");
        let client = client(&administrator).await;
        until("the API server to be ready", TIMEOUT, async || {
            let request = http::Request::get("/readyz").body(Vec::new()).expect("a request");
            client.request_text(request).await.ok()
        })
        .await;

        let mut command = bound_to_this_thread(&programs.join("kube-controller-manager"));
        let controllers = CONTROLLERS.map(|name| format!("{name}-controller")).join(",");
        command.args(["--leader-elect=false", "--secure-port=0", "--controllers", &controllers, "--kubeconfig"]);
        command.arg(&administrator);
        let manager = Process::start(command, &directory.path().join("manager.log"));
        let kubelet = Kubelet::start(client.clone(), 2..=NODES, directory.path()).await;

        let kubectl = |arguments: &[&str]| run(&programs, &administrator, arguments);
        kubectl(&["create", "namespace", "lead"]);
        kubectl(&["apply", "--kustomize", "deploy/lead"]);
        let token = kubectl(&["create", "token", "d-engine-lead", "--namespace", "lead"]);
        let mut command = bound_to_this_thread(&built("d-engine-lead"));
        command.args(["controller", "--listen", &format!("{address}:8080")]);
        command.env("KUBECONFIG", access(directory.path(), "lead", token.trim())).env_remove("D_ENGINE_ENDPOINTS");
        let controller = Process::start(command, &directory.path().join("lead.log"));
        Self {
            client,
            kubelet,
            programs,
            administrator,
            controller,
            manager,
            server,
            _directory: directory,
            _store: store,
        }
    }

    /// Runs kubectl as an administrator, from the top of the repository, and returns its output.
    pub(super) fn kubectl(&self, arguments: &[&str]) -> String {
        run(&self.programs, &self.administrator, arguments)
    }

    /// Stops everything, the store last, since the others would wait for it.
    pub(super) async fn end(&mut self) {
        let said = self.controller.output();
        assert!(!said.contains("forbidden"), "the role lacks a right: {said}");
        for process in [&mut self.controller, &mut self.manager, &mut self.server] {
            process.stop(Duration::from_secs(60)).await;
        }
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (name, process) in [("lead", &self.controller), ("manager", &self.manager), ("server", &self.server)] {
                let said = process.output();
                let lines: Vec<_> = said.lines().rev().take(40).collect();
                eprintln!("== {name}\n{}", lines.into_iter().rev().collect::<Vec<_>>().join("\n"));
            }
        }
    }
}

/// Writes a configuration with which clients reach the API server, with this token.
fn access(directory: &Path, user: &str, token: &str) -> PathBuf {
    let path = directory.join(format!("{user}.config"));
    let config = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "default"}}],
        "clusters": [{"name": "test", "cluster": {
            "server": format!("https://{}:6443", End::Clients.address()), "insecure-skip-tls-verify": true,
        }}],
        "users": [{"name": "test", "user": {"token": token}}],
    });
    std::fs::write(&path, config.to_string()).expect("a file");
    path
}

async fn client(access: &Path) -> kube::Client {
    let config = kube::config::Kubeconfig::read_from(access).expect("a configuration");
    let config = kube::Config::from_custom_kubeconfig(config, &kube::config::KubeConfigOptions::default()).await;
    kube::Client::try_from(config.expect("a configuration")).expect("a client")
}

fn run(programs: &Path, access: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(programs.join("kubectl"));
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace");
    command.current_dir(top).env("KUBECONFIG", access);
    let output = command.args(arguments).output().expect("kubectl runs");
    assert!(output.status.success(), "kubectl {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}
