//! The files that `init` and `cert` write. `tests/integration/calls/tls/init.rs` runs a cluster from them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;

use crate::shell::{PROGRAM, code_and_message};

fn run(directory: &TempDir, arguments: &str) -> Output {
    Command::new(PROGRAM).args(arguments.split(' ')).current_dir(directory).output().unwrap()
}

fn printed(directory: &TempDir, arguments: &str) -> String {
    let output = run(directory, arguments);
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn initialised() -> TempDir {
    let directory = TempDir::new().unwrap();
    printed(&directory, "init db1.example.org 10.0.0.2:7000 fd00::3");
    directory
}

/// The content of every file below `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, String> {
    let entry = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), fs::read_to_string(path).unwrap())]),
    };
    directory.read_dir().unwrap().flat_map(|found| entry(found.unwrap().path())).collect()
}

fn path(directory: &TempDir, file: &str) -> PathBuf {
    directory.path().join("cluster").join(file)
}

fn read(directory: &TempDir, file: &str) -> String {
    fs::read_to_string(path(directory, file)).unwrap()
}

/// Runs `openssl` in the cluster's directory. Returns its output, or else its error.
fn openssl(directory: &TempDir, arguments: &str) -> Result<String, String> {
    let output = Command::new("openssl").args(arguments.split(' ')).current_dir(path(directory, "")).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Whether OpenSSL finds a certificate on the list of member 1.
fn is_revoked(directory: &TempDir, ca: &str, file: &str) -> bool {
    let verified = openssl(directory, &format!("verify -CAfile ca/{ca}-ca.pem -crl_check -CRLfile n1/crl.pem {file}"));
    verified.inspect_err(|error| assert!(error.contains("certificate revoked"), "{error}")).is_err()
}

#[track_caller]
fn fails_without_a_change(directory: &TempDir, arguments: &str, cause: &str) {
    let before = files(directory.path());
    let (code, message) = code_and_message(run(directory, arguments));
    assert!(code != 0 && message.contains(cause), "{arguments}: {code}: {message}");
    assert!(files(directory.path()) == before, "{arguments}");
}

fn shown(directory: &TempDir, file: &str) -> Value {
    serde_json::from_str::<Value>(&printed(directory, &format!("cert show {file} -o json"))).unwrap()[0].take()
}

/// `tests/external/kubernetes/helm` runs the chart and the manifests with these files.
#[test]
fn on_kubernetes_all_pods_share_one_certificate_that_kubectl_installs() {
    const APPLY: &str = "kubectl apply --server-side --kustomize cluster/n1\n";
    let directory = TempDir::new().unwrap();
    for invalid in ["db", "db.", ".shop", "1db.shop", "db-.shop", "DB.shop", "db.shop.svc", "db.shop db1", "db.shop:1"]
    {
        assert_eq!(run(&directory, &format!("init --kubernetes {invalid}")).status.code(), Some(2), "{invalid}");
    }
    assert!(printed(&directory, "init --kubernetes db.shop").contains(APPLY));
    printed(&directory, "cert client billing");
    for command in ["cert renew n1", "cert revoke billing"] {
        let steps = printed(&directory, command);
        assert!(steps.contains(APPLY) && !steps.contains("ssh"), "{steps}");
    }
    let names = shown(&directory, "cluster/n1/cert.pem")["names"].take();
    for name in ["db-client.shop.svc", "*.db.shop.svc", "peer.d-engine"] {
        assert!(names.as_array().unwrap().contains(&name.into()), "{names}");
    }
    let rejected = run(&directory, "cert member db4");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("`replicas`"), "{rejected:?}");
}

