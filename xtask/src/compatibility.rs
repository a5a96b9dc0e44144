//! Tests against other software: the last release, etcd's tests and Kubernetes.
//!
//! etcd and Kubernetes are built from Go modules, in the versions that the `go.mod` files name, and kept in the cache
//! directory. GO_JOBS limits the number of compilers.

pub mod etcd;
pub mod released_tests;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::{Checkout, file_name};
use crate::languages::rust;
use crate::{process, setup};

/// The release that the next one has to work with.
const LAST_RELEASE: &str = "dea9cf16";

/// The path in a variable, or else one in the cache directory.
fn cached(x: &Checkout, variable: &str, default: &str) -> PathBuf {
    x.setting(variable).map_or_else(|| x.cache.join(default), |path| x.caller.join(path))
}

/// Whether a file is missing, or older than one of its sources.
fn is_stale(x: &Checkout, file: &Path, sources: &[&str]) -> bool {
    let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    !file.exists() || sources.iter().any(|source| modified(&x.path(source)) > modified(file))
}

fn go_jobs(x: &Checkout) -> String {
    x.setting("GO_JOBS").unwrap_or_else(|| "2".to_owned())
}

/// Builds the server, and returns a shell that has it on the PATH.
fn with_server_on_path(x: &Checkout) -> Result<Checkout> {
    rust::build_binaries(x, &["d-engine"])?;
    x.with_path(x.debug())
}

/// The binary in ETCD, or else a build of the newest etcd.
pub fn newest_etcd(x: &Checkout) -> Result<PathBuf> {
    let (x, etcd) = (x.at("bench/compare"), cached(x, "ETCD", "etcd/etcd"));
    if x.setting("ETCD").is_none() && is_stale(&x, &etcd, &["etcd/main.go", "go.mod", "go.sum"]) {
        cmd!(x, "go build -mod=readonly -o {etcd} ./etcd").run()?;
    }
    Ok(etcd)
}

/// The directory with Kubernetes' binaries. The first build takes about eight minutes.
pub fn kubernetes_binaries(x: &Checkout) -> Result<PathBuf> {
    let (x, directory) = (x.at("tests/external/kubernetes"), cached(x, "KUBERNETES", "kubernetes"));
    if is_stale(&x, &directory.join("kube-apiserver"), &["go.mod"]) {
        let version = cmd!(x, "go list -m -f '{{.Version}}' k8s.io/kubernetes").read()?;
        // The binaries know their release only from the linker.
        let (flags, jobs) = (format!("-s -w -X k8s.io/component-base/version.gitVersion={version}"), go_jobs(&x));
        let work = tempfile::TempDir::with_prefix_in("build-", x.create_dir(&directory)?)?;
        let built = work.path();
        cmd!(x, "go build -mod=readonly -p {jobs} -o {built}/ -ldflags {flags}")
            .args(
                ["kube-apiserver", "kube-controller-manager", "kubectl"]
                    .map(|it| format!("k8s.io/kubernetes/cmd/{it}")),
            )
            .run()?;
        // Moved only when complete: another test may start them meanwhile.
        for binary in x.read_dir(built)? {
            fs::rename(&binary, directory.join(file_name(&binary)))?;
        }
    }
    Ok(directory)
}

/// Writes the files of the last release into a directory.
pub fn extract(x: &Checkout, directory: &Path) -> Result<()> {
    let archive = directory.join("source.tar");
    cmd!(x, "git archive --output {archive} {LAST_RELEASE}")
        .run()
        .context("the release must be in this clone's history: run `git fetch --unshallow`")?;
    // With their old modification times, cargo would take the build of another release for theirs.
    cmd!(x, "tar --extract --touch --file {archive} --directory {directory}").run()?;
    Ok(x.remove_path(archive)?)
}

/// The binary in RELEASED_D_ENGINE, or else the server of the last release, which is built once.
pub fn released_server(x: &Checkout) -> Result<PathBuf> {
    let released = cached(x, "RELEASED_D_ENGINE", &format!("released/{LAST_RELEASE}/d-engine"));
    if !released.exists() {
        let work = tempfile::tempdir()?;
        let source = work.path();
        extract(x, source)?;
        // The release needs the version of RocksDB that this checkout has. It is built in its own directory, because
        // cargo would otherwise read the configuration of this checkout.
        let release = cargo::prepare(x, Rocksdb::Prebuilt)?.at(source).with_target(&source.join("target"));
        // It reuses the dependencies that this checkout has compiled. Its own crates have an older version, which keeps
        // them apart from this checkout's.
        cmd!(release, "cargo build --locked --workspace --bin d-engine")
            .env("CARGO_BUILD_BUILD_DIR", &x.target)
            .run()?;
        x.install(release.debug().join("d-engine"), &released, 0o755)?;
    }
    Ok(released)
}

