//! A client that trusts the very certificate of a server, as `openssl req -x509` makes it.

use super::*;

/// Writes a self-signed certificate for `host` with the key `own.key`. OpenSSL marks it as a CA.
fn self_sign(pki: &Pki, file: &str, host: IpAddr, environment: &[(&str, &str)]) {
    let request = format!("req -x509 -key own.key -subj /CN=node -days 1 -addext subjectAltName=IP:{host} -out {file}");
    pki.openssl_with(environment, &format!("{request} -addext basicConstraints=critical,CA:true"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trusted_self_signed_certificate_is_accepted_for_its_own_name_and_dates_only() {
    let (mut cluster, pki) = prepare(1, "").await;
    let address = cluster.node(1).address;
    pki.openssl("genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out own.key");
    self_sign(&pki, "own.pem", address.ip(), &[]);
    self_sign(&pki, "twin.pem", address.ip(), &[]);
    let tls = format!("[tls]\ncert_file = {:?}\nkey_file = {:?}\n", pki.path("own.pem"), pki.path("own.key"));
    cluster.node(1).write_config(&cluster.members(), &tls);
    cluster.start_all().await;
    client(&cluster.addresses(), TlsOptions::new().ca_file(pki.path("own.pem"))).put("key", "value").await.unwrap();

    let library = libfaketime();
    let in_three_days = [("LD_PRELOAD", library.to_str().unwrap()), ("FAKETIME", "+3d")];
    for (trusted, name, environment, reason) in [
        ("own.pem", "other.example", &[][..], "is for another name"),
        ("own.pem", "", &in_three_days[..], "has expired"),
        ("twin.pem", "", &[], "the client's CA file does not contain it"),
        ("peer-ca.pem", "", &[], "the client's CA file does not contain it"),
    ] {
        let get = || async {
            let mut get = Command::new(d_engine());
            get.args(["kv", "get", "key", "--timeout=2s", &format!("--endpoints={address}"), "--tls-ca"]);
            get.arg(pki.path(trusted)).env("D_ENGINE_TLS_SERVER_NAME", name).envs(environment.iter().copied());
            let output = get.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").output().unwrap();
            assert!(!output.status.success(), "{reason}: {output:?}");
            String::from_utf8_lossy(&output.stderr).contains(reason).then_some(())
        };
        wait::until(reason, wait::TIMEOUT, get).await;
    }
}
