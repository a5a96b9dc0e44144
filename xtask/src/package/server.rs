//! Builds the packages of `d-engine` and `d-engine-lead`.
//!
//! For Linux, a binary is linked statically, so that one build runs on every distribution and is in every package: an
//! archive, a Debian package, an RPM package, and for the server a wheel. For macOS, there are the archive and the wheel.

use std::env;
use std::path::Path;

use anyhow::{Result, bail};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::{languages, pgo, platform, setup};

const NFPM: &str = "github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.2";
const WHEEL: &str = "wheel==0.48.0";

pub struct Binary {
    pub name: &'static str,
    /// The directory of its crate.
    directory: &'static str,
    summary: &'static str,
    units: &'static [&'static str],
}

pub const BINARIES: [Binary; 2] = [
    Binary {
        name: "d-engine",
        directory: "cli",
        summary: "coordination engine: a consistent key-value store with watches, leases and elections",
        units: &["d-engine.service", "d-engine-backup.service", "d-engine-backup.timer"],
    },
    Binary {
        name: "d-engine-lead",
        directory: "lead",
        summary: "routes traffic to the one active replica of an application",
        units: &["d-engine-lead.service"],
    },
];

/// An upgrade restarts nothing: only one node of a cluster may restart at a time.
const AFTER_INSTALLING: &str = "#!/bin/sh
set -e
# Also while a machine image is built, when systemd is not running.
if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
";

/// Debian passes `remove`, and RPM the number of versions that stay.
const BEFORE_REMOVING: &str = r#"#!/bin/sh
set -e
if { [ "$1" = remove ] || [ "$1" = 0 ]; } && [ -d /run/systemd/system ]; then
    systemctl disable --now @UNITS@
fi
"#;

const WHEEL_METADATA: &str = "\
Summary: The `d-engine` binary: the server of a strongly consistent key-value store, and its command line
License-Expression: Apache-2.0
License-File: LICENSE
License-File: LICENSES-linked
Classifier: Operating System :: MacOS
Classifier: Operating System :: POSIX :: Linux
Classifier: Programming Language :: Rust
Classifier: Topic :: Software Development :: Testing
";

pub fn build(x: &Checkout, to: &Path, targets: &[String]) -> Result<()> {
    let this_machine = [format!("{}-unknown-linux-musl", env::consts::ARCH)];
    let targets = if targets.is_empty() { &this_machine } else { targets };
    if let Some(other) =
        targets.iter().find(|it| !it.ends_with("-unknown-linux-musl") && !it.ends_with("-apple-darwin"))
    {
        bail!("the server has no packages for {other}, only for *-unknown-linux-musl and *-apple-darwin");
    }
    // On ARM64, some systems have pages of 64 KiB.
    let x = x.with("AARCH64_UNKNOWN_LINUX_MUSL_JEMALLOC_SYS_WITH_LG_PAGE", "16");
    if x.setting("SDKROOT").is_none() {
        // For macOS, in place of Apple's SDK.
        x.set_var("SDKROOT", x.path("deploy/macos"));
    }
    x.create_dir(to)?;
    let work = tempfile::tempdir()?;
    let python = work.path().join("python");
    setup::virtual_environment(&x, &python, &[WHEEL])?;
    for target in targets {
        platform::add_standard_library(&x, target)?;
        let x = &cargo::prepare(&x.with("TARGET", target), Rocksdb::Compiled)?;
        let work = work.path().join(target);
        for binary in &BINARIES {
            let Binary { name, directory, .. } = *binary;
            let root = work.join(name);
            let compile = |x: &Checkout, profile: &str| {
                // Alone, so that it has no features of the other crates.
                cmd!(x, "cargo zigbuild --locked --profile {profile} --package d-engine-{directory} --target {target}")
                    .run()?;
                Ok(x.target.join(target).join(profile).join(name))
            };
            let built = if name == "d-engine" && pgo::applies_to_server(x)? {
                pgo::build_server(x, |x| compile(x, pgo::PROFILE))?
            } else {
                compile(x, "release")?
            };
            x.install(built, root.join("bin").join(name), 0o755)?;
            let documentation = root.join("share/doc").join(name);
            x.install_into(&["LICENSE"], &documentation)?;
            languages::write_licences(x, directory, &documentation)?;
            pack(x, binary, target, &root, to)?;
        }
        write_wheel(x, target, &work.join("d-engine"), &work.join("wheel"))?;
        cmd!(x, "{python}/bin/wheel pack --dest-dir {to} {work}/wheel").run()?;
    }
    Ok(())
}

