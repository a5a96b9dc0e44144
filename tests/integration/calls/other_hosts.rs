//! A node serves another host only over TLS, and only a caller with a certificate or a user. Each node has a network
//! namespace of its own, and the test's process is the other host.

use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_client::{Client, TlsOptions};
use d_engine_proto::v1::HelloRequest;
use d_engine_proto::v1::peer_client::PeerClient;
use d_engine_tests::cluster::network::{self, PrivateNetwork};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

const NODE: &str = "10.77.0.1:9080";
const PEER_PORT: &str = "10.77.0.1:9070";
const PLAIN_PORT: &str = "10.77.0.1:9071";
const EXTRA_PORT: &str = "10.77.0.1:9072";
const NEEDS_TLS: &str = "only over TLS";
const NEEDS_USER: &str = "only with a client certificate or a user";
const NEEDS_PEER_CERTIFICATE: &str = "peer certificate";

/// Who sends a request, as the flags of `d-engine`, `etcdctl` and `curl`.
struct Caller([&'static str; 3]);

const PLAIN: Caller = Caller(["", "", ""]);
const ANONYMOUS: Caller = Caller(["--tls-ca peer-ca.pem", "--cacert peer-ca.pem", "--cacert peer-ca.pem"]);
const CERTIFIED: Caller = Caller([
    "--tls-ca peer-ca.pem --tls-cert client.pem --tls-key client.key",
    "--cacert peer-ca.pem --cert client.pem --key client.key",
    "--cacert peer-ca.pem --cert client.pem --key client.key",
]);
const ROOT: &str = "--tls-ca peer-ca.pem --user root --password-file root.password";

/// Nodes that are not insecure, and certificates for them.
struct Hosts {
    cluster: Cluster,
    certificates: PathBuf,
}

impl Hosts {
    async fn prepare(nodes: u32) -> Self {
        let network = Some(PrivateNetwork::lay(nodes));
        let cluster = Cluster::prepare(Shape { nodes, network, ..Shape::default() }).await;
        let mut make = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls/make-certificates"));
        make.arg("all").env("HOSTS", "10.77.0.1 10.77.0.2 10.77.0.3").current_dir(cluster.directory());
        assert!(make.output().unwrap().status.success());
        let certificates = cluster.directory().join("certificates");
        std::fs::write(certificates.join("root.password"), "open sesame").unwrap();
        let mut hosts = Self { cluster, certificates };
        hosts.set_insecure(false);
        hosts
    }

    fn set_insecure(&mut self, is_insecure: bool) {
        for id in self.ids() {
            self.cluster.node_mut(id).set_environment("D_ENGINE_INSECURE", is_insecure.to_string());
        }
    }

    fn ids(&self) -> Vec<u32> {
        self.cluster.nodes().iter().map(|node| node.id).collect()
    }

    /// Sets keys on every node, from its next start on. A value that begins with `@` names one of the certificates.
    fn set(&mut self, settings: &[(&str, &str)]) {
        for id in self.ids() {
            for (key, value) in settings {
                let variable = format!("D_ENGINE__{}", key.replace('.', "__").to_uppercase());
                let value = value.strip_prefix('@').map_or_else(|| value.into(), |file| self.certificates.join(file));
                self.cluster.node_mut(id).set_environment(&variable, value);
            }
        }
    }

    fn enable_tls(&mut self) {
        self.set(&[("tls.cert_file", "@n1.pem"), ("tls.key_file", "@n1.key")]);
    }

    fn open_all_ports(&mut self) {
        self.set(&[
            ("cluster.initial_cluster", &format!("1={PEER_PORT}")),
            ("peer.listen_addresses", PEER_PORT),
            ("cluster.plain_listen_addresses", PLAIN_PORT),
            ("cluster.extra_listen_addresses", EXTRA_PORT),
        ]);
    }

    /// Runs a command line on this host, or on that of node 1. Returns whether it succeeded, and all that it printed.
    fn run(&self, is_same_host: bool, line: &str) -> (bool, String) {
        let mut command = if is_same_host { PrivateNetwork::command(1) } else { Command::new("env") };
        let timeout = if line.contains("--timeout") { "" } else { "--timeout 60s" };
        let line = line.replacen("d-engine ", &format!("{} {timeout} ", d_engine().display()), 1);
        let output = command.args(["sh", "-c", &line]).current_dir(&self.certificates).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    #[track_caller]
    fn succeeds(&self, is_same_host: bool, line: &str) {
        let (is_served, printed) = self.run(is_same_host, line);
        assert!(is_served, "{line}: {printed}");
    }

    /// Runs a shell script on the host of node 1, with the `d-engine` binary as `$0`.
    #[track_caller]
    fn succeeds_as_script(&self, script: &str) {
        let mut command = PrivateNetwork::command(1);
        let output =
            command.args(["sh", "-c", script]).arg(d_engine()).current_dir(&self.certificates).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    }

    #[track_caller]
    fn fails(&self, line: &str, words: &[&str]) {
        let (is_served, printed) = self.run(false, line);
        assert!(!is_served && words.iter().all(|word| printed.contains(word)), "{line}: {printed}");
    }

    #[track_caller]
    fn serves(&self, is_same_host: bool, caller: &Caller, address: &str) {
        requests(caller, address).iter().for_each(|line| self.succeeds(is_same_host, line));
    }

    #[track_caller]
    fn denies(&self, caller: &Caller, address: &str, reason: &str) {
        for line in requests(caller, address) {
            self.fails(&line, &[reason, "d-engine init", "--insecure"]);
        }
    }

    /// Starts node 1, which must exit for this reason.
    async fn does_not_start(&mut self, reason: &str) {
        let node = self.cluster.node_mut(1);
        let before = node.output().len();
        node.start();
        let (has_succeeded, output) = node.exit().await;
        let is_explained = [reason, "d-engine init", "--insecure"].iter().all(|word| output[before..].contains(word));
        assert!(!has_succeeded && is_explained, "{output}");
    }

    fn add_root(&self, flags: &str) {
        let add = "user add root --new-password-file root.password --role root";
        self.succeeds(true, &format!("d-engine --endpoints {NODE} {flags} {add}"));
    }

    /// As [`does_not_start`](Self::does_not_start), and no name, mode, time or content in the data directory changes.
    async fn leaves_data_alone(&mut self, reason: &str) {
        let data = self.cluster.node(1).data().display().to_string();
        // The modes of 0.8.0, which opening the data would change.
        self.succeeds(false, &format!("chmod -R g+rX {data}"));
        let list = format!("find {data} -printf '%p %m %T@\\n' -type f -exec cksum {{}} + | sort");
        let before = self.run(false, &list).1;
        assert!(before.contains("state/CURRENT 6"), "{before}");
        self.does_not_start(reason).await;
        assert_eq!(self.run(false, &list).1, before);
    }
}

/// Reads, writes and a watch through d-engine's API, etcd's API and the gateway, and the metrics.
fn requests(Caller([own, etcd, curl]): &Caller, address: &str) -> [String; 10] {
    let url = format!("{}://{address}", if own.is_empty() { "http" } else { "https" });
    let own = format!("d-engine --endpoints {address} --only-endpoints {own}");
    let etcd = format!("ETCDCTL_API=3 etcdctl --endpoints {url} --dial-timeout 60s --command-timeout 60s {etcd}");
    let curl = format!("curl --silent --noproxy '*' --fail-with-body {curl} {url}");
    [
        format!("{own} kv put key value"),
        format!("{own} kv get key"),
        format!("{own} watch key --from 1 --count 1"),
        format!("{own} member list"),
        format!("{etcd} put key value"),
        format!("{etcd} get key"),
        format!("{etcd} member list"),
        format!("{curl}/v3/kv/range --data '{{\"key\": \"a2V5\"}}'"),
        format!("{curl}/v3/auth/status --data '{{}}'"),
        format!("{curl}/metrics"),
    ]
}

/// Whether the port denies this host's peer requests for lack of a peer certificate.
async fn denies_peer(address: &str) -> bool {
    let mut peer = PeerClient::connect(format!("http://{address}")).await.unwrap();
    peer.hello(HelloRequest::default()).await.is_err_and(|status| status.message().contains(NEEDS_PEER_CERTIFICATE))
}

#[test]
fn node_without_tls_serves_other_hosts_on_no_port_unless_it_is_insecure() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(1).await;
        hosts.open_all_ports();
        hosts.cluster.start_all().await;
        for address in [NODE, PLAIN_PORT, EXTRA_PORT] {
            hosts.serves(true, &PLAIN, address);
            hosts.denies(&PLAIN, address, NEEDS_TLS);
        }
        assert!(denies_peer(PEER_PORT).await);
        hosts.cluster.node(1).until_logged("denied a request").await;
        // The error is the denial itself, and not the timeout of retries.
        let client = Client::builder().endpoints([NODE]).call_timeout(wait::TIMEOUT).build().unwrap();
        let denial = client.put("key", "value").await.unwrap_err();
        assert!(denial.is_permission_denied() && denial.remedy().starts_with("Connect with TLS"), "{denial}");

        let curl = "curl --silent --noproxy '*' --fail-with-body";
        for url in ["9080/health", "9080/livez", "9080/readyz/linearizable_read", "9180/metrics", "9180/ready"] {
            hosts.succeeds(false, &format!("{curl} http://10.77.0.1:{url}"));
        }
        // Authentication is no substitute for TLS, although logging in works.
        hosts.add_root("");
        hosts.succeeds(true, &format!("d-engine --endpoints {NODE} auth enable --dry-run"));
        let password = r#"'{"name": "root", "password": "open sesame"}'"#;
        hosts.succeeds(false, &format!("{curl} http://{NODE}/v3/auth/authenticate --data {password}"));
        hosts.denies(&PLAIN, NODE, NEEDS_TLS);
        hosts.fails(
            &format!("ETCDCTL_API=3 etcdctl --endpoints {NODE} --user 'root:open sesame' get key"),
            &[NEEDS_TLS],
        );

        // It has the data of this release, so it restarts although it denies other hosts.
        hosts.cluster.node_mut(1).restart().await;
        hosts.set_insecure(true);
        hosts.cluster.node_mut(1).restart().await;
        for address in [NODE, PLAIN_PORT, EXTRA_PORT] {
            hosts.serves(false, &PLAIN, address);
        }
        assert!(!denies_peer(PEER_PORT).await);
    });
}

