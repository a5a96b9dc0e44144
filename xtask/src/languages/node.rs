//! The client for Node.js.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Subcommand;
use xshell::{Cmd, cmd};

use super::{LICENCE_FILES, Language, with_server};
use crate::checkout::{Checkout, code_blocks, same_content};
use crate::package::Release;
use crate::platform;
use crate::process::CmdExt as _;

/// The compiled tests, with a copy of the package of their own. `npm pack CHECKOUT/node` builds into `node/`, and
/// must not replace the files of a running test.
pub const TESTED: &str = "node/target";

#[derive(Subcommand)]
pub enum Task {
    /// Builds the native addon for PROFILE and TARGET, its licences and node/dist. npm runs this to install from source
    Build,
    /// Builds the npm packages. With FOR_REGISTRY=1, they refer to each other by version instead of by file name
    Package { directory: PathBuf, targets: Vec<String> },
    /// Builds an npm package from each archive of the server that `deploy package` has put into the directory
    PackageServer { directory: PathBuf },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Build => build(x),
            Self::Package { directory, targets } => package(x, &x.create_dir(x.caller.join(directory))?, &targets),
            Self::PackageServer { directory } => package_server(x, &x.caller.join(directory)),
        }
    }
}

/// The parts of napi-rs's name for a platform: the system, the processor, and on Linux the C library.
fn napi_platform(target: &str) -> Result<Vec<&str>> {
    let cpu = if platform::processor(target) == "x86_64" { "x64" } else { platform::architecture(target) };
    Ok(match target.split('-').collect::<Vec<_>>()[..] {
        [.., "apple", "darwin"] => vec!["darwin", cpu],
        [.., "linux", libc @ ("gnu" | "musl")] => vec!["linux", cpu, libc],
        _ => bail!("the client for Node.js supports Linux and macOS, not {target}"),
    })
}

/// The file names of the native addon for TARGET.
struct Addon {
    built: &'static str,
    installed: String,
}

fn addon(x: &Checkout) -> Result<Addon> {
    let name = napi_platform(&platform::selected(x)?)?.join("-");
    let built = if name.starts_with("darwin") { "libd_engine_node.dylib" } else { "libd_engine_node.so" };
    Ok(Addon { built, installed: format!("d-engine.{name}.node") })
}

pub fn build(x: &Checkout) -> Result<()> {
    let (addon, profile) = (addon(x)?, super::profile(x));
    let built = super::build_library(x, "d-engine-node", &profile)?;
    x.install(built.join(addon.built), Path::new("node").join(addon.installed), 0o755)?;
    if profile != "dev" {
        super::write_licences(x, "bindings/node", &x.path("node"))?;
    }
    tool(x, "tsc", &[])
}

/// Copies the package with an instrumented addon, and returns the command that trains it.
pub fn prepare_training(x: &Checkout, library: &Path) -> Result<Vec<OsString>> {
    tool(x, "tsc", &[])?;
    let (root, project) = (&x.root, library.with_file_name("training"));
    x.remove_path(&project)?;
    let copy = x.create_dir(project.join("node_modules/d-engine"))?;
    cmd!(x, "cp -r {root}/node/dist {root}/node/package.json {copy}").run()?;
    x.install(library, copy.join(addon(x)?.installed), 0o755)?;
    // Otherwise the name d-engine would refer to the package at the root of the checkout.
    x.write_file(project.join("package.json"), "{}\n")?;
    x.install_into(&[root.join("tests/training/clients/train.mjs")], &project)?;
    Ok(vec!["node".into(), project.join("train.mjs").into()])
}

/// Runs a development dependency in `node/`.
fn tool(x: &Checkout, name: &str, args: &[&str]) -> Result<()> {
    Ok(tool_command(&x.at(x.root.join("node")), name)?.args(args).run()?)
}

/// The command of a development dependency, after installing them if needed. The shell must be in `node/`.
pub fn tool_command<'a>(x: &'a Checkout, name: &str) -> Result<Cmd<'a>> {
    let installed = x.path("node_modules/.installed");
    // `npm ci` first deletes what another one has installed.
    let installing = x.lock("../target/npm.lock")?;
    if !same_content(&x.path("package-lock.json"), &installed) {
        // The options override those that an enclosing `npm install --global` or `--omit=dev` passes on.
        cmd!(x, "npm ci --prefix . --global=false --include=dev --include=optional")
            .args(["--ignore-scripts", "--prefer-offline", "--loglevel=error"])
            .run_to_stderr()?;
        x.copy_file("package-lock.json", installed)?;
    }
    drop(installing);
    Ok(x.cmd(x.path("node_modules/.bin").join(name)))
}