/// Adds the documentation, the alerts and the units to `root`, a prefix in which the binary is installed, and packs that.
pub fn pack(x: &Checkout, binary: &Binary, target: &str, root: &Path, to: &Path) -> Result<()> {
    let Binary { name, summary, units, .. } = *binary;
    let (version, architecture) = (x.version()?, platform::architecture(target));
    let documentation = root.join("share/doc").join(name);
    for page in x.glob("docs", "**/*.md")? {
        x.install(&page, documentation.join(page.strip_prefix(x.path("docs"))?), 0o644)?;
    }
    if name == "d-engine" {
        x.at("deploy/monitoring").install_into(&["alerts.yaml", "dashboard.json"], root.join("share/d-engine"))?;
    }
    let archive = |system: &str| {
        cmd!(x, "tar --create --gzip --owner=0 --group=0 --sort=name --directory={root}")
            .arg(r"--transform=s|^\.|usr/local|")
            .arg(format!("--file={}/{name}-{version}-{system}-{architecture}.tar.gz", to.display()))
            .arg(".")
            .run()
    };
    if target.ends_with("-apple-darwin") {
        return Ok(archive("macos")?);
    }
    x.at("deploy/systemd").install_into(units, root.join("lib/systemd/system"))?;
    if name == "d-engine" {
        x.install_into(&["deploy/systemd/sysusers.d/d-engine.conf"], root.join("lib/sysusers.d"))?;
    }
    archive("linux")?;

    for unit in x.read_dir(root.join("lib/systemd/system"))? {
        x.write_file(&unit, x.read_file(&unit)?.replace("/usr/local/bin/d-engine", "/usr/bin/d-engine"))?;
    }
    let work = tempfile::tempdir()?;
    let [installed, removed, config] = ["installed", "removed", "nfpm.yaml"].map(|file| work.path().join(file));
    x.write_file(&installed, AFTER_INSTALLING)?;
    x.write_file(&removed, BEFORE_REMOVING.replace("@UNITS@", &units.join(" ")))?;
    // JSON is YAML, too.
    let description = serde_json::json!({
        "name": name, "version": version, "arch": architecture, "description": summary,
        "maintainer": "The authors of d-engine <d-engine@example.org>",
        "license": "Apache-2.0", "section": "database", "priority": "optional",
        "contents": [{ "src": root, "dst": "/usr", "type": "tree" }],
        "scripts": { "postinstall": installed, "preremove": removed },
    });
    x.write_file(&config, description.to_string())?;
    for format in ["deb", "rpm"] {
        cmd!(x, "go run {NFPM} package --config {config} --packager {format} --target {to}").run()?;
    }
    Ok(())
}

/// Writes the files of the server's wheel. Its binary is that of the other packages, which is below `server`.
fn write_wheel(x: &Checkout, target: &str, server: &Path, root: &Path) -> Result<()> {
    let (version, processor) = (x.version()?, platform::processor(target));
    let about = root.join(format!("d_engine_server-{version}.dist-info"));
    x.install(
        server.join("bin/d-engine"),
        root.join(format!("d_engine_server-{version}.data/scripts/d-engine")),
        0o755,
    )?;
    let documentation = x.at(server.join("share/doc/d-engine"));
    documentation.install_into(&["LICENSE", "LICENSES-linked"], about.join("licenses"))?;
    documentation.install_into(&["sbom.cdx.json"], about.join("sboms"))?;
    let metadata = format!("Metadata-Version: 2.4\nName: d_engine_server\nVersion: {version}\n{WHEEL_METADATA}");
    x.write_file(about.join("METADATA"), metadata)?;
    let tags = if target.ends_with("-apple-darwin") {
        format!("Tag: py3-none-macosx_11_0_{}\n", processor.replace("aarch", "arm"))
    } else {
        format!("Tag: py3-none-manylinux_2_17_{processor}\nTag: py3-none-musllinux_1_1_{processor}\n")
    };
    let wheel = format!("Wheel-Version: 1.0\nGenerator: d-engine\nRoot-Is-Purelib: false\n{tags}");
    Ok(x.write_file(about.join("WHEEL"), wheel)?)
}
