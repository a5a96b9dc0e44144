//! Installs the server's packages as users do, and starts a cluster of three containers. Binaries for another processor
//! only print their version, if QEMU is there.

use std::env;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use xshell::{Cmd, cmd};

use super::server::BINARIES;
use crate::checkout::Checkout;
use crate::platform;
use crate::process::{self, CmdExt as _};

const IMAGE_MEGABYTES_MAX: u64 = 60;

/// Runs the checks in a network of their own, where the ports are free, and where no server outlives them.
pub fn run(x: &Checkout, packages: &Path) -> Result<()> {
    let xtask = env::current_exe()?;
    Ok(cmd!(x, "unshare --net --pid --fork --kill-child --mount-proc {xtask} deploy check --isolated {packages}")
        .run()?)
}

pub fn run_isolated(x: &Checkout, packages: &Path) -> Result<()> {
    let (version, directory) = (x.version()?, tempfile::tempdir()?);
    let work = directory.path();
    let processors = linux_processors(packages, &version);
    ensure!(!processors.is_empty(), "{} has no archive of version {version}", packages.display());
    for name in BINARIES.map(|binary| binary.name) {
        for &processor in &processors {
            let architecture = platform::architecture(processor);
            let [archive, deb, rpm] =
                ["archive", "deb", "rpm"].map(|kind| work.join(format!("{name}-{architecture}-{kind}")));
            [&archive, &deb, &rpm].iter().try_for_each(|root| x.create_dir(root).map(drop))?;
            cmd!(
                x,
                "tar --extract --file {packages}/{name}-{version}-linux-{architecture}.tar.gz --directory {archive}"
            )
            .run()?;
            check_files(x, name, processor, &archive, "usr/local")?;
            let file = x.find(packages, &format!("{name}_{version}*_{architecture}.deb"))?;
            cmd!(x, "dpkg-deb --extract {file} {deb}").run()?;
            check_files(x, name, processor, &deb, "usr")?;
            let file = x.find(packages, &format!("{name}-{version}-*.{processor}.rpm"))?;
            cmd!(x, "rpm --force-debian --root {rpm} --install --noscripts --ignorearch {file}").run()?;
            check_files(x, name, processor, &rpm, "usr")?;
            println!("{name} for {architecture}: the archive, and the packages for Debian and RPM");
        }
    }
    // These cannot run here. RocksDB has the message `while fcntl(F_FULLFSYNC)` only if it syncs as macOS needs it.
    // Optimised, the message is in pieces of eight bytes.
    for archive in x.glob(packages, &format!("d-engine-{version}-macos-*.tar.gz"))? {
        cmd!(x, "tar --extract --file {archive} --directory {work} usr/local/bin/d-engine").run()?;
        let syncs = cmd!(x, "grep --quiet 'LLFSYNC)' {work}/usr/local/bin/d-engine").succeeds();
        ensure!(syncs, "{} leaves data in the drive's cache", archive.display());
    }
    build_images(x, work, packages, &processors)?;
    run_containers(x, work)
}

/// The processors for which a directory has the server's archive.
pub fn linux_processors(packages: &Path, version: &str) -> Vec<&'static str> {
    let archive =
        |processor| packages.join(format!("d-engine-{version}-linux-{}.tar.gz", platform::architecture(processor)));
    ["x86_64", "aarch64"].into_iter().filter(|processor| archive(processor).exists()).collect()
}

fn check_files(x: &Checkout, name: &str, processor: &str, root: &Path, prefix: &str) -> Result<()> {
    let installed = root.join(prefix);
    let documents = ["LICENSE", "LICENSES-linked", "sbom.cdx.json"].map(|file| format!("share/doc/{name}/{file}"));
    let monitoring = ["alerts.yaml", "dashboard.json"].map(|file| format!("share/{name}/{file}"));
    let expected = documents.into_iter().chain(monitoring.into_iter().filter(|_| name == "d-engine"));
    for file in expected.map(|file| installed.join(file)) {
        ensure!(file.metadata().is_ok_and(|it| it.len() > 0), "{} is missing or empty", file.display());
    }
    let unit = installed.join(format!("lib/systemd/system/{name}.service"));
    let starts_it =
        x.read_file(&unit)?.lines().any(|line| line.starts_with(&format!("ExecStart=/{prefix}/bin/{name} ")));
    ensure!(starts_it, "{} starts another binary", unit.display());
    check_version(x, name, processor, &installed)
}

fn check_version(x: &Checkout, name: &str, processor: &str, prefix: &Path) -> Result<()> {
    let (binary, qemu) = (prefix.join("bin").join(name), format!("qemu-{processor}-static"));
    ensure!(binary.metadata().is_ok_and(|it| it.len() > 0), "{} is missing or empty", binary.display());
    let command = if processor == env::consts::ARCH {
        x.cmd(binary)
    } else if x.has(&qemu) {
        x.cmd(qemu).arg(binary)
    } else {
        return Ok(());
    };
    command.arg("--version").prints(&format!("{name} {}", x.version()?))
}