#[test]
fn node_with_tls_serves_other_hosts_only_with_a_certificate_or_a_user() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(1).await;
        hosts.open_all_ports();
        hosts.enable_tls();
        hosts.set(&[("tls.client_ca_file", "@client-ca.pem"), ("tls.client_auth", "optional")]);
        hosts.cluster.start_all().await;
        hosts.serves(true, &ANONYMOUS, NODE);
        for address in [NODE, EXTRA_PORT] {
            hosts.serves(false, &CERTIFIED, address);
            hosts.denies(&ANONYMOUS, address, NEEDS_USER);
        }

        let cli = format!("d-engine --endpoints {NODE}");
        hosts.add_root(ANONYMOUS.0[0]);
        hosts.succeeds(true, &format!("{cli} {ROOT} auth enable --dry-run"));
        hosts.serves(false, &ANONYMOUS, NODE);
        hosts.denies(&PLAIN, PLAIN_PORT, NEEDS_TLS);
        assert!(denies_peer(PEER_PORT).await);

        hosts.succeeds(false, &format!("{cli} {ROOT} auth enable"));
        hosts.fails(&format!("{cli} {} kv get key", ANONYMOUS.0[0]), &["Unauthenticated"]);
        let curl = format!("curl --silent --noproxy '*' --fail-with-body {}", ANONYMOUS.0[2]);
        hosts.fails(&format!("{curl} https://{NODE}/v3/auth/status --data '{{}}'"), &["user name is empty"]);
        hosts.fails(&format!("{cli} {ROOT} auth disable"), &["would lock this client out"]);
        let etcd = format!("ETCDCTL_API=3 etcdctl --endpoints https://{NODE} {}", ANONYMOUS.0[1]);
        hosts.fails(&format!("{etcd} --user 'root:open sesame' auth disable"), &["would lock this client out"]);

        // Streams that are open when authentication is disabled do not stay open to their callers.
        let tls = TlsOptions::new().ca_file(hosts.certificates.join("peer-ca.pem"));
        let root = Client::builder().endpoints([NODE]).tls(tls).user("root").password("open sesame");
        let root = root.call_timeout(wait::TIMEOUT).build().unwrap();
        root.put("key", "value").await.unwrap();
        let mut watch = root.watch("key").await.unwrap();
        hosts.succeeds(true, &format!("{cli} {ROOT} auth disable"));
        assert!(root.get("key").await.unwrap_err().is_permission_denied());
        assert!(root.put("key", "value").await.unwrap_err().is_permission_denied());
        assert!(watch.next().await.unwrap().unwrap_err().is_permission_denied());
    });
}