/// Compiles the package with the addon of the stage `build`, the tests, the example and the programs of the guide.
pub fn prepare_tests(x: &Checkout) -> Result<()> {
    prepare_tests_in(x, &x.root)
}

/// Does the same with this checkout's package, and the tests, the example and the guide of another source tree.
pub fn prepare_tests_in(x: &Checkout, tree: &Path) -> Result<()> {
    let x = &x.at(tree);
    let (tested, addon) = (x.path(TESTED), addon(x)?);
    x.remove_path(&tested)?;
    x.install(x.debug().join(addon.built), tested.join(addon.installed), 0o755)?;
    x.install_into(&[x.root.join("node/package.json")], &tested)?;
    tool(x, "tsc", &["--outDir", &tested.join("dist").to_string_lossy()])?;
    // Inside the package, they can import it by its name. The directory stays: another test may be listing the tree.
    let shown = x.create_dir("node/test/shown")?;
    x.read_dir(&shown)?.iter().try_for_each(|file| x.remove_path(file))?;
    // tsc checks one copy of the example, and Node.js runs the other without compiling it.
    for directory in [&shown, &x.create_dir(tested.join("shown"))?] {
        x.copy_file("examples/service-discovery-typescript/discovery.mts", directory)?;
    }
    for (index, program) in code_blocks(&x.read_file("docs/guides/node.md")?, "ts").iter().enumerate() {
        x.write_file(shown.join(format!("guide-{}.mts", index + 1)), program)?;
    }
    tool(x, "tsc", &["--project", &x.path("node/test").to_string_lossy()])
}

/// The command that runs the compiled tests in the shell's directory.
pub fn test_command<'a>(x: &'a Checkout, options: &[&str]) -> Result<Cmd<'a>> {
    // One file at a time, because other stages share the machine. The timeout only ends a test that hangs.
    let node =
        cmd!(x, "timeout --foreground --kill-after=10 900 node --test --test-concurrency=1 --test-reporter=spec");
    Ok(node.args(options).args(x.glob(x.current_dir(), "*.test.js")?))
}

/// The stage `node`.
pub fn test(x: &Checkout) -> Result<()> {
    let x = &super::for_tests(x);
    prepare_tests(x)?;
    test_command(&x.at(TESTED), &[])?.run()?;
    Language::Node.check_program(x)
}

pub fn run_program(x: &Checkout, work: &Path) -> Result<()> {
    x.link(x.path(TESTED), work.join("node_modules/d-engine"))?;
    run_greeting(x, work)
}

fn run_greeting(x: &Checkout, project: &Path) -> Result<()> {
    super::write_program(x, "js", project.join("greeting.mjs"))?;
    with_server(x, |x| cmd!(x, "node {project}/greeting.mjs").prints("hello"))
}

pub fn write_driver(x: &Checkout) -> Result<()> {
    let node = x.which("node").context("Node.js is missing: run `make setup`")?;
    x.write_launcher(&x.debug().join("d-engine-driver-node"), &[], &[&node, &x.path(TESTED).join("conformance.js")])
}

/// Builds packages in napi-rs's layout. `d-engine` has the JavaScript, and an optional dependency on a package with the
/// addon for each platform, of which npm installs the one that fits.
///
/// These dependencies are the files beside the package, so that npm asks no registry for names that this project may
/// not own there.
fn package(x: &Checkout, to: &Path, targets: &[String]) -> Result<()> {
    let (work, source) = (tempfile::tempdir()?, x.at("node"));
    let manifest: serde_json::Value = source.read_file("package.json")?.parse()?;
    let version = manifest["version"].as_str().context("node/package.json has no version")?;
    let main = x.at(work.path().join("main"));
    source.install_into(&["package.json", "../LICENSE"], main.current_dir())?;
    cmd!(main, "npm pkg delete scripts devDependencies files").run()?;
    for target in targets {
        source.glob(".", "d-engine.*.node")?.iter().try_for_each(|addon| x.remove_path(addon))?;
        build(&x.with("TARGET", target))?;
        let parts = napi_platform(target)?;
        let platform = parts.join("-");
        let (name, addon) = (format!("d-engine-{platform}"), format!("d-engine.{platform}.node"));
        let native = x.at(work.path().join(&name));
        source.install(&addon, native.path(&addon), 0o755)?;
        source.install_into(&[&LICENCE_FILES[..], &["../LICENSE"]].concat(), native.current_dir())?;
        let mut manifest = serde_json::json!({
            "name": name, "version": version, "description": format!("The native addon of d-engine for {platform}"),
            "license": "Apache-2.0", "main": addon, "os": [parts[0]], "cpu": [parts[1]],
        });
        if let Some(libc) = parts.get(2) {
            manifest["libc"] = serde_json::json!([libc.replace("gnu", "glibc")]);
        }
        native.write_file("package.json", format!("{manifest:#}\n"))?;
        cmd!(native, "npm pack --silent --pack-destination {to}").run()?;
        let for_registry = x.setting("FOR_REGISTRY").is_some();
        let dependency = if for_registry { version.to_owned() } else { format!("file:{name}-{version}.tgz") };
        cmd!(main, "npm pkg set optionalDependencies.{name}={dependency}").run()?;
    }
    cmd!(source, "cp -r dist").arg(main.current_dir()).run()?;
    Ok(cmd!(main, "npm pack --silent --pack-destination {to}").run()?)
}

