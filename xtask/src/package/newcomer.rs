//! Follows docs/getting-started/installation.md on systems without a compiler, with the first programs of the
//! clients' guides.
//!
//! For each processor that has packages, the systems are a bare Debian and, like Alpine, musl and BusyBox alone. This
//! needs root, and for another processor what the task `arm64` needs.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use xshell::cmd;

use super::{Release, check};
use crate::checkout::Checkout;
use crate::languages::{go, write_program};
use crate::setup::{JAVA_NEEDED, PYTHON_NEEDED};
use crate::{debian, platform, process};

/// Enters a system. Arguments from `$0`: its root, the directory of the packages, its processor, and commands.
const ENTER: &str = r#"
    ip link set lo up
    if [ "$2" != "$(uname -m)" ]; then
        mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
        cat "/usr/lib/binfmt.d/qemu-$2.conf" >/proc/sys/fs/binfmt_misc/register
    fi
    mount --rbind /proc "$0/proc"
    mount --rbind /dev "$0/dev"
    mount --bind "$1" "$0/packages"
    exec env -i HOME=/ PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$(command -v chroot)" "$0" sh -ec "$3""#;

const SERVE: &str = "d-engine server --dev & d-engine --timeout 60s kv put ready yes";
const PUT_AND_GET: &str = "d-engine kv put greeting hello; d-engine kv get --raw greeting";
const INSTALL_WHEELS: &str = "/runtimes/bin/python3 -m venv venv
    venv/bin/pip install --no-index --find-links /packages --only-binary :all: d_engine d_engine_server
    PATH=/venv/bin:$PATH";
const PYTHON_TEST: &str = r#"venv/bin/python -c '
from d_engine.testing import Server
with Server() as server, server.client() as client:
    client.put("greeting", "hello")
    print(client.get("greeting").value.decode())'"#;

pub fn run(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    let x = &x.at(x.create_dir(work.join("newcomer"))?);
    write_programs(x, release)?;
    for processor in check::linux_processors(packages, version) {
        let architecture = platform::architecture(processor);
        let system = System::create(x, release, processor, "gnu", "?essential")?;
        system.add_runtimes()?;
        system.prints_hello("the wheels", &format!("{INSTALL_WHEELS}; {SERVE}; python /greeting.py"))?;
        system.prints_hello("a test in Python", PYTHON_TEST)?;
        let install = format!("dpkg --install /packages/d-engine_*_{architecture}.deb");
        system.prints_hello("the package for Debian", &format!("{install}; {SERVE}; {PUT_AND_GET}"))?;
        system.prints_hello("Java", &format!("{SERVE}; /runtimes/bin/java -cp '/java:/java/*' Greeting"))?;
        system.run_compiled_programs()?;

        if packages.join(format!("d_engine-{version}-{processor}-unknown-linux-musl.tar.gz")).exists() {
            let system = System::create(x, release, processor, "musl", "musl busybox-static")?;
            x.link("busybox", system.root.join("bin/sh"))?;
            x.link("busybox", system.root.join("bin/tar"))?;
            let install = format!("tar xzf /packages/d-engine-{version}-linux-{architecture}.tar.gz -C /");
            system.prints_hello("the archive", &format!("{install}; {SERVE}; {PUT_AND_GET}"))?;
            system.run_compiled_programs()?;
        }
    }
    Ok(())
}

/// Programs in C, Go and Java are compiled outside the systems, as on a developer's machine, and without Rust.
fn write_programs(x: &Checkout, release: &Release) -> Result<()> {
    let Release { packages, version, .. } = release;
    write_program(x, "c", "greeting.c")?;
    write_program(x, "python", "greeting.py")?;
    write_program(x, "go", "go/greeting.go")?;
    write_program(x, "java", "java/Greeting.java")?;
    cmd!(x, "tar --extract --file {packages}/d-engine-go-{version}.tar.gz").run()?;
    let (project, module) = (x.at("go"), go::module_path(x)?);
    cmd!(project, "go mod init greeting").ignore_stderr().run()?;
    cmd!(project, "go mod edit -require {module}@v0.0.0 -replace {module}=../d-engine-go").run()?;
    let (jar, java) = (packages.join(format!("d-engine-{version}.jar")), x.path("java"));
    x.copy_file(&jar, &java)?;
    cmd!(x, "jar --extract --file {jar} META-INF/maven").run()?;
    let pom = x.find("META-INF/maven", "*/*/pom.xml")?;
    cmd!(x, "mvn --batch-mode --quiet --file {pom} dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory={java}")
        .run()?;
    Ok(cmd!(x, "javac --class-path java/* java/Greeting.java").run()?)
}

