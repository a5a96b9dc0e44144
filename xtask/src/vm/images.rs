//! Builds the container images into `payload/images`, from which the guest imports them in place of a registry.

use std::path::Path;

use anyhow::{Context as _, Result};

use super::kubelet::{CONTROLLER, INSTALLING};
use super::packages;
use crate::checkout::Checkout;
use crate::package::check;

pub fn build(x: &Checkout, work: &Path) -> Result<()> {
    let (directory, version) = (x.create_dir(work.join("payload/images"))?, x.version()?);
    let buildah = |args: &[&str]| check::buildah(x, work).args(args).read();
    let export = |container: &str, name: &str, tag: &str| {
        let archive = format!("docker-archive:{}/{name}-{tag}.tar:localhost/{name}:{tag}", directory.display());
        buildah(&["commit", "--quiet", "--rm", container, &archive])
    };
    let base = check::busybox(x, work)?;
    buildah(&["commit", "--quiet", &base, "localhost/busybox"])?;
    buildah(&["config", "--cmd", "/bin/sleep 1000000", &base])?;
    export(&base, "pause", "1")?;

    let released = x.at(work.join("released"));
    for (sources, section, set, name, tag) in [
        (x, INSTALLING, "current", "d-engine", version.as_str()),
        (x, CONTROLLER, "current", "d-engine-lead", &version),
        (&released, INSTALLING, "released", "d-engine", "released"),
    ] {
        // `podman build` is Buildah, and takes the same arguments.
        let documented = section.code(x, "podman build")?.replace("REGISTRY", "localhost");
        let arguments =
            documented.lines().find_map(|line| line.strip_prefix("podman build ")?.strip_suffix(" PACKAGES"));
        check::buildah(sources, work)
            .args(["build", "--quiet", "--isolation=chroot", "--pull-never", "--build-arg=BASE=localhost/busybox"])
            .args(arguments.with_context(|| format!("expected `podman build ... PACKAGES`: {documented}"))?.split(' '))
            .arg(work.join("payload").join(set))
            .read()?;
        let container = buildah(&["from", "--pull-never", &format!("localhost/{name}:{version}")])?;
        let libraries = packages::libraries(set, name);
        if work.join(&libraries).exists() {
            buildah(&["copy", &container, &work.join(&libraries).to_string_lossy(), &format!("/{libraries}")])?;
        }
        export(&container, name, tag)?;
    }
    Ok(())
}
