//! Installs the tools that go into the cache directory.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use xshell::cmd;

use super::install_packages;
use crate::checkout::{Checkout, same_content};
use crate::process::CmdExt as _;

const GCC: &str = "gcc=16";
const GO_NEEDED: &str = "1.27";
pub const JAVA_NEEDED: &str = "25";
const MAVEN_NEEDED: &str = "3.10";
const MAVEN_VERSION: &str = "3.10.3";
/// The goal with which Maven downloads and extracts an archive.
pub const MAVEN_UNPACK: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:unpack";
const NODE_NEEDED: &str = "26";
pub const PYTHON_NEEDED: &str = "3.15";
const MDBOOK_VERSION: &str = "0.5.4";
const HELM: &str = "helm.sh/helm/v4/cmd/helm@v4.3.3";
const FREE_THREADED_PYTHON: &str = "python-freethreading=3.15 pytest";
const KUBERNETES: &str = "kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 coredns";

/// Whether a version, after any prefix such as `v` or `go`, is at least the needed one.
fn at_least(needed: &str, found: &str) -> bool {
    let numbers = |version: &str| -> Vec<u32> {
        version.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
    };
    numbers(found) >= numbers(needed)
}

pub fn install_node(x: &Checkout) -> Result<()> {
    let found = || cmd!(x, "node --version").ignore_stderr().read().unwrap_or_else(|_| "none".to_owned());
    let is_fine = || at_least(NODE_NEEDED, &found()) && x.has("npm");
    if is_fine() {
        return Ok(());
    }
    // Debian 12 has Node.js 18.
    if debian_has(x, "nodejs", NODE_NEEDED) {
        install_packages(x, &["nodejs"])?;
        // Some builds of that package include npm, and conflict with Debian's.
        if !x.has("npm") {
            install_packages(x, &["npm"])?;
        }
    }
    if !is_fine() && x.has("micromamba") {
        install_from_conda_forge(x, "node", &format!("nodejs={NODE_NEEDED}"))?;
        link_program(x, "node", "bin/node")?;
        link_program(x, "node", "bin/npm")?;
    }
    if !is_fine() {
        bail!(
            "Node.js {NODE_NEEDED} or newer is needed, with npm; found Node.js: {}. Install both from \
             https://nodejs.org/en/download, or install micromamba, and run this again",
            found()
        );
    }
    Ok(())
}

fn python_version(x: &Checkout, python: impl AsRef<Path>) -> String {
    x.cmd(python).arg("--version").ignore_stderr().read().unwrap_or_else(|_| "none".to_owned())
}

/// Makes `python3` the version that the client needs. Debian 12 has Python 3.11.
pub fn install_python(x: &Checkout) -> Result<()> {
    let found = || python_version(x, "python3");
    if !at_least(PYTHON_NEEDED, &found()) && x.has("micromamba") {
        install_from_conda_forge(x, "cpython", &format!("python={PYTHON_NEEDED} pip"))?;
        link_program(x, "cpython", "bin/python3")?;
    }
    ensure!(
        at_least(PYTHON_NEEDED, &found()),
        "Python {PYTHON_NEEDED} or newer is needed as python3; found: {}. Install it from \
         https://www.python.org/downloads, or install micromamba, and run this again",
        found()
    );
    Ok(())
}

pub fn install_go(x: &Checkout) -> Result<()> {
    // Outside of any module, whose go.mod could make Go switch toolchains.
    let x = &x.at(x.create_dir(x.tools())?);
    let found = || cmd!(x, "go env GOVERSION").ignore_stderr().read().unwrap_or_else(|_| "none".to_owned());
    let is_fine = || at_least(GO_NEEDED, &found());
    // Debian 12 has Go 1.19.
    if !is_fine() && debian_has(x, "golang-go", GO_NEEDED) {
        install_packages(x, &["golang-go"])?;
    }
    if !is_fine() && x.has("micromamba") {
        install_from_conda_forge(x, "go", &format!("go-nocgo={GO_NEEDED}"))
            .with_context(|| format!("Go {GO_NEEDED} or newer is needed: install it from https://go.dev/dl"))?;
        // That package disables cgo, which the client needs. The file is a hard link into micromamba's cache.
        let (file, defaults) = ("go/go/go.env", x.read_file("go/go/go.env")?);
        x.remove_path(file)?;
        x.write_file(file, format!("{defaults}\nCC=cc\nCXX=c++\nCGO_ENABLED=1\n"))?;
        link_program(x, "go", "bin/gofmt")?;
        link_program(x, "go", "bin/go")?;
    }
    ensure!(
        is_fine(),
        "Go {GO_NEEDED} or newer is needed; found: {}. Install it from https://go.dev/dl, or install micromamba, and run \
         this again",
        found()
    );
    Ok(())
}

