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

fn shown(directory: &TempDir, file: &str) -> Value {
    serde_json::from_str::<Value>(&printed(directory, &format!("cert show {file} -o json"))).unwrap()[0].take()
}

#[test]
fn private_keys_are_for_their_owner_only_and_those_of_the_cas_stay_apart() {
    let directory = initialised();
    printed(&directory, "cert member db4");
    printed(&directory, "cert client billing");
    let keys: Vec<_> = files(directory.path()).into_iter().filter(|(_, text)| text.contains("PRIVATE KEY")).collect();
    // Two CAs, four members and two clients.
    assert_eq!(keys.len(), 8);
    for (path, key) in &keys {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{}", path.display());
        assert_eq!(keys.iter().filter(|(_, other)| other == key).count(), 1, "{} has a copy", path.display());
    }
}

#[test]
fn openssl_accepts_each_certificate_for_its_own_host_and_purpose_only() {
    let directory = initialised();
    let verifies = |arguments: &str| {
        let mut verify = Command::new("openssl");
        verify
            .args(["verify", "-x509_strict"])
            .args(arguments.split(' '))
            .current_dir(directory.path().join("cluster"));
        verify.output().unwrap().status.success()
    };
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
    let before = files(directory.path());
    for (arguments, cause) in [
        ("init a", "overwrites nothing"),
        ("cert client admin", "cert renew admin"),
        ("cert client n7", "reserved"),
        ("cert client ../x", "a name has"),
        ("cert client root", "may do everything"),
        ("cert member db1.example.org", "delete its directory n1"),
        ("cert renew ca", "ca/cert.pem"),
    ] {
        let (code, message) = code_and_message(run(&directory, arguments));
        assert!(code != 0 && message.contains(cause), "{arguments}: {code}: {message}");
        assert!(files(directory.path()) == before, "{arguments}");
    }
}

#[test]
fn a_renewal_replaces_only_the_certificate_and_never_outlives_its_ca() {
    let directory = initialised();
    let (before, old) = (files(directory.path()), shown(&directory, "cluster/n3/cert.pem"));
    let steps = printed(&directory, "cert renew n3 --valid-for 9999d");
    assert!(steps.contains("ssh root@fd00::3 "), "{steps}");
    let changed: Vec<_> = files(directory.path()).into_iter().filter(|(path, text)| before[path] != *text).collect();
    assert!(matches!(&changed[..], [(path, _)] if path.ends_with("n3/cert.pem")), "{changed:?}");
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
