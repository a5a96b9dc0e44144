//! The certificates of etcd's installations: generated, revoked, separate for each direction, and of unusual kinds.

use std::process::{Command, Output};

use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::{self, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};

use super::{Members, put};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const CLIENT: &str = "extendedKeyUsage=clientAuth";
const CLIENT_PORT: &str = "--cert-file=server.pem --key-file=server.key --trusted-ca-file=ca.pem";

impl Members {
    /// With the CA `ca`, which has this kind of key, and the certificate `server`, which is only for a server.
    fn with_ca(scheme: &'static str, key: &str) -> Self {
        let members = Self::new(scheme);
        members.write("index", "");
        members.write("number", "01\n");
        members.write("ca.cnf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n");
        members.openssl(&format!("req -x509 -newkey {key} -nodes -keyout ca.key -out ca.pem -subj /CN=ca"));
        members.issue("server", P256, "extendedKeyUsage=serverAuth");
        members
    }

    fn write(&self, file: &str, content: &str) {
        std::fs::write(self.directory.path().join(file), content).unwrap();
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(file)).unwrap()
    }

    fn run(&self, binary: impl AsRef<std::ffi::OsStr>, line: &str) -> (bool, String) {
        let output = Command::new(binary).current_dir(&self.directory).args(line.split_whitespace()).output();
        let Output { status, stdout, stderr } = output.unwrap();
        (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
    }

    fn openssl(&self, line: &str) {
        let (succeeded, printed) = self.run("openssl", line);
        assert!(succeeded, "{line}: {printed}");
    }

    fn issue(&self, name: &str, key: &str, extension: &str) {
        self.write("extensions", &format!("{extension}\nsubjectAltName=IP:{}\n", self.host));
        self.openssl(&format!("req -newkey {key} -nodes -keyout {name}.key -out request -subj /CN={name}"));
        self.openssl(&format!("x509 -req -in request -CA ca.pem -CAkey ca.key -extfile extensions -out {name}.pem"));
    }

    /// Adds a certificate to `crl.pem` and `crl.der`.
    fn revoke(&self, name: &str) {
        self.openssl(&format!("ca -config ca.cnf -cert ca.pem -keyfile ca.key -revoke {name}.pem"));
        self.openssl("ca -config ca.cnf -cert ca.pem -keyfile ca.key -gencrl -crldays 1 -out crl.pem");
        self.openssl("crl -in crl.pem -outform der -out crl.der");
    }

    /// Flags for member 1 alone, without TLS for peers.
    fn alone(&self, flags: &str) -> String {
        let (client, peer) = (self.url(2371), format!("http://{}:2381", self.host));
        format!("--listen-client-urls={client} --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} {flags}")
    }

    /// Starts one of two members, with TLS for peers.
    fn start_peer(&mut self, n: u16, flags: &str) {
        let urls = format!("{} --listen-peer-urls={}", self.initial_cluster(&[1, 2]), self.url(2380 + n));
        self.start(n, &format!("{} {flags}", urls.replace("http:", "https:")));
    }

    /// Whether a request gets any response. The security level lets curl present a weak key.
    fn connects(&self, port: u16, options: &str) -> bool {
        let url = format!("https://{}:{port}/livez", self.host);
        self.write(
            "weak.cnf",
            "openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nCipherString=DEFAULT@SECLEVEL=0\n",
        );
        self.run("env", &format!("OPENSSL_CONF=weak.cnf curl -s --noproxy * -m 60 {options} {url}")).0
    }

    fn connects_as(&self, port: u16, name: &str) -> bool {
        self.connects(port, &format!("--cacert ca.pem --cert {name}.pem --key {name}.key"))
    }

    async fn accepts(&self, port: u16, name: &str) {
        wait::until(name, TIMEOUT, || async { self.connects_as(port, name).then_some(()) }).await;
    }

    async fn rejects(&self, port: u16, name: &str, logged: &str) {
        let rejected =
            || async { (!self.connects_as(port, name) && self.running[&1].output().contains(logged)).then_some(()) };
        wait::until(logged, TIMEOUT, rejected).await;
    }
}