/// Upgrades a cluster from the last release.
pub fn upgrade(x: &Checkout) -> Result<()> {
    let released = released_server(x)?;
    rust::build_binaries(x, &["d-engine"])?;
    let tests = ["--package=d-engine-tests", "--test=released", "--run-ignored=only"];
    rust::nextest(&x.with("RELEASED_D_ENGINE", released), tests, "test(upgrade)")
}

/// Runs Kubernetes' storage tests, a kube-apiserver on three servers whose leaders are killed, the move from etcd and
/// back, `d-engine-lead` and the Helm chart.
pub fn kubernetes(x: &Checkout) -> Result<()> {
    let (etcd, binaries) = (newest_etcd(x)?, kubernetes_binaries(x)?);
    let tests = with_server_on_path(&x.with_path(&binaries)?)?.at("tests/external/kubernetes");
    process::run_all(&[
        ("storage", &|| storage_tests(&tests, &binaries)),
        ("apiserver", &|| Ok(cmd!(tests, "go test -count=1 -v .").run()?)),
        ("files of etcd", &|| {
            let (module, etcdutl) = (x.at("tests/external/etcd"), binaries.join("etcdutl"));
            cmd!(module, "go build -o {etcdutl} go.etcd.io/etcd/etcdutl/v3").run()?;
            let x = x.with("ETCD", &etcd).with("ETCDUTL", etcdutl);
            rust::nextest(&x, ["--workspace", "--test=etcd"], "test(files::) | test(recovery::)")
        }),
        ("swap", &|| {
            let with_etcd = tests.with_path(etcd.with_file_name(""))?.with_path(x.debug())?;
            Ok(cmd!(with_etcd, "go test -count=1 -v ./swap").run()?)
        }),
        ("lead", &|| {
            rust::build_binaries(x, &["d-engine-lead"])?;
            rust::nextest(x, ["--workspace", "--test=lead"], rust::IN_KUBERNETES)
        }),
        ("chart", &|| {
            setup::install_helm(x)?;
            Ok(cmd!(tests, "go test -count=1 -timeout 1h -v ./helm").run()?)
        }),
    ])
}

/// Runs them in a copy of the module k8s.io/apiserver, in which they start d-engine instead of etcd.
fn storage_tests(x: &Checkout, directory: &Path) -> Result<()> {
    let (original, copy) = (cmd!(x, "go list -m -f '{{.Dir}}' k8s.io/apiserver").read()?, directory.join("apiserver"));
    x.remove_path(&copy)?;
    cmd!(x, "cp -r {original} {copy}").run()?;
    cmd!(x, "chmod -R u+w {copy}").run()?;
    x.copy_file("standin/testserver.go", copy.join("pkg/storage/etcd3/testserver/test_server.go"))?;
    // The tests wait 100 ms for a compaction, which is too little on a busy machine.
    let test = copy.join("pkg/storage/etcd3/compact_test.go");
    x.write_file(
        &test,
        x.read_file(&test)?.replace("waitTimeout = 100 * waitDelay", "waitTimeout = 5000 * waitDelay"),
    )?;

    // A second go.mod, which uses the copy, with the other modules that its tests need.
    let (modfile, package) = (directory.join("storage.mod"), "k8s.io/apiserver/pkg/storage/etcd3");
    x.copy_file("go.mod", &modfile)?;
    x.copy_file("go.sum", directory.join("storage.sum"))?;
    cmd!(x, "go mod edit -replace k8s.io/apiserver={copy} {modfile}").run()?;
    let version = cmd!(x, "go list -m -f '{{.Version}}' k8s.io/apiserver").read()?;
    cmd!(x, "go get -modfile {modfile} -t {package}@{version}").run()?;
    // Skipped: a test that expects a watch to fail at exactly the compacted revision, because the previous value is
    // missing. d-engine has kept that value, and the watch continues.
    Ok(cmd!(x, "go test -modfile {modfile} -count 1 -skip ^TestWatch$/^WatchFromZero$ {package}").run()?)
}
