//! An etcd to compare with, and to import from.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use d_engine_client::{TlsOptions, open_channel};
use d_engine_proto::etcd;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::{GRPC_PORT, HTTP_PORT, free_loopback};
use d_engine_tests::wait;
use tempfile::TempDir;
use tonic::Code;

use super::Client;

/// An etcd of one member: the program `etcd` of the search path, or the one that the variable `ETCD` names.
pub(crate) struct Etcd {
    pub(crate) client: Client,
    pub(crate) address: SocketAddr,
    process: Process,
    directory: TempDir,
}

impl Etcd {
    /// Starts an empty etcd.
    pub(crate) async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// As [`start`](Self::start), with further flags until the next restart.
    pub(crate) async fn start_with(flags: &[&str]) -> Self {
        let directory = tempfile::Builder::new().prefix("d-engine-etcd-").tempdir().unwrap();
        let address = SocketAddr::new(free_loopback(1).into(), GRPC_PORT + 1);
        let process = run(address, directory.path(), &flags.iter().map(OsString::from).collect::<Vec<_>>());
        let mut etcd = Self { client: Client::new(address), address, process, directory };
        etcd.serves(None).await;
        etcd
    }

    /// Starts etcd on another data directory, waits for it to fail, and returns its output.
    pub(crate) async fn fails_on(data: &Path) -> String {
        let directory = tempfile::tempdir().unwrap();
        let address = SocketAddr::new(free_loopback(1).into(), GRPC_PORT + 1);
        let mut process = run(address, directory.path(), &["--data-dir".into(), data.into()]);
        assert!(!process.exit(wait::TIMEOUT).await.success());
        process.output()
    }

    /// Its data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGTERM, and waits for the end.
    pub(crate) async fn stop(&mut self) {
        self.process.stop(wait::TIMEOUT).await;
    }

    /// Kills etcd, and starts it again with its data.
    pub(crate) async fn restart(&mut self) {
        self.process.kill();
        self.process = run(self.address, self.directory.path(), &[]);
        self.serves(None).await;
    }

    /// As [`restart`](Self::restart), with TLS from now on.
    pub(crate) async fn secure(&mut self, certificate: &Path, key: &Path, ca: &Path) {
        self.process.kill();
        let flags = ["--cert-file".into(), certificate.into(), "--key-file".into(), key.into()];
        self.process = run(self.address, self.directory.path(), &flags);
        self.serves(Some(TlsOptions::new().ca_file(ca))).await;
    }

    async fn serves(&mut self, tls: Option<TlsOptions>) {
        wait::until("etcd to serve", wait::TIMEOUT, || {
            assert!(self.process.ended().is_none(), "etcd ended:\n{}", self.process.output());
            let (address, tls) = (self.address.to_string(), tls.clone());
            async move {
                let channel = open_channel(&address, tls, wait::TIMEOUT).await.ok()?;
                let request = etcd::RangeRequest { key: "k".into(), ..Default::default() };
                match Client::over(channel).kv.range(request).await {
                    Err(status) if status.code() != Code::InvalidArgument => None,
                    // A refusal for want of a password counts, too.
                    _ => Some(()),
                }
            }
        })
        .await;
    }
}

fn run(address: SocketAddr, directory: &Path, flags: &[OsString]) -> Process {
    let scheme = if flags.iter().any(|flag| flag == "--cert-file") { "https" } else { "http" };
    let (url, peer) = (format!("{scheme}://{address}"), format!("http://{}:{}", address.ip(), HTTP_PORT + 1));
    let program = std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into());
    let mut command = bound_to_this_thread(Path::new(&program));
    command.args(["--name", "n1", "--log-level", "error", "--data-dir"]).arg(directory.join("data"));
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("n1={peer}")]).args(flags);
    Process::start(command, &directory.join("output.log"))
}