#[test]
fn node_without_peer_tls_exchanges_nothing_with_a_node_on_another_host() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(2).await;
        hosts.does_not_start(NEEDS_PEER_CERTIFICATE).await;
        assert!(!hosts.cluster.node(1).data().exists());

        let first = hosts.cluster.node_mut(1);
        first.write_config(&[(1, first.address)], "");
        first.accepts_members();
        first.start();
        first.ready().await;
        let second = hosts.cluster.node_mut(2);
        second.set_environment("D_ENGINE_INSECURE", "true");
        second.joins();
        second.start();
        assert!(denies_peer(NODE).await);
        hosts.cluster.node(2).until_logged(NEEDS_PEER_CERTIFICATE).await;
        // The command waits for the new node until its timeout.
        let add = format!("d-engine --timeout 2s --endpoints {NODE} member add 10.77.0.2:9080");
        wait::until("`member add` to name the cause", wait::TIMEOUT, || async {
            let (is_added, printed) = hosts.run(true, &add);
            assert!(!is_added, "{printed}");
            printed.contains(NEEDS_PEER_CERTIFICATE).then_some(())
        })
        .await;

        // A member that only the data lists counts too.
        hosts.set_insecure(true);
        hosts.cluster.node_mut(1).restart().await;
        hosts.cluster.node_mut(2).ready().await;
        hosts.cluster.node_mut(1).stop().await;
        hosts.set_insecure(false);
        hosts.leaves_data_alone("member 2 at 10.77.0.2:9080").await;
    });
}

