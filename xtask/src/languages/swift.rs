//! The client for Swift, and its compiler.
//!
//! For root, the compiler is in a small Debian in the cache directory, which is installed at the first use. There, the
//! checkout, the cache, the build directory and /tmp have the same paths as outside. Other users need a compiler on
//! the PATH.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use xshell::{Cmd, cmd};

use super::c::{self, GUIDES};
use super::{Language, with_server};
use crate::checkout::{Checkout, code_blocks};
use crate::package::Release;
use crate::process::{self, CmdExt as _};
use crate::suite::NotRun;
use crate::{Forwarded, conformance, debian, lint};

/// Enters the Debian. Arguments: its root, the directories to share, `--`, and a command.
const ENTER: &str = r#"
    root=$1
    shift
    for kept in /dev /proc /sys; do mount --rbind "$kept" "$root$kept"; done
    while [ "$1" != -- ]; do
        mkdir -p "$root$1"
        mount --bind "$1" "$root$1"
        shift
    done
    shift
    exec chroot "$root" env --chdir "$PWD" HOME=/root PATH="$PATH:/usr/bin" "$@""#;

#[derive(Subcommand)]
pub enum Task {
    /// Builds the package and its tests with the C library of this checkout; takes arguments for `swift build`
    Build(Forwarded),
    /// Runs a command with the Swift compiler
    Run(Forwarded),
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Build(Forwarded { args }) => super::build_test_libraries(x).and_then(|()| build(x, &args)),
            Self::Run(Forwarded { args }) => command(&x.at(&x.caller))?.args(args).exec(),
        }
    }
}

pub fn is_installed(x: &Checkout) -> bool {
    if process::is_root() { x.cache.join("swift").exists() } else { x.has("swift") }
}

/// A command that runs its arguments where the compiler is.
pub fn command(x: &Checkout) -> Result<Cmd<'_>> {
    if !process::is_root() {
        ensure!(x.has("swift"), "only root may enter the Debian with the Swift compiler: use sudo, or install Swift");
        return Ok(cmd!(x, "env"));
    }
    let Checkout { root, cache, target, .. } = x;
    let system = cache.join("swift");
    x.create_dir(target)?;
    if !system.exists() {
        install_compiler(x, &system)?;
    }
    // The mounts are in a namespace of the command, and disappear with it.
    Ok(cmd!(x, "unshare --mount bash -euc {ENTER} swift {system} /tmp {cache} {target} {root} --"))
}

fn install_compiler(x: &Checkout, system: &Path) -> Result<()> {
    eprintln!("swift: installing the Swift compiler into {} (2.7 GB)", system.display());
    let _lock = x.lock(system.with_extension("lock"))?;
    if system.exists() {
        return Ok(());
    }
    // The directory is renamed into place once it is complete.
    let new = system.with_extension("new");
    let remove = || cmd!(x, "rm -rf --one-file-system {new}").run();
    remove()?;
    let options = ["--variant=essential", "--include=swiftlang,g++,git,pkgconf"];
    debian::create(x, "trixie", &new, &options).inspect_err(|_| drop(remove()))?;
    Ok(fs::rename(new, system)?)
}

/// Runs a command, as `cmd!` makes it, where the compiler is.
fn inside<'a>(x: &'a Checkout, inner: Cmd) -> Result<Cmd<'a>> {
    let inner = std::process::Command::from(inner);
    Ok(command(x)?.arg(inner.get_program()).args(inner.get_args()))
}

/// The prefix in which `build` installs the C library.
fn library(x: &Checkout) -> PathBuf {
    x.debug().join("swift-library")
}

/// Builds the package and its tests with the library of the stage `build`.
pub fn build(x: &Checkout, args: &[String]) -> Result<()> {
    c::install_from(x, &c::test_library(x)?, &library(x))?;
    let (x, target) = (&x.with("PKG_CONFIG_PATH", library(x).join("lib/pkgconfig")), &x.target);
    Ok(inside(x, cmd!(x, "swift build --build-tests --scratch-path {target}/swift {args...}"))?.run()?)
}