#[test]
fn private_keys_are_for_their_owner_only_and_those_of_the_cas_stay_apart() {
    let directory = initialised();
    printed(&directory, "cert member db4");
    printed(&directory, "cert renew n2 --new-key");
    printed(&directory, "cert client billing");
    let keys: Vec<_> = files(directory.path()).into_iter().filter(|(_, text)| text.contains("PRIVATE KEY")).collect();
    // Two CAs, four members and two clients.
    assert_eq!(keys.len(), 8);
    for (path, key) in &keys {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{}", path.display());
        assert_eq!(keys.iter().filter(|(_, other)| other == key).count(), 1, "{} has a copy", path.display());
        assert!(openssl(&directory, &format!("pkey -noout -text -in {}", path.display())).unwrap().contains("P-256"));
    }
}

#[test]
fn openssl_accepts_each_certificate_for_its_own_host_and_purpose_only() {
    let directory = initialised();
    let verifies = |arguments: &str| openssl(&directory, &format!("verify -x509_strict {arguments}")).is_ok();
    let member = "-CAfile ca/peer-ca.pem -purpose sslserver";
    assert!(verifies(&format!("{member} -verify_hostname db1.example.org n1/cert.pem")));
    assert!(verifies(&format!("{member} -verify_ip 10.0.0.2 n2/cert.pem")));
    assert!(verifies(&format!("{member} -verify_ip fd00::3 n3/cert.pem")));
    assert!(verifies("-CAfile ca/client-ca.pem -purpose sslclient admin/cert.pem"));
    assert!(!verifies(&format!("{member} -verify_ip 10.0.0.2 n1/cert.pem")));
    assert!(!verifies("-CAfile ca/peer-ca.pem admin/cert.pem"));
    assert!(!verifies("-CAfile ca/client-ca.pem -purpose sslserver admin/cert.pem"));
}

#[test]
fn the_audit_log_is_enabled_with_a_size_limit() {
    for (host, file) in [("db1.example.org", "/var/lib/d-engine/audit.log"), ("127.0.0.1", "/n1/audit.log")] {
        let directory = TempDir::new().unwrap();
        printed(&directory, &format!("init {host}"));
        let access = &read(&directory, "n1/node.toml").parse::<toml::Table>().unwrap()["access"];
        assert!(access["audit_file"].as_str().unwrap().ends_with(file), "{access:?}");
        assert_eq!(access["audit_max_bytes"].as_integer(), Some(256 << 20));
    }
}

