//! Which certificates in a CA file may issue others, for nodes, peers and clients.

use super::*;

const CA: &str = "basicConstraints=critical,CA:true";
const NO_CA: &str = "basicConstraints=critical,CA:false";

impl Pki {
    /// Writes the self-signed `NAME.pem`, which is valid for a day from the libfaketime offset `start`.
    fn self_sign(&self, name: &str, curve: &str, constraints: &str, start: &str) {
        let library = libfaketime();
        std::fs::write(self.path("empty.cnf"), "[req]\ndistinguished_name=name\n[name]\n").unwrap();
        let request = format!(
            "req -x509 -config empty.cnf -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key \
             -subj /CN={name} -days 1 -addext {constraints} -out {name}.pem"
        );
        self.openssl_with(&[("LD_PRELOAD", library.to_str().unwrap()), ("FAKETIME", start)], &request);
    }

    /// Writes `of-ISSUER.pem`, a member's certificate that `issuer` has signed, and its key.
    fn sign_with(&self, issuer: &str) {
        let host = self.hosts.split(' ').nth(1).unwrap();
        std::fs::copy(self.path("n1.key"), self.path(&format!("of-{issuer}.key"))).unwrap();
        self.openssl(&format!(
            "req -x509 -config empty.cnf -key n1.key -subj /CN=n1 -CA {issuer}.pem -CAkey {issuer}.key -days 1 \
             -addext subjectAltName=DNS:{PEER_NAME},IP:{host} -out of-{issuer}.pem"
        ));
    }

    /// Joins certificates as `cat` does with files that lack a final line break.
    fn join(&self, file: &str, names: &[&str]) {
        let parts = names.iter().map(|name| self.read(&format!("{name}.pem")).trim_ascii_end().to_vec());
        std::fs::write(self.path(file), parts.collect::<Vec<_>>().concat()).unwrap();
    }

    /// The issuers `leaf` and `expired`, each with a certificate, and why that is rejected.
    fn invalid_issuers(&self) -> [(&'static str, &'static str); 2] {
        self.self_sign("leaf", "P-256", NO_CA, "+0");
        self.self_sign("expired", "P-256", CA, "-3d");
        self.sign_with("leaf");
        self.sign_with("expired");
        [("of-leaf", "but is not a CA"), ("of-expired", "its CA `CN=expired` expired at")]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_rejects_clients_and_peers_whose_issuer_is_no_valid_ca() {
    let (mut cluster, pki) = prepare(1, "").await;
    let invalid = pki.invalid_issuers();
    pki.join("peer-ca.pem", &["expired", "leaf", "peer-ca"]);
    cluster.start_all().await;
    let node = cluster.node(1);
    client(&cluster.addresses(), pki.showing("leaf")).put("key", "value").await.unwrap();
    for (name, reason) in invalid {
        is_refused(node.address.to_string(), Some(pki.showing(name)), &[]).await;
        node.until_logged(reason).await;
    }
    for (name, reason) in invalid {
        node.write_config(&cluster.members(), &pki.toml(name));
        let check = Command::new(d_engine()).args(["server", "--check-config", "--config"]).arg(node.config()).output();
        let message = String::from_utf8(check.unwrap().stderr).unwrap();
        assert!(message.contains("peers would reject it") && message.contains(reason), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_accepts_a_server_only_from_a_valid_ca_which_may_have_a_p521_key() {
    let (mut cluster, pki) = prepare(1, "").await;
    let invalid = pki.invalid_issuers();
    pki.self_sign("p521", "P-521", CA, "+0");
    pki.sign_with("p521");
    pki.join("peer-ca.pem", &["expired", "leaf", "p521"]);
    pki.join("served.pem", &["of-p521"]);
    let (certificate, key) = (pki.path("served.pem"), pki.path("n1.key"));
    let tls = format!("[tls]\ncert_file = {certificate:?}\nkey_file = {key:?}\nreload_interval_ms = 100\n");
    cluster.node(1).write_config(&cluster.members(), &tls);
    cluster.start_all().await;
    let node = cluster.node(1);
    client(&cluster.addresses(), pki.trusting()).members().await.unwrap();
    for (reloads, (name, reason)) in (1..).zip(invalid) {
        replace(&certificate, &pki.read(&format!("{name}.pem")));
        node.until_metric("d_engine_tls_reloads_total", |value| value >= f64::from(reloads)).await;
        is_refused(node.address.to_string(), Some(pki.trusting()), &[reason]).await;
    }
}
