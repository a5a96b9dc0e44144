//! A cluster that runs from the files of `d-engine init`.

use std::process::Output;

use d_engine_tests::cluster::process::{Process, bound_to_this_thread};

use super::*;

/// The directory of `init`, and the members that run from it.
struct Deployment {
    directory: TempDir,
    addresses: Vec<String>,
    members: Vec<Process>,
    /// Reserves the addresses.
    _cluster: Cluster,
}

impl Deployment {
    /// The members wait for the bootstrap.
    async fn start(size: u32) -> Self {
        let cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let addresses = (1..=size).map(|id| format!("{}:{}", cluster.node(1).address.ip(), 7000 + id)).collect();
        let mut this = Self { directory: tempfile::tempdir().unwrap(), addresses, members: vec![], _cluster: cluster };
        this.succeeds("", &format!("init {}", this.addresses.join(" ")));
        for id in 1..=size {
            let mut server = bound_to_this_thread(&d_engine());
            server.args(["server", "--config"]).arg(this.path(&format!("n{id}/node.toml")));
            this.members.push(Process::start(server, &this.path(&format!("n{id}/server.log"))));
        }
        for member in &this.members {
            wait::until("a start", wait::TIMEOUT, || async { member.output().contains("node started").then_some(()) })
                .await;
        }
        this
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join("cluster").join(file)
    }

    /// Runs `d-engine` with the variables of `holder`, if that is not empty.
    fn run(&self, holder: &str, arguments: &str) -> Output {
        let load = if holder.is_empty() { String::new() } else { format!(". cluster/{holder}/client.env;") };
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{load} exec \"$0\" --timeout 60s {arguments}")]).arg(d_engine());
        shell.current_dir(&self.directory).output().unwrap()
    }

    #[track_caller]
    fn succeeds(&self, holder: &str, arguments: &str) -> String {
        let output = self.run(holder, arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn fails(&self, holder: &str, arguments: &str, cause: &str) {
        let output = self.run(holder, arguments);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains(cause), "{arguments}: {output:?}");
    }

    /// Runs the commands for the administrator that `cert client` prints.
    fn follow(&self, steps: &str) {
        for command in steps.lines().filter_map(|line| line.strip_prefix("  d-engine ")) {
            self.succeeds("admin", command);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_administrator_reaches_the_data_until_an_application_is_granted_its_prefix() {
    let deployment = Deployment::start(3).await;
    let founder = format!("only node 1 at {} can bootstrap", deployment.addresses[0]);
    deployment.fails("", "member new-cluster --data-dir cluster/n2/data", &founder);
    deployment.fails("", "member new-cluster --data-dir cluster/n1", "pass cluster/n1/data");
    deployment.succeeds("", "member new-cluster --data-dir cluster/n1/data");
    deployment.succeeds("admin", "kv put secret 1");

    let trusting = TlsOptions::new().ca_file(deployment.path("admin/peer-ca.pem"));
    for stranger in [Client::builder(), Client::builder().tls(trusting)] {
        let stranger = stranger.endpoints(&deployment.addresses);
        stranger.call_timeout(Duration::from_secs(1)).build().unwrap().get("secret").await.unwrap_err();
    }
    let steps = deployment.succeeds("", "cert client billing");
    for denied in ["kv get secret", "kv put billing/rate 1", "user add root --no-password --role root"] {
        deployment.fails("billing", denied, "Permission is denied");
    }

    deployment.follow(&steps);
    for granted in ["kv put billing/rate 1 --ttl 60s", "lock billing/nightly -- true", "lease grant 60s"] {
        deployment.succeeds("billing", granted);
    }
    deployment.fails("billing", "kv get secret", "Permission is denied");
    deployment.succeeds("admin", "kv get secret");
    // As the backup unit does.
    deployment.succeeds("n2", "snapshot save backup.snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_takes_precedence_over_a_members_certificate_except_for_root() {
    let deployment = Deployment::start(1).await;
    deployment.succeeds("", "member new-cluster --data-dir cluster/n1/data");
    for password in ["right", "wrong"] {
        std::fs::write(deployment.directory.path().join(password), password).unwrap();
    }
    // The Helm chart passes both from the start.
    let as_root = "--user root --password-file wrong";
    for setup in [
        "user add root --new-password-file right --role root",
        "role add readers",
        "role grant-permission readers read shared/ --prefix",
        "user add reader --new-password-file right --role readers",
        "auth enable",
        "kv put shared/key 1",
        "user passwd root --new-password-file right",
    ] {
        deployment.succeeds("n1", &format!("{as_root} {setup}"));
    }
    deployment.succeeds("n1", "--user reader --password-file right kv get shared/key");
    deployment.fails("n1", "--user reader --password-file right kv put shared/key 2", "Permission is denied");
    deployment.fails("n1", "--user reader --password-file wrong kv get shared/key", "password");
}

/// The options of a client with the certificate in the directory `holder`.
fn identity(deployment: &Deployment, holder: &str) -> TlsOptions {
    let [ca, certificate, key] = ["peer-ca.pem", "cert.pem", "key.pem"].map(|file| deployment.path(holder).join(file));
    TlsOptions::new().ca_file(ca).identity_files(certificate, key)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_client_loses_its_connection_and_returns_with_a_new_key() {
    let deployment = Deployment::start(1).await;
    deployment.succeeds("", "member new-cluster --data-dir cluster/n1/data");
    let admin = client(&deployment.addresses, identity(&deployment, "admin"));
    admin.put("key", "before").await.unwrap();

    deployment.succeeds("", "cert revoke admin");
    let error = wait::until("the revocation", wait::TIMEOUT, || async { admin.get("key").await.err() }).await;
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unauthenticated, Outcome::NotApplied), "{error}");
    let message = String::from_utf8(deployment.run("admin", "kv put key after").stderr).unwrap();
    assert!(
        message.contains("it is revoked") && !message.contains("no leader") && !message.contains("--user"),
        "{message}"
    );
    let status = deployment.run("admin", "status");
    let table = String::from_utf8_lossy(&status.stdout);
    assert!(table.contains(" rejected") && !table.contains("unreachable"), "{status:?}");

    deployment.succeeds("", "cert renew admin --new-key");
    wait::until("the new key", wait::TIMEOUT, || async { admin.put("key", "after").await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_member_loses_its_open_connections_to_the_others() {
    let deployment = Deployment::start(3).await;
    deployment.succeeds("", "member new-cluster --data-dir cluster/n1/data");
    deployment.succeeds("admin", "kv put key before");
    let third = client(&deployment.addresses[2..], identity(&deployment, "admin"));
    let until_ready_is = async |ready: bool| {
        let status = || async { third.status(&deployment.addresses[2]).await.ok() };
        let has_changed = || async { status().await.filter(|status| status.ready == ready) };
        wait::until("the readiness of member 3", wait::TIMEOUT, has_changed).await;
    };
    until_ready_is(true).await;

    deployment.succeeds("", "cert revoke n3");
    until_ready_is(false).await;
    client(&deployment.addresses[..2], identity(&deployment, "admin")).put("key", "after").await.unwrap();
}