/// Installs the compiler if it is missing, and tries to reach it.
pub fn require_compiler(x: &Checkout) -> Result<()> {
    command(x).and_then(|enter| Ok(enter.arg("true").run()?)).context(NotRun("there is no Swift compiler"))
}

/// The stage `swift`.
pub fn test(x: &Checkout) -> Result<()> {
    process::run_all(&[("the linter", &|| lint::swift(x)), ("the tests", &|| run_tests(x))])
}

fn run_tests(x: &Checkout) -> Result<()> {
    let tested = &super::for_tests(x);
    build(tested, &[])?;
    check(tested)?;
    check_guide(tested)?;
    Language::Swift.check_program(tested)?;
    conformance::test_drivers(x, &["swift"])
}

/// Checks the API, and runs the tests and the example.
fn check(x: &Checkout) -> Result<()> {
    let x =
        &x.with("PKG_CONFIG_PATH", library(x).join("lib/pkgconfig")).with("LD_LIBRARY_PATH", library(x).join("lib"));
    let (directory, Checkout { root, target, .. }) = (super::shared_temp_dir()?, x);
    let work = directory.path();

    let emit_symbols = cmd!(
        x,
        "swiftc -emit-module -module-name DEngine -package-name d_engine -swift-version 6
            -I {target}/swift/debug/Modules
            -o {work}/DEngine.swiftmodule -emit-symbol-graph -emit-symbol-graph-dir {work}
            -Xcc -fmodule-map-file={root}/swift/Sources/CDEngine/module.modulemap -Xcc -I{root}/bindings/c/include"
    );
    inside(x, emit_symbols)?.args(x.glob("swift/Sources/DEngine", "*.swift")?).run()?;
    super::check_released_api(
        x,
        "swift.txt",
        &cmd!(x, "{root}/swift/declarations {work}/DEngine.symbols.json").read()?,
    )?;

    inside(x, cmd!(x, "swift test --skip-build --scratch-path {target}/swift"))?.run()?;
    check_example(x, work)
}

/// Runs the session in the example's README, and compares the output.
fn check_example(x: &Checkout, work: &Path) -> Result<()> {
    let built = x.target.join("swift-keys");
    inside(x, cmd!(x, "swift build --quiet --package-path examples/keys-swift --scratch-path {built}"))?.run()?;
    x.link(super::server(x)?, work.join("d-engine"))?;
    x.write_launcher(
        &work.join("keys"),
        &[],
        &[&x.path("scripts/xtask"), &"swift", &"run", &built.join("debug/keys")],
    )?;
    // The commands in a test comment are part of the session, but hidden from the reader.
    let page = x.read_file("examples/keys-swift/README.md")?;
    let page = page.replace("<!-- test\n", "```console\n").replace("\n-->\n", "\n```\n");
    let shown = &code_blocks(&page, "console").concat();
    ensure!(!shown.is_empty(), "the README of examples/keys-swift shows no session");
    let mut session = "exec 2>&1\n".to_owned();
    for command in shown.lines().filter_map(|line| line.strip_prefix("$ ")) {
        session += &format!("cat <<'SHOWN'\n$ {command}\nSHOWN\n{command}\n");
    }
    x.write_file(work.join("session"), session)?;
    with_server(&x.at(work).with_path(work)?, |x| cmd!(x, "bash session").prints(shown))?;
    println!("the example does what its README shows");
    Ok(())
}

/// Runs every block of docs/guides/swift.md. Its manifest is only loaded, because the example builds one like it.
fn check_guide(x: &Checkout) -> Result<()> {
    let directory = super::shared_temp_dir()?;
    let work = directory.path();
    cmd!(x, "python3 {GUIDES} write swift {work}/main.swift").run()?;
    inside(x, cmd!(x, "swift package --package-path {work}/package dump-package"))?.ignore_stdout().run()?;
    let program = compile(x, work)?;
    let program = std::process::Command::from(command(x)?.arg(program));
    with_server(x, |x| {
        Ok(cmd!(x, "python3 {GUIDES} run swift").arg(program.get_program()).args(program.get_args()).run()?)
    })
}