#[tokio::test]
async fn check_config_and_the_handshake_agree_on_client_certificates() {
    let mut members = Members::with_ca("https", P521);
    members.issue("p521", P521, CLIENT);
    members.issue("rsa", "rsa:2048", CLIENT);
    members.issue("weak", "rsa:2047", CLIENT);
    members.issue("authority", P256, "basicConstraints=CA:TRUE");
    members.issue("revoked", P256, CLIENT);
    members.revoke("revoked");
    for name in ["pinned", "stranger"] {
        members.issue(name, P256, CLIENT);
        members.openssl(&format!("x509 -req -in request -signkey {name}.key -extfile extensions -out {name}.pem"));
    }
    members.issue("old", P256, CLIENT);
    // From 3.2 on, OpenSSL writes version 1 only on request.
    if !members.run("openssl", "req -x509v1 -in request -CA ca.pem -CAkey ca.key -config /dev/null -out old.pem").0 {
        members.openssl("x509 -req -in request -CA ca.pem -CAkey ca.key -out old.pem");
    }
    members.write("trusted.pem", &(members.read("ca.pem") + &members.read("pinned.pem")));
    let flags = members.alone(&format!("{CLIENT_PORT} --trusted-ca-file=trusted.pem --client-crl-file=crl.der"));
    members.start(1, &flags);
    let check = |name: &str| members.run(d_engine(), &format!("etcd {flags} --check-client-cert {name}.pem"));
    for name in ["p521", "rsa", "pinned"] {
        let (is_accepted, printed) = check(name);
        assert!(is_accepted, "{printed}");
        members.accepts(2371, name).await;
    }
    for (name, reason) in [
        ("weak", "its RSA key has 2047 bits; issue"),
        ("authority", "it is a CA certificate"),
        ("revoked", "it or its issuer is revoked"),
        ("stranger", "its issuer `CN=stranger` is not trusted"),
        ("old", "it has X.509 version 1"),
    ] {
        let (expected, (is_accepted, printed)) = (format!("subject `CN={name}`: {reason}"), check(name));
        assert!(!is_accepted && printed.contains(&expected), "{printed}");
        members.rejects(2371, name, &expected).await;
    }
}

#[test]
fn a_revocation_list_that_would_be_ignored_stops_the_start() {
    let members = Members::with_ca("https", P256);
    for (file, reason) in [("ca.pem", "version 2 CRL"), ("/dev/null", "version 2 CRL")] {
        let line = format!("etcd --check-config {} --client-crl-file={file}", members.alone(CLIENT_PORT));
        let (succeeded, printed) = members.run(d_engine(), &line);
        assert!(!succeeded && printed.contains(reason) && printed.contains("--client-crl-file"), "{printed}");
    }
}

#[test]
fn a_list_revokes_the_certificates_of_its_ca_however_it_names_that_ca() {
    let members = Members::with_ca("https", P256);
    let issue_first = |name: &str| {
        members.issue(name, P256, CLIENT);
        members.openssl(&format!(
            "x509 -req -in request -CA ca.pem -CAkey ca.key -extfile extensions -set_serial 1 -out {name}.pem"
        ));
    };
    let new_ca = |name: &str| {
        members.openssl(&format!("req -x509 -newkey {P256} -nodes -keyout ca.key -out ca.pem -subj /CN={name}"));
        members.read("ca.pem")
    };
    let mut trusted = new_ca("ca/O=org/emailAddress=ca@example.org");
    members.issue("random", P256, CLIENT);
    issue_first("counted");
    // As cfssl does, the lists name the CA in another string type and order, and without its email address.
    members.write("printable.cnf", "[req]\ndistinguished_name=name\nstring_mask=default\n[name]\n");
    members.openssl("req -x509 -config printable.cnf -key ca.key -out ca.pem -subj /O=org/CN=ca");
    members.revoke("random");
    let older_list = members.read("crl.pem");
    members.revoke("counted");
    members.write("lists.pem", &(older_list + &members.read("crl.pem")));
    trusted += &new_ca("ca/O=org/emailAddress=ca@example.org");
    members.issue("renewed", P256, CLIENT);
    trusted += &new_ca("other");
    issue_first("unrelated");
    members.write("trusted.pem", &trusted);

    let flags = members.alone(&format!("{CLIENT_PORT} --client-crl-file=lists.pem"));
    for (name, is_revoked) in [("random", true), ("counted", true), ("renewed", false), ("unrelated", false)] {
        let line = format!("etcd {flags} --trusted-ca-file=trusted.pem --check-client-cert {name}.pem");
        let (is_accepted, printed) = members.run(d_engine(), &line);
        assert_eq!((!is_accepted, printed.contains("is revoked")), (is_revoked, is_revoked), "{name}: {printed}");
    }
    for (cas, warns) in [("trusted.pem", false), ("ca.pem", true)] {
        let (succeeded, printed) =
            members.run(d_engine(), &format!("etcd {flags} --trusted-ca-file={cas} --check-config"));
        assert!(
            succeeded && printed.contains("the list of `CN=ca,O=org` belongs to no CA") == warns,
            "{cas}: {printed}"
        );
    }
}

