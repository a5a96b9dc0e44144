//! A stopped engine has no file open. A named pipe stands for a file whose read hangs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use d_engine::prelude::*;
use d_engine::server::limits::{BACKUP_PIECE_BYTES, BACKUP_PIECES_WAITING_MAX};
use d_engine_tests::wait::{self, TIMEOUT};
use rustix::fs::{Mode, OFlags};
use tokio::time::timeout;

use super::application::within_timeout;

/// Time for several TLS reloads, and for a `stop()` that does not wait. A slow machine cannot fail a test through it.
const A_WHILE: Duration = Duration::from_secs(1);

fn config(directory: &Path) -> RaftNodeConfig {
    let mut config = RaftNodeConfig::dev(directory.join("data"));
    config.network.call_timeout = TIMEOUT;
    config.raft.read_consistency.lease_duration = Duration::from_secs(8);
    config
}

/// With TLS and a JWT key. Also returns the directory of their files.
fn config_with_keys(directory: &Path) -> (RaftNodeConfig, PathBuf) {
    let mut make = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/tls/make-certificates"));
    assert!(make.arg("all").current_dir(directory).env("HOSTS", "127.0.0.1").output().unwrap().status.success());
    let (mut config, files) = (config(directory), directory.join("certificates"));
    config.cluster.listen_address = Some("127.0.0.1:0".to_owned());
    (config.tls.cert_file, config.tls.key_file) = (Some(files.join("n1.pem")), Some(files.join("n1.key")));
    config.tls.reload_interval = Duration::from_millis(100);
    config.access.jwt_key_file = Some(files.join("client.pem"));
    (config, files)
}

fn replace_with_pipe(file: &Path) {
    let pipe = file.with_extension("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::rename(pipe, file).unwrap();
}

/// `None` unless the pipe has a reader, which then waits until the result is dropped.
fn writer_of(pipe: &Path) -> Option<File> {
    rustix::fs::open(pipe, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok().map(File::from)
}

#[track_caller]
fn assert_nothing_open(directory: &Path) {
    let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|file| file.ok()?.path().read_link().ok());
    let open: Vec<_> = open.filter(|file| file.starts_with(directory)).collect();
    assert!(open.is_empty(), "{open:?}");
}

async fn stop_waits_for_the_reload_of(name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let (config, files) = config_with_keys(directory.path());
    let (engine, file) = (EmbeddedEngine::start_configured(config).await.unwrap(), files.join(name));
    engine.wait_ready(TIMEOUT).await.unwrap();
    replace_with_pipe(&file);
    let writer = wait::until("the reload", TIMEOUT, || async { writer_of(&file) }).await;
    // So that no further reload hangs.
    fs::remove_file(file).unwrap();
    timeout(A_WHILE, engine.stop()).await.expect_err("stop returned during the reload");
    drop(writer);
    within_timeout(engine.stop()).await.unwrap();
    assert_nothing_open(directory.path());
}

#[tokio::test]
async fn stop_waits_for_a_tls_reload() {
    stop_waits_for_the_reload_of("n1.key").await;
}

#[tokio::test]
async fn stop_waits_for_a_jwt_key_reload() {
    stop_waits_for_the_reload_of("client.pem").await;
}

#[tokio::test]
async fn tls_key_from_a_pipe_is_read_once_and_does_not_delay_stop() {
    let directory = tempfile::tempdir().unwrap();
    let (config, files) = config_with_keys(directory.path());
    let file = files.join("n1.key");
    let (key, pipe) = (fs::read(&file).unwrap(), file.clone());
    replace_with_pipe(&file);
    std::thread::spawn(move || fs::write(pipe, key).unwrap());
    let engine = within_timeout(EmbeddedEngine::start_configured(config)).await.unwrap();
    wait::pass(A_WHILE).await;
    assert!(writer_of(&file).is_none(), "the engine reads the pipe again");
    within_timeout(engine.stop()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_closes_the_audit_log_and_an_unread_backup() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    config.access.audit_file = Some(directory.path().join("audit"));
    let engine = EmbeddedEngine::start_configured(config).await.unwrap();
    engine.wait_ready(TIMEOUT).await.unwrap();
    let mut value = vec![0; BACKUP_PIECE_BYTES / 2];
    fastrand::Rng::with_seed(1).fill(&mut value);
    for key in 0..2 * (BACKUP_PIECES_WAITING_MAX + 3) {
        engine.client().put(key.to_string(), &value).await.unwrap();
    }
    let store = engine.client().engine().unwrap();
    let backup = store.backup().await.unwrap();
    within_timeout(engine.stop()).await.unwrap();
    assert_nothing_open(directory.path());
    assert!(futures_util::StreamExt::collect::<Vec<_>>(backup).await.last().unwrap().is_err());
}