pub fn run_program(x: &Checkout, work: &Path) -> Result<()> {
    super::write_program(x, "swift", work.join("main.swift"))?;
    let program = compile(x, work)?;
    with_server(x, |x| command(x)?.arg(&program).prints("hello"))
}

/// Compiles `main.swift` in `work`. Links the static library, since the tests and the example use the shared one.
fn compile(x: &Checkout, work: &Path) -> Result<PathBuf> {
    let (root, package, library) = (&x.root, x.target.join("swift/debug"), library(x));
    let mut objects = Vec::new();
    for module in ["DEngine", "DEngineNative", "DEngineTesting"] {
        objects.extend(x.glob(package.join(format!("{module}.build")), "*.o")?);
    }
    let compile = cmd!(
        x,
        "swiftc -swift-version 6 -warnings-as-errors -I {package}/Modules
            -Xcc -fmodule-map-file={root}/swift/Sources/CDEngine/module.modulemap
            -Xcc -I{library}/include {work}/main.swift {objects...} {library}/lib/libd_engine.a -o {work}/program"
    );
    inside(x, compile)?.run()?;
    Ok(work.join("program"))
}

/// Writes the conformance driver. It runs where the compiler is, because Swift's runtime libraries are there.
pub fn write_driver(x: &Checkout) -> Result<()> {
    let (driver, program) = (x.debug().join("d-engine-driver-swift"), x.target.join("swift/debug/Conformance"));
    x.write_launcher(
        &driver,
        &[("LD_LIBRARY_PATH", &library(x).join("lib"))],
        &[&x.path("scripts/xtask"), &"swift", &"run", &program],
    )
}

/// Builds the xcframework for a release, and uses the package from the repository's tag if a compiler is installed.
pub fn release(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    let root = &x.root;
    if !release.is_dry_run {
        let mut targets = vec!["aarch64-apple-darwin", "x86_64-apple-darwin", "aarch64-apple-ios"];
        let simulators = ["aarch64-apple-ios-sim", "x86_64-apple-ios"];
        // Not every mirror has them.
        if cmd!(x, "rustup --quiet target add {simulators...}").run().is_ok() {
            targets.extend(simulators);
        } else {
            eprintln!("Swift: the xcframework lacks the simulator for iOS: rustup cannot get its standard library");
        }
        cmd!(x, "{root}/swift/xcframework {work}/apple {targets...}").run()?;
        let x = x.at(work.join("apple"));
        cmd!(x, "python3 -m zipfile --create {packages}/DEngine.xcframework.zip DEngine.xcframework").run()?;
        println!("Swift: the libraries for Apple's systems");
    }
    if !is_installed(x) {
        println!("Swift: not run: there is no compiler; `scripts/xtask setup swift` installs one");
        return Ok(());
    }
    let manifest = format!(
        r#"// swift-tools-version: 6.0
import PackageDescription
let package = Package(
    name: "user",
    dependencies: [.package(url: "file://{}", from: "{version}")],
    targets: [.executableTarget(name: "user", dependencies: [.product(name: "DEngine", package: "d-engine")], path: ".")]
)
"#,
        root.display()
    );
    x.write_file(work.join("swift/Package.swift"), manifest)?;
    super::write_program(x, "swift", work.join("swift/main.swift"))?;
    inside(x, cmd!(x, "swift build --package-path {work}/swift"))?.run()?;
    let x = &x.with("LD_LIBRARY_PATH", release.prefix().join("lib"));
    with_server(x, |x| command(x)?.arg(work.join("swift/.build/debug/user")).prints("hello"))?;
    println!("Swift: a package from a git repository");
    Ok(())
}