/// Installs the JDK and Maven. Some `mvn` must be there already.
pub fn install_java(x: &Checkout) -> Result<()> {
    install_jdk(x)?;
    let found = || {
        let banner = cmd!(x, "mvn --batch-mode --version").ignore_stderr().read().unwrap_or_default();
        banner.split_whitespace().skip_while(|word| *word != "Maven").nth(1).unwrap_or("none").to_owned()
    };
    // Debian 12 has Maven 3.8, which can download a later one from its makers.
    if !at_least(MAVEN_NEEDED, &found()) {
        println!("setup: installing Maven {MAVEN_VERSION} into {}", x.tools().display());
        // Maven marks in its working directory what it has unpacked, and would not unpack that again.
        let work = tempfile::tempdir()?;
        let (x, to) = (&x.at(work.path()), x.tools().join("maven"));
        cmd!(
            x,
            "mvn --batch-mode --quiet --strict-checksums {MAVEN_UNPACK}
                -Dartifact=org.apache.maven:apache-maven:{MAVEN_VERSION}:tar.gz:bin -DoutputDirectory={to}"
        )
        .run()
        .with_context(|| format!("Maven {MAVEN_NEEDED} or newer is needed; found: {}. The download failed", found()))?;
        link_program(x, "maven", &format!("apache-maven-{MAVEN_VERSION}/bin/mvn"))?;
    }
    Ok(())
}

fn install_jdk(x: &Checkout) -> Result<()> {
    let found = || cmd!(x, "javac --version").ignore_stderr().read().unwrap_or_else(|_| "none".to_owned());
    let is_fine = || at_least(JAVA_NEEDED, &found());
    // Debian 12 has JDK 17.
    let package = format!("openjdk-{JAVA_NEEDED}-jdk-headless");
    if !is_fine() && debian_has(x, &package, JAVA_NEEDED) {
        install_packages(x, &[&package])?;
    }
    if !is_fine() && x.has("micromamba") {
        install_from_conda_forge(x, "jdk", &format!("openjdk={JAVA_NEEDED}"))?;
        // Like Debian's JDKs, it should trust the system's certificate authorities, such as that of a registry's mirror.
        let trusted = Path::new("/etc/ssl/certs/java/cacerts");
        if trusted.exists() {
            x.link(trusted, x.tools().join("jdk/lib/jvm/lib/security/cacerts"))?;
        }
        ["bin/jar", "bin/java", "bin/javac"].into_iter().try_for_each(|program| link_program(x, "jdk", program))?;
    }
    ensure!(
        is_fine(),
        "JDK {JAVA_NEEDED} or newer is needed; found: {}. Install it from https://adoptium.net, or install micromamba, \
         and run this again",
        found()
    );
    Ok(())
}

/// A compiler for C23: `cc`, or else a GCC that this installs. That one stays off the PATH, so that cargo keeps its
/// linker.
pub fn c23_compiler(x: &Checkout) -> Result<PathBuf> {
    if cmd!(x, "cc -std=c23 -E -x c /dev/null").succeeds() {
        return Ok("cc".into());
    }
    let programs = install_off_path(x, "gcc", GCC).context("cc does not support C23, so a newer GCC is needed")?;
    let launcher = programs.join("gcc-for-system");
    if !launcher.exists() {
        // It would otherwise look for headers and libraries only among those of conda-forge.
        x.write_launcher(&launcher, &[], &[&programs.join("gcc"), &"--sysroot=/"])?;
    }
    Ok(launcher)
}

/// Whether apt would install at least this version of a package.
fn debian_has(x: &Checkout, package: &str, needed: &str) -> bool {
    let policy = cmd!(x, "apt-cache policy {package}").env("LC_ALL", "C").ignore_stderr().read().unwrap_or_default();
    let packaged = policy.lines().find_map(|line| line.trim().strip_prefix("Candidate: ")).unwrap_or_default();
    at_least(needed, packaged.split_once(':').map_or(packaged, |(_epoch, version)| version))
}