/// Repacks the server's archives as the packages that `TestCluster` looks for.
fn package_server(x: &Checkout, packages: &Path) -> Result<()> {
    let (version, mut is_found) = (x.version()?, false);
    for (platform, os, cpu) in [
        ("linux-amd64", "linux", "x64"),
        ("linux-arm64", "linux", "arm64"),
        ("macos-amd64", "darwin", "x64"),
        ("macos-arm64", "darwin", "arm64"),
    ] {
        let archive = packages.join(format!("d-engine-{version}-{platform}.tar.gz"));
        if !archive.exists() {
            continue;
        }
        is_found = true;
        let work = tempfile::tempdir()?;
        let (x, root) = (x.at(work.path()), work.path().join("package"));
        cmd!(x, "tar --extract --file {archive}").run()?;
        x.install("usr/local/bin/d-engine", root.join("d-engine"), 0o755)?;
        x.at("usr/local/share/doc/d-engine").install_into(&[&LICENCE_FILES[..], &["LICENSE"]].concat(), &root)?;
        let manifest = serde_json::json!({
            "name": format!("d-engine-server-{os}-{cpu}"), "version": version,
            "description": "The `d-engine` binary: the server and its CLI",
            "license": "Apache-2.0", "bin": { "d-engine": "d-engine" }, "os": [os], "cpu": [cpu],
        });
        x.write_file(root.join("package.json"), format!("{manifest:#}\n"))?;
        cmd!(x, "npm pack --silent --pack-destination {packages} {root}").run()?;
    }
    ensure!(
        is_found,
        "{} has no archive of the server {version}: run `scripts/xtask deploy package` first",
        packages.display()
    );
    Ok(())
}

/// Builds the packages, and installs the client in each way that users do.
pub fn release(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    package(x, packages, &release.platforms)?;
    package_server(x, packages)?;
    let host = napi_platform(&platform::host(x)?)?[..2].join("-");
    let server = &packages.join(format!("d-engine-server-{host}-{version}.tgz"));
    let (root, packages) = (x.root.display(), packages.display());
    let packed = x.create_dir(work.join("node-packed"))?;
    cmd!(x, "npm pack --loglevel=error --pack-destination {packed}").arg(x.root.join("node")).run()?;
    let offline = &["--offline", "--ignore-scripts"][..];
    for (what, options, source) in [
        ("the packages, without a registry or a compiler", offline, format!("{packages}/d-engine-{version}.tgz")),
        ("a checkout", &[], format!("{}/d-engine-{version}.tgz", packed.display())),
        ("a git repository", &[], format!("git+file://{root}#v{version}")),
    ] {
        let project = tempfile::TempDir::with_prefix_in("node-", work)?;
        let x = &x.at(project.path()).with("PGO", "0");
        x.write_file("package.json", "{}\n")?;
        cmd!(x, "npm install --no-audit --no-fund --loglevel=error {options...} {source}").run()?;
        run_greeting(x, project.path())?;
        let licences =
            x.find("node_modules", "*/LICENSES-linked").or_else(|_| x.find("node_modules", "*/*/LICENSES-linked"));
        super::check_licences(x, &licences?)?;
        cmd!(x, "npm install --no-audit --no-fund --loglevel=error {offline...} {server}").run()?;
        let test = "require('d-engine/testing').TestCluster.start().then((cluster) => cluster.close())";
        cmd!(x, "node --eval {test}").env_remove("D_ENGINE_PROGRAM").run()?;
        println!("Node.js: `npm install` from {what}");
    }
    Ok(())
}