#[test]
fn node_that_does_not_trust_its_host_needs_tls_and_credentials_from_it() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(1).await;
        hosts.set(&[("access.trust_same_host", "false")]);
        hosts.does_not_start("trusts no host").await;
        assert!(!hosts.cluster.node(1).data().exists());

        hosts.enable_tls();
        hosts.set(&[("tls.client_ca_file", "@client-ca.pem"), ("tls.client_auth", "optional")]);
        hosts.cluster.start_all().await;
        hosts.serves(true, &CERTIFIED, NODE);
        for line in requests(&ANONYMOUS, NODE) {
            let (is_served, printed) = hosts.run(true, &line);
            assert!(!is_served && printed.contains(NEEDS_USER), "{line}: {printed}");
        }
    });
}

/// A connection to a secondary address comes from the primary one.
#[test]
fn secondary_addresses_are_the_same_host_for_members_and_passwords() {
    network::inside(async || {
        let hosts = Hosts::prepare(1).await;
        let script = r#"ip address add 10.77.0.51/24 dev eth0 && ip address add 10.77.0.52/24 dev eth0 || exit
            cli() { $0 --timeout 60s --endpoints 10.77.0.51:9080 "$@"; }
            for id in 1 2; do
                $0 server --node-id $id --data-dir $id --initial-cluster 1=10.77.0.51:9080,2=10.77.0.52:9080 &
                nodes="$nodes $!"
            done
            trap "kill -9 $nodes" EXIT
            cli kv put key value && cli user add root --new-password-file root.password --role root"#;
        hosts.succeeds_as_script(script);
    });
}