fn install_from_conda_forge(x: &Checkout, directory: &str, packages: &str) -> Result<()> {
    let prefix = x.tools().join(directory);
    println!("setup: installing {packages} from conda-forge into {}", prefix.display());
    x.remove_path(&prefix)?;
    Ok(cmd!(x, "micromamba create --yes --quiet --prefix {prefix} --override-channels --channel conda-forge")
        .args(packages.split(' '))
        .run()?)
}

/// Installs all binaries of a Kubernetes cluster, and returns their directory. It stays off the PATH, because other tests
/// build another version.
pub fn install_kubernetes(x: &Checkout) -> Result<PathBuf> {
    install_off_path(x, "kubernetes", KUBERNETES)
}

/// Installs a Python without the GIL, with pytest, and returns the directory of its programs.
pub fn install_free_threaded_python(x: &Checkout) -> Result<PathBuf> {
    install_off_path(x, "python-free-threaded", FREE_THREADED_PYTHON)
}

fn install_off_path(x: &Checkout, directory: &str, packages: &str) -> Result<PathBuf> {
    let installed = x.tools().join(directory).join(packages);
    if !installed.exists() {
        ensure!(x.has("micromamba"), "{packages} comes from conda-forge: install micromamba, and run this again");
        install_from_conda_forge(x, directory, packages)?;
        x.write_file(&installed, "")?;
    }
    Ok(installed.with_file_name("bin"))
}

/// Builds Helm unless it is on the PATH. That takes minutes, so only the tasks that need it call this.
pub fn install_helm(x: &Checkout) -> Result<()> {
    if !x.has("helm") {
        println!("setup: installing {HELM} into {}", x.tools().display());
        cmd!(x, "go install {HELM}").env("GOBIN", x.tools().join("bin")).run()?;
    }
    Ok(())
}

pub fn install_mdbook(x: &Checkout) -> Result<()> {
    if !x.has("mdbook") {
        let tools = x.tools();
        cmd!(x, "cargo install --locked --root {tools} --version {MDBOOK_VERSION} mdbook").run()?;
    }
    Ok(())
}

pub fn install_wheel(x: &Checkout, name: &str, package: &str, program: &str) -> Result<()> {
    let directory = x.tools().join(name);
    let installed = directory.join(package);
    if !installed.exists() {
        println!("setup: installing {package} into {}", x.tools().display());
        x.remove_path(&directory)?;
        cmd!(
            x,
            "python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore --no-deps
                --target {directory} {package}"
        )
        .run()?;
        x.write_file(installed, "")?;
    }
    link_program(x, name, program)
}

pub fn install_environment(x: &Checkout, directory: &str, requirements: &str) -> Result<()> {
    install_python(x)?;
    let directory = x.tools().join(directory);
    let installed = directory.join("requirements.txt");
    let is_current = at_least(PYTHON_NEEDED, &python_version(x, directory.join("bin/python")));
    if !is_current || !same_content(&x.path(requirements), &installed) {
        println!("setup: installing the packages in {requirements} into {}", directory.display());
        virtual_environment(x, &directory, &["-r", requirements])?;
        x.copy_file(requirements, installed)?;
    }
    Ok(())
}

/// Creates an empty Python environment, and runs `pip install` in it.
pub fn virtual_environment(x: &Checkout, directory: &Path, packages: &[&str]) -> Result<()> {
    cmd!(x, "python3 -m venv --clear {directory}").run()?;
    Ok(cmd!(x, "{directory}/bin/pip install --quiet --disable-pip-version-check {packages...}").run()?)
}

/// Puts a program of a tool on the PATH of all tasks.
fn link_program(x: &Checkout, directory: &str, program: &str) -> Result<()> {
    let name = Path::new(program).file_name().context("a program needs a name")?;
    x.link(format!("../{directory}/{program}"), x.tools().join("bin").join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_by_number() {
        for found in ["go1.26", "go1.26.8", "go1.100.0", "go1.27rc1"] {
            assert!(at_least("1.26", found), "{found}");
        }
        for found in ["go1.9", "go1.19.8", ""] {
            assert!(!at_least("1.26", found), "{found}");
        }
        assert!(at_least("20", "v20.20.2"));
        assert!(!at_least("20", "18.20.4+dfsg-1~deb12u1") && !at_least("20", "(none)"));
    }
}
