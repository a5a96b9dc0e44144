//! The data directory of `d-engine etcd`, between the last release and this version.

use std::path::{Path, PathBuf};
use std::process::Command;

use d_engine_client::Client;
use d_engine_tests::cluster::free_loopback;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::wait::PATIENCE;

use super::folder::run;

#[tokio::test]
#[ignore = "needs the server of a release: make upgrade"]
async fn upgrade_moves_the_data_into_member_and_the_release_never_starts_without_it() {
    let released: PathBuf = std::env::var_os("RELEASED_D_ENGINE").expect("the server of a release").into();
    let version = Command::new(&released).arg("--version").output().unwrap().stdout;
    if !String::from_utf8_lossy(&version).contains("0.5.0") {
        return eprintln!("not run: only 0.5.0 keeps its data beside the marker");
    }
    let (directory, host) = (tempfile::tempdir().unwrap(), free_loopback(0));
    let data = directory.path().join("data");
    let etcd = format!(
        "etcd --listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379 \
         --listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls http://{host}:2380"
    );
    let start = |binary: &Path, line: &str| {
        let (mut command, log) = (bound_to_this_thread(binary), directory.path().join("output"));
        command.args(line.split(' ')).arg("--data-dir").arg(&data);
        std::fs::write(&log, "").unwrap();
        Process::start(command, &log)
    };
    let count_start = async |binary: &Path| {
        let _running = start(binary, &etcd);
        let client = Client::builder().endpoints([format!("{host}:2379")]).call_timeout(PATIENCE).build().unwrap();
        client.put("starts", "").await.unwrap();
        client.get("starts").await.unwrap().kv.unwrap().version
    };
    let shell = |script: &str| run(Command::new("sh").current_dir(&data).args(["-ec", script]));

    assert_eq!(count_start(&released).await, 1);
    assert_eq!(count_start(&d_engine()).await, 2);
    for line in [&etcd, &format!("{etcd} --force-new-cluster"), &format!("server --listen-address {host}:2379")] {
        let mut rejected = start(&released, line);
        assert!(!rejected.exit(PATIENCE).await.success() && rejected.output().contains("is an etcd data directory"));
        assert_eq!(data.read_dir().unwrap().count(), 1);
    }
    // As a crash before the last step of the upgrade leaves it.
    shell("mv member/d-engine replacement.moving");
    assert_eq!(count_start(&released).await, 3);
    assert_eq!(count_start(&d_engine()).await, 4);
    // The downgrade of docs/guides/etcd-binary.md.
    shell("mv member/d-engine/* . && rm -r member");
    assert_eq!(count_start(&released).await, 5);
    assert_eq!(count_start(&d_engine()).await, 6);
}