/// The container image is configured through these variables.
#[test]
fn dev_node_obeys_the_variables_that_decide_which_hosts_it_serves() {
    network::inside(async || {
        let script = r#"export D_ENGINE__ACCESS__TRUST_SAME_HOST=false
            $0 server --dev --check-config 2>&1 | grep 'trusts no host' || exit
            D_ENGINE_INSECURE=true $0 server --dev --check-config >printed 2>&1 && ! grep 'has no effect' printed"#;
        Hosts::prepare(1).await.succeeds_as_script(script);
    });
}

#[test]
fn upgraded_node_does_not_start_if_it_would_deny_all_its_clients() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(1).await;
        hosts.cluster.start_all().await;
        hosts.add_root("");
        // Only this file tells the directory from one of 0.8.0.
        let downgrade = async |hosts: &mut Hosts| {
            hosts.cluster.stop_all().await;
            std::fs::remove_file(hosts.cluster.node(1).data().join("CLOSED_BY_DEFAULT")).unwrap();
        };
        downgrade(&mut hosts).await;
        hosts.leaves_data_alone("has no TLS").await;
        hosts.enable_tls();
        hosts.leaves_data_alone("neither tls.client_ca_file nor authentication").await;

        hosts.set_insecure(true);
        hosts.cluster.start_all().await;
        hosts.succeeds(false, &format!("d-engine --endpoints {NODE} {ROOT} auth enable"));
        downgrade(&mut hosts).await;
        hosts.set_insecure(false);
        hosts.cluster.start_all().await;
        hosts.succeeds(false, &format!("d-engine --endpoints {NODE} {ROOT} kv put key value"));
    });
}

/// The steps of `docs/operating/tls.md`. The client writes while each member is down.
#[test]
fn open_cluster_becomes_secure_without_downtime() {
    network::inside(async || {
        let mut hosts = Hosts::prepare(3).await;
        let cli = format!("d-engine --endpoints {}", hosts.cluster.addresses().join(","));
        let restart_all = async |hosts: &mut Hosts, flags: &str| {
            for id in hosts.ids() {
                hosts.cluster.node_mut(id).stop().await;
                hosts.succeeds(false, &format!("{cli} {flags} kv put key value"));
                hosts.cluster.node_mut(id).start();
                hosts.cluster.node_mut(id).ready().await;
            }
        };
        hosts.set_insecure(true);
        hosts.cluster.start_all().await;

        hosts.enable_tls();
        hosts.set(&[("tls.peer_ca_file", "@peer-ca.pem"), ("tls.peer_name", "peer.d-engine")]);
        hosts.set(&[("tls.allow_plain", "true")]);
        // `tls.allow_plain` is enough.
        hosts.set_insecure(false);
        restart_all(&mut hosts, "").await;

        hosts.set_insecure(true);
        hosts.set(&[("tls.allow_plain", "false")]);
        restart_all(&mut hosts, ANONYMOUS.0[0]).await;

        hosts.add_root(ANONYMOUS.0[0]);
        hosts.succeeds(false, &format!("{cli} {ROOT} auth enable"));
        hosts.set_insecure(false);
        restart_all(&mut hosts, ROOT).await;
        hosts.fails(&format!("{cli} {} kv get key", ANONYMOUS.0[0]), &["Unauthenticated"]);
    });
}