#[test]
fn bad_input_writes_nothing() {
    let directory = TempDir::new().unwrap();
    for (arguments, cause) in [
        ("init a b", "1, 3 or 5"),
        ("init a b a", "two members would use a:9081"),
        ("init a b c$d", "is not HOST or HOST:PORT"),
        ("init a b 0.0.0.0", "not the address of one host"),
        ("init a --valid-for 0s", "--valid-for"),
        ("cert client billing", "has no CAs"),
    ] {
        let (code, message) = code_and_message(run(&directory, arguments));
        assert!(code == 2 && message.contains(cause), "{arguments}: {code}: {message}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "{arguments}");
    }
}

#[test]
fn no_file_is_overwritten() {
    let directory = initialised();
    for (arguments, cause) in [
        ("init a", "overwrites nothing"),
        ("cert client admin", "cert renew admin"),
        ("cert client n7", "reserved"),
        ("cert client ../x", "a name has"),
        ("cert client root", "may do everything"),
        ("cert member db1.example.org", "delete its directory n1"),
        ("cert renew ca", "ca/cert.pem"),
        ("cert revoke n7", "n7/cert.pem"),
        ("cert revoke admin --old-keys", "has no old key"),
    ] {
        fails_without_a_change(&directory, arguments, cause);
    }
}

#[test]
fn a_renewal_replaces_only_the_certificate_and_never_outlives_its_ca() {
    let directory = initialised();
    let (before, old) = (files(directory.path()), shown(&directory, "cluster/n3/cert.pem"));
    let steps = printed(&directory, "cert renew n3 --valid-for 9999d");
    assert!(steps.contains("ssh root@fd00::3 "), "{steps}");
    let after = files(directory.path());
    let changed: Vec<_> = after.keys().filter(|path| before[*path] != after[*path]).collect();
    assert_eq!(changed, ["ca/issued/n3.pem", "n3/cert.pem"].map(|file| path(&directory, file)).each_ref());
    let new = shown(&directory, "cluster/n3/cert.pem");
    for kept in ["subject", "issuer", "names", "usages"] {
        assert_eq!(new[kept], old[kept]);
    }
    assert_ne!(new["serial_number"], old["serial_number"]);
    assert_eq!(new["not_after"], shown(&directory, "cluster/ca/peer-ca.pem")["not_after"]);
}

#[test]
fn a_member_whose_directory_is_deleted_leaves_new_files_and_frees_its_address() {
    let directory = initialised();
    fs::remove_dir_all(directory.path().join("cluster/n2")).unwrap();
    printed(&directory, "cert client billing");
    let variables = fs::read_to_string(directory.path().join("cluster/billing/client.env")).unwrap();
    assert!(variables.contains("db1.example.org:9081,[fd00::3]:9081"), "{variables}");
    assert!(printed(&directory, "cert member 10.0.0.2:7000").starts_with("wrote cluster/n4/"));
}

#[test]
fn a_private_key_is_not_shown() {
    let (code, message) = code_and_message(run(&initialised(), "cert show cluster/n1/key.pem"));
    assert!(code == 2 && message.contains("contains no certificate, but a private key"), "{message}");
}

#[test]
fn a_revocation_covers_renewed_certificates_deleted_directories_and_later_members() {
    let directory = initialised();
    printed(&directory, "cert client billing");
    fs::copy(path(&directory, "billing/cert.pem"), path(&directory, "first.pem")).unwrap();
    printed(&directory, "cert renew billing");
    fs::rename(path(&directory, "billing/cert.pem"), path(&directory, "second.pem")).unwrap();
    fs::remove_dir_all(path(&directory, "billing")).unwrap();
    assert!(printed(&directory, "cert revoke billing").starts_with("revoked 2 certificates of billing"));

    let steps = printed(&directory, "cert revoke n3");
    assert!(steps.contains("ssh root@10.0.0.2 ") && !steps.contains("fd00::3"), "{steps}");
    printed(&directory, "cert member db4");
    fs::copy(path(&directory, "n4/crl.pem"), path(&directory, "n1/crl.pem")).unwrap();
    let clients = ["first.pem", "second.pem", "admin/cert.pem"].map(|file| is_revoked(&directory, "client", file));
    assert_eq!(clients, [true, true, false]);
    assert_eq!(["n3/cert.pem", "n2/cert.pem"].map(|file| is_revoked(&directory, "peer", file)), [true, false]);
}

#[test]
fn a_revoked_key_gets_no_new_certificate() {
    let directory = initialised();
    fs::copy(path(&directory, "n2/cert.pem"), path(&directory, "old.pem")).unwrap();
    let steps = printed(&directory, "cert renew n2 --new-key");
    assert!(steps.contains("<cluster/n2/key.pem") && steps.contains("cert revoke n2 --old-keys"), "{steps}");
    printed(&directory, "cert revoke n2 --old-keys");
    assert_eq!(["old.pem", "n2/cert.pem"].map(|file| is_revoked(&directory, "peer", file)), [true, false]);
    printed(&directory, "cert renew n2");

    printed(&directory, "cert revoke n2");
    fails_without_a_change(&directory, "cert renew n2", "pass --new-key");
    printed(&directory, "cert renew n2 --new-key");
    assert!(!is_revoked(&directory, "peer", "n2/cert.pem"));
}

#[test]
fn a_revocation_names_the_setting_that_an_older_configuration_lacks() {
    const SETTING: &str = "crl_file = \"/etc/d-engine/crl.pem\"\n";
    let directory = initialised();
    fs::write(path(&directory, "n1/node.toml"), read(&directory, "n1/node.toml").replace(SETTING, "")).unwrap();
    fs::remove_dir_all(path(&directory, "ca/issued")).unwrap();
    for file in ["ca/crl.pem", "n1/crl.pem"] {
        fs::remove_file(path(&directory, file)).unwrap();
    }
    let steps = printed(&directory, "cert revoke admin");
    assert!(steps.contains("n1 does not load the list") && steps.matches(SETTING).count() == 1, "{steps}");
    assert!(is_revoked(&directory, "client", "admin/cert.pem"));
}

#[test]
fn a_renewal_under_a_replaced_ca_is_valid_or_writes_nothing() {
    let directory = initialised();
    // With another key identifier and other string types than those of `init`.
    fs::write(path(&directory, "ca.cnf"), "[req]\ndistinguished_name=name\nstring_mask=default\n[name]\n").unwrap();
    let replace_ca = |is_ca: bool| {
        let request = "req -x509 -config ca.cnf -newkey rsa:2048 -nodes -keyout ca/peer-ca.key -out ca/peer-ca.pem \
                       -subj /C=DE/O=org/CN=new -addext subjectKeyIdentifier=hash -addext keyUsage=keyCertSign";
        openssl(&directory, &format!("{request} -addext basicConstraints=critical,CA:{is_ca}")).unwrap();
    };
    replace_ca(false);
    fails_without_a_change(&directory, "cert renew n1", "is not a CA");
    replace_ca(true);
    fails_without_a_change(&directory, "cert renew n1", "append cluster/ca/peer-ca.pem to cluster/n1/peer-ca.pem");
    for file in ["n1/peer-ca.pem", "n2/peer-ca.pem", "n3/peer-ca.pem"] {
        fs::write(path(&directory, file), read(&directory, file) + &read(&directory, "ca/peer-ca.pem")).unwrap();
    }
    printed(&directory, "cert renew n1");
    openssl(&directory, "verify -x509_strict -CAfile ca/peer-ca.pem n1/cert.pem").unwrap();
}

#[test]
fn a_renewal_names_what_is_unsupported_in_a_replaced_ca() {
    let directory = initialised();
    for (options, problem) in [
        ("P-256 -subj /DC=org/DC=example/CN=new", "repeats an attribute"),
        ("P-224 -subj /CN=new", "P-256, P-384, P-521 or Ed25519"),
    ] {
        let request = "req -x509 -nodes -keyout ca/peer-ca.key -out ca/peer-ca.pem -newkey ec -pkeyopt";
        openssl(&directory, &format!("{request} ec_paramgen_curve:{options}")).unwrap();
        fails_without_a_change(&directory, "cert renew n1", problem);
    }
}

#[test]
fn environment_files_follow_the_members_and_keep_their_other_lines() {
    let directory = initialised();
    let edited = read(&directory, "admin/client.env") + "export D_ENGINE_TIMEOUT=9s\n";
    fs::write(path(&directory, "admin/client.env"), &edited).unwrap();
    let steps = printed(&directory, "cert member db4");
    assert!(steps.contains("<cluster/n1/client.env"), "{steps}");
    assert_eq!(read(&directory, "admin/client.env"), edited.replace("]:9081", "]:9081,db4:9081"));
    assert!(read(&directory, "n1/client.env").contains(",db4:9081"));

    fs::remove_dir_all(path(&directory, "n1")).unwrap();
    printed(&directory, "cert renew admin");
    let home = path(&directory, "admin").canonicalize().unwrap();
    let for_docker = format!(
        "D_ENGINE_ENDPOINTS=10.0.0.2:7000,[fd00::3]:9081,db4:9081\nD_ENGINE_TLS_CA={0}/peer-ca.pem\n\
         D_ENGINE_TLS_CERT={0}/cert.pem\nD_ENGINE_TLS_KEY={0}/key.pem\n",
        home.display()
    );
    assert_eq!(read(&directory, "admin/docker.env"), for_docker);
}