#[tokio::test]
async fn peers_connect_with_a_separate_certificate_unless_it_is_revoked() {
    let mut members = Members::with_ca("http", P256);
    for name in ["peer", "early", "late", "unlisted"] {
        members.issue(name, P256, CLIENT);
    }
    members.revoke("early");
    let flags = "--peer-cert-file=server.pem --peer-key-file=server.key --peer-trusted-ca-file=ca.pem \
                 --peer-client-cert-file=peer.pem --peer-client-key-file=peer.key --peer-crl-file=crl.pem \
                 --peer-cert-allowed-cn=server,peer,early,late";
    members.start_peer(1, flags);
    members.start_peer(2, flags);
    members.put(2, put("key", "value")).await;
    members.rejects(2381, "unlisted", "peer.allowed_common_names").await;
    members.rejects(2381, "early", "`CN=early`: it or its issuer is revoked").await;
    members.accepts(2381, "late").await;
    members.revoke("late");
    kill_process(Pid::from_raw(members.running[&1].id().cast_signed()).unwrap(), Signal::HUP).unwrap();
    members.logs(1, "reloaded the TLS certificates").await;
    members.rejects(2381, "late", "`CN=late`: it or its issuer is revoked").await;
}

#[tokio::test]
async fn auto_tls_generates_certificates_once_and_warns() {
    let mut members = Members::new("https");
    let (succeeded, printed) = members.run(d_engine(), &format!("etcd --check-config {}", members.alone("--auto-tls")));
    assert!(succeeded && !members.directory.path().join("default.etcd").exists(), "{printed}");

    let flags = "--auto-tls --peer-auto-tls";
    members.start_peer(1, flags);
    members.start_peer(2, flags);
    members.logs(1, "ready to serve client requests").await;
    assert_eq!(members.running[&1].output().matches("encrypts but does not authenticate").count(), 2);
    members.write("first.pem", &members.read("m1.etcd/fixtures/client/cert.pem"));
    members.start_peer(1, flags);
    members.logs(1, "ready to serve client requests").await;
    wait::until("a client that pins it", TIMEOUT, || async {
        members.connects(2371, "--cacert first.pem").then_some(())
    })
    .await;
}

#[tokio::test]
async fn auto_tls_keeps_etcds_certificate_if_the_data_directory_is_rejected() {
    let members = Members::new("https");
    for directory in ["fixtures/client", "member/snap", "member/wal"] {
        std::fs::create_dir_all(members.directory.path().join("default.etcd").join(directory)).unwrap();
    }
    members.write("default.etcd/member/snap/db", "etcd's database");
    let [certificate, key] = ["cert", "key"].map(|name| format!("default.etcd/fixtures/client/{name}.pem"));
    members.openssl(&format!("req -x509 -newkey {P521} -nodes -keyout {key} -out {certificate} -subj /O=etcd"));
    let files = || members.run("find", "default.etcd -type f -exec cksum {} +").1;
    let before = files();
    let (succeeded, printed) = members.run(d_engine(), &format!("etcd {}", members.alone("--auto-tls")));
    assert!(!succeeded && printed.contains("is an etcd data directory"), "{printed}");
    assert_eq!(files(), before);
}