struct System<'a> {
    x: &'a Checkout,
    release: &'a Release,
    platform: String,
    root: PathBuf,
}

impl<'a> System<'a> {
    fn create(x: &'a Checkout, release: &'a Release, processor: &str, libc: &str, included: &str) -> Result<Self> {
        let Release { packages, version, .. } = release;
        let (platform, architecture) = (format!("{processor}-unknown-linux-{libc}"), platform::architecture(processor));
        let root = x.path(&platform);
        // Only unpacked, so that nothing has to run for it.
        let mut options = vec!["--variant=extract".to_owned(), format!("--architectures={architecture}")];
        options.extend(included.split(' ').map(|package| format!("--include={package}")));
        debian::create(x, "bookworm", &root, &options.iter().map(String::as_str).collect::<Vec<_>>())?;
        ["packages", "proc", "c"].iter().try_for_each(|directory| x.create_dir(root.join(directory)).map(drop))?;
        cmd!(x, "cp -r greeting.py java {root}/").run()?;
        cmd!(x, "tar --extract --file {packages}/d_engine-{version}-{platform}.tar.gz --directory {root}/c").run()?;
        cmd!(
            x,
            "zig cc -target {processor}-linux-{libc} -O2 -dynamic greeting.c -I{root}/c/usr/local/include
                -L{root}/c/usr/local/lib -ld_engine -o {root}/greeting-c"
        )
        .run()?;
        cmd!(x, "go build -C go -tags {libc} -o {root}/greeting-go")
            .envs([("CGO_ENABLED", "1"), ("GOARCH", architecture), ("CGO_LDFLAGS", "-lunwind")])
            .env("CC", format!("zig cc -target {processor}-linux-{libc}"))
            .run()?;
        Ok(Self { x, release, platform, root })
    }

    /// Installs conda-forge's Python and Java into /runtimes, because Debian's are too old for the clients.
    fn add_runtimes(&self) -> Result<()> {
        let Self { x, root, .. } = self;
        ensure!(x.has("micromamba"), "Python and Java for the bare system come from conda-forge: install micromamba");
        let architecture = platform::processor(&self.platform).replace("x86_64", "64");
        Ok(cmd!(
            x,
            "micromamba create --yes --quiet --prefix {root}/runtimes --relocate-prefix /runtimes --no-pyc --always-copy
                --platform linux-{architecture} --override-channels --channel conda-forge
                python={PYTHON_NEEDED} openjdk={JAVA_NEEDED}"
        )
        .run()?)
    }

    fn run_compiled_programs(&self) -> Result<()> {
        let install = format!("tar xzf /packages/d_engine-{}-{}.tar.gz -C /", self.release.version, self.platform);
        self.prints_hello("C", &format!("{SERVE}; {install}; LD_LIBRARY_PATH=/usr/local/lib /greeting-c"))?;
        self.prints_hello("Go", &format!("{SERVE}; /greeting-go"))
    }

    /// Runs commands in the system, with a network of their own and processes that end with them. The last line that
    /// they print must be `hello`.
    fn prints_hello(&self, what: &str, commands: &str) -> Result<()> {
        let Self { x, platform, root, release: Release { packages, .. } } = self;
        let (processor, started) = (platform::processor(platform), Instant::now());
        let output = cmd!(
            x,
            "unshare --user --map-root-user --net --pid --fork --kill-child --mount --mount-proc
                bash -ec {ENTER} {root} {packages} {processor} {commands}"
        )
        .ignore_status()
        .output()?;
        let printed = process::tail(&String::from_utf8_lossy(&output.stdout), 1);
        let log = process::tail(&String::from_utf8_lossy(&output.stderr), 20);
        ensure!(printed == "hello", "{platform}, {what}: printed \"{printed}\" instead of \"hello\"\n{log}");
        println!("{platform}, {what}: {} s", started.elapsed().as_secs());
        Ok(())
    }
}