/// Buildah, with its images below `work`.
pub fn buildah<'a>(x: &'a Checkout, work: &Path) -> Cmd<'a> {
    cmd!(x, "buildah --root {work}/storage --runroot {work}/run --storage-driver vfs")
}

fn run_in<'a>(x: &'a Checkout, work: &Path, container: &str) -> Cmd<'a> {
    buildah(x, work).args(["run", "--isolation", "chroot", container])
}

/// Creates a container with this machine's BusyBox, in place of the base image from the registry, and returns its name.
pub fn busybox(x: &Checkout, work: &Path) -> Result<String> {
    let base = buildah(x, work).args(["from", "scratch"]).read()?;
    buildah(x, work).args(["copy", "--quiet", &base, "/bin/busybox", "/bin/busybox"]).read()?;
    run_in(x, work, &base).args(["/bin/busybox", "--install", "-s", "/bin"]).run()?;
    Ok(base)
}

fn build_images(x: &Checkout, work: &Path, packages: &Path, processors: &[&str]) -> Result<()> {
    let buildah = |args: &[&str]| buildah(x, work).args(args);
    // For another processor, only its size counts.
    let base = busybox(x, work)?;
    for processor in processors {
        let architecture = platform::architecture(processor);
        let platform = format!("--platform=linux/{architecture}");
        buildah(&["config", "--arch", architecture, &base]).run()?;
        buildah(&["commit", "--quiet", &base, &format!("busybox:{architecture}")]).read()?;
        for (name, stage) in [("d-engine", None), ("d-engine-lead", Some("--target=lead"))] {
            let tag = format!("{name}:{architecture}");
            buildah(&["build", "--isolation", "chroot", "--quiet", &platform, "--tag", &tag])
                // Older versions do not derive TARGETARCH from the platform.
                .arg(format!("--build-arg=TARGETARCH={architecture}"))
                .arg(format!("--build-arg=BASE=busybox:{architecture}"))
                .args(["--file", "deploy/container/Containerfile"])
                .args(stage)
                .arg(packages)
                .read()?;
            let root = buildah(&["mount", &buildah(&["from", "--pull-never", &platform, &tag]).read()?]).read()?;
            check_version(x, name, processor, &Path::new(&root).join("usr/local"))?;
            let size = cmd!(x, "du --summarize --apparent-size --block-size=1000000 {root}").read()?;
            let megabytes: u64 = size.split('\t').next().unwrap_or_default().parse()?;
            let is_unoptimised = x.setting("CARGO_PROFILE_RELEASE_OPT_LEVEL").as_deref() == Some("0");
            ensure!(megabytes < IMAGE_MEGABYTES_MAX || is_unoptimised, "the image {tag} has {megabytes} MB");
            println!("the image {tag}: {megabytes} MB");
        }
    }
    Ok(())
}

fn run_containers(x: &Checkout, work: &Path) -> Result<()> {
    let architecture = platform::architecture(env::consts::ARCH);
    let container =
        |image: &str| buildah(x, work).args(["from", "--pull-never", &format!("{image}:{architecture}")]).read();
    let run = |container: &str, command: &str| run_in(x, work, container).args(command.split_whitespace());
    run(&container("d-engine-lead")?, "/usr/local/bin/d-engine-lead --version").run()?;
    // Operators run commands in the image's shell.
    run(&container("d-engine")?, "/bin/sh -c").arg("exec d-engine --version").run()?;

    cmd!(x, "ip link set lo up").run()?;
    let open = "d-engine server --data-dir /var/lib/d-engine/data --check-config";
    ensure!(!run(&container("d-engine")?, open).succeeds(), "the image starts a server without TLS");
    let (log, mut containers, mut servers) = (work.join("servers.log"), Vec::new(), Vec::new());
    for id in 1..=3 {
        let (container, members) = (container("d-engine")?, "1=127.0.0.1:9081,2=127.0.0.2:9081,3=127.0.0.3:9081");
        let server = format!(
            "d-engine server --node-id {id} --initial-cluster {members} --initial-cluster-state existing
                --data-dir /var/lib/d-engine/data --monitoring-address 127.0.0.{id}:9181 --insecure"
        );
        servers.push(run(&container, &server).background(&log)?);
        containers.push(container);
    }
    let client = |args: &str| {
        run(&containers[2], &format!("d-engine --endpoints 127.0.0.1:9081,127.0.0.2:9081 --timeout 60s {args}"))
    };
    // As the documentation says for Kubernetes.
    let new_cluster = "d-engine member new-cluster --data-dir /var/lib/d-engine/data";
    process::wait_for("the first container", || Ok(run(&containers[0], new_cluster).succeeds().then_some(())))
        .and_then(|()| Ok(client("kv put greeting hello").read()?))
        .with_context(|| format!("no cluster:\n{}", process::tail(&x.read_file(&log).unwrap_or_default(), 30)))?;
    client("kv get --raw greeting").prints("hello")?;
    println!("three containers: a cluster");
    Ok(())
}
