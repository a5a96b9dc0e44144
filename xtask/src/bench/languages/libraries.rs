//! Builds the programs in bench/languages, and describes each client library as `matrix.Library` in bench/compare.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};
use xshell::{Cmd, cmd};

use crate::bench::Compare;
use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::c::{self, C23};
use crate::languages::{self, go, kotlin, node, python, swift};
use crate::process::CmdExt as _;
use crate::setup::c23_compiler;

/// The names of interfaces, each with d-engine's library and then its peers.
type Interfaces = Vec<(&'static str, Vec<Value>)>;

/// Builds what several languages share only once.
pub struct Builder<'a> {
    x: &'a Checkout,
    server: &'a Path,
    /// Where the programs are built.
    pub directory: PathBuf,
    go: OnceCell<[Value; 3]>,
    c_library: OnceCell<PathBuf>,
    java: OnceCell<[Value; 3]>,
}

fn once<T: Clone>(cell: &OnceCell<T>, build: impl FnOnce() -> Result<T>) -> Result<T> {
    if let Some(built) = cell.get() {
        return Ok(built.clone());
    }
    let built = build()?;
    Ok(cell.get_or_init(|| built).clone())
}

fn words(command: Cmd) -> Value {
    let command = Command::from(command);
    std::iter::once(command.get_program()).chain(command.get_args()).map(|word| word.to_string_lossy()).collect()
}

fn library(name: &str, system: &str, worker: Cmd, start: Option<Cmd>, files: &[PathBuf]) -> Value {
    let files = (!files.is_empty()).then_some(files);
    json!({ "name": name, "system": system, "worker": words(worker), "start": start.map(words), "files": files })
}

fn with(mut library: Value, field: &str, value: impl Into<Value>) -> Value {
    library[field] = value.into();
    library
}

impl<'a> Builder<'a> {
    pub fn new(x: &'a Checkout, compare: &'a Compare) -> Result<Self> {
        let directory = x.create_dir(x.target.join("bench-languages"))?;
        let (go, c_library, java) = Default::default();
        Ok(Self { x, server: &compare.server, directory, go, c_library, java })
    }

    pub fn cli(&self) -> Result<Interfaces> {
        let Self { x, directory, server, .. } = self;
        cmd!(x, "go build -C bench/compare -mod=readonly -o {directory}/ tool").run()?;
        let ours = json!({ "name": "d-engine", "system": "d-engine", "command": server });
        let theirs = json!({ "name": "etcdctl", "system": "etcd", "command": directory.join("etcdctl") });
        Ok(vec![("CLI", vec![ours, theirs])])
    }

    pub fn rust(&self) -> Result<Interfaces> {
        let (x, profile) = (self.x, languages::profile(self.x));
        let cargo = cargo::prepare(x, Rocksdb::Unused)?;
        cmd!(cargo, "cargo build --locked --profile {profile} --package d-engine-bench-languages --features etcd")
            .run()?;
        let built = if profile == "dev" { x.debug() } else { x.target.join(profile) };
        let rust = |name: &str, system| {
            let program = built.join(format!("worker-{name}"));
            library(
                name,
                system,
                cmd!(x, "{program}"),
                Some(cmd!(x, "{program} start")),
                std::slice::from_ref(&program),
            )
        };
        Ok(vec![("Rust", vec![rust("d-engine", "d-engine"), rust("etcd-client", "etcd")])])
    }

    /// The libraries for Go. Those of etcd and ZooKeeper are also the peers of the languages that have none.
    fn go_libraries(&self) -> Result<[Value; 3]> {
        let Self { x, directory, .. } = self;
        once(&self.go, || {
            go::build(x)?;
            cmd!(x, "go build -C bench/compare -mod=readonly -ldflags=-s -o {directory}/ ./worker/...").run()?;
            let go = |name, system, start: Option<&str>| {
                let start = Vec::from_iter(start.map(|start| directory.join(start)));
                library(name, system, cmd!(x, "{directory}/worker {name}"), start.first().map(|it| x.cmd(it)), &start)
            };
            Ok([
                go("d-engine", "d-engine", Some("start-dengine")),
                go("clientv3", "etcd", Some("start-etcd")),
                go("go-zookeeper", "zookeeper", None),
            ])
        })
    }

    pub fn go(&self) -> Result<Interfaces> {
        let [ours, etcd, zookeeper] = self.go_libraries()?;
        let etcd_api = vec![with(etcd.clone(), "system", "d-engine"), etcd.clone()];
        Ok(vec![("Go", vec![ours, etcd, zookeeper]), ("etcd API (Go)", etcd_api)])
    }

    /// Installs the C library, and returns its prefix.
    fn c_library(&self) -> Result<PathBuf> {
        let prefix = self.directory.join("c-library");
        once(&self.c_library, || c::install(&self.x.with("DESTDIR", ""), &prefix).map(|()| prefix))
    }

    pub fn c(&self) -> Result<Interfaces> {
        let (Self { x, directory, .. }, prefix) = (self, self.c_library()?);
        let sources = x.at("bench/languages/c");
        for (program, files) in [("worker-c", &["worker.c", "features.c"][..]), ("start-c", &["start.c"])] {
            let cc = c23_compiler(x)?;
            cmd!(
                sources,
                "{cc} {C23...} -D_GNU_SOURCE -O2 -I{prefix}/include {files...} -L{prefix}/lib -Wl,-rpath,{prefix}/lib
                    -ld_engine -pthread -o {directory}/{program}"
            )
            .run()?;
        }
        let (worker, start) = (cmd!(x, "{directory}/worker-c"), cmd!(x, "{directory}/start-c"));
        let ours =
            library("d-engine", "d-engine", worker, Some(start), &[prefix.join("lib/libd_engine.so").canonicalize()?]);
        let [_, etcd, zookeeper] = self.go_libraries()?;
        Ok(vec![("C", vec![ours, etcd, zookeeper])])
    }

    pub fn python(&self) -> Result<Interfaces> {
        let x = self.x;
        python::build(&x.with("PROFILE", languages::profile(x)))?;
        let (environment, sources) = (x.tools().join("bench-python"), x.path("bench/languages/python"));
        let installed = x.find(&environment, "lib/*/site-packages")?;
        let python = |name, system, module: &str, files: &[PathBuf]| {
            let worker = cmd!(x, "{environment}/bin/python {sources}/worker_{module}.py");
            library(name, system, worker, Some(cmd!(x, "{environment}/bin/python {sources}/start.py {module}")), files)
        };
        let with_grpc = |package| [package, "grpc", "google"].map(|it| installed.join(it));
        let ours = |module| python("d-engine", "d-engine", module, &[x.path("python/d_engine")]);
        let pyetcd = python("pyetcd", "etcd", "pyetcd", &with_grpc("pyetcd"));
        let aetcd = python("aetcd", "etcd", "aetcd", &with_grpc("aetcd"));
        let kazoo = python("kazoo", "zookeeper", "kazoo", &[installed.join("kazoo")]);
        Ok(vec![
            ("Python", vec![ours("blocking"), pyetcd.clone(), kazoo.clone()]),
            ("asyncio", vec![ours("aio"), aetcd, pyetcd, kazoo]),
        ])
    }

    pub fn node(&self) -> Result<Interfaces> {
        node::build(self.x)?;
        let (package, x) = (self.x.path("node"), self.x.at("bench/languages/node"));
        cmd!(x, "npm ci --ignore-scripts --prefer-offline --loglevel=error").run_to_stderr()?;
        x.link(&package, "node_modules/d-engine")?;
        cmd!(x, "{package}/node_modules/.bin/tsc").run()?;
        let built = x.path("target");
        let node = |name, system, files: &[PathBuf]| {
            let (worker, start) = (cmd!(x, "node {built}/worker-{name}.js"), cmd!(x, "node {built}/start-{name}.js"));
            with(library(name, system, worker, Some(start), files), "jit", true)
        };
        let ours = node("d-engine", "d-engine", &[package.join("dist"), x.find(&package, "d-engine.*.node")?]);
        Ok(vec![("Node.js", vec![ours, node("etcd3", "etcd", &[x.path("node_modules")])])])
    }

    /// The command that runs a class with the jars of a Maven profile.
    fn jvm(&self, profile: &str, class: &str) -> Cmd<'a> {
        let (classes, jars) = (self.x.path("bench/languages/jvm/target/classes"), self.directory.join(profile));
        // Otherwise ZooKeeper's client rejects the list of a large node's children.
        cmd!(self.x, "java -Djute.maxbuffer=268435456 -cp {classes}:{jars}/* {class}")
    }

    fn java_libraries(&self) -> Result<[Value; 3]> {
        let x = self.x;
        once(&self.java, || {
            kotlin::maven(x, &["install", "-Dmaven.test.skip=true"])?;
            let maven = || cmd!(x, "mvn --batch-mode --quiet -Dstyle.color=never --file bench/languages/jvm");
            maven().args(["--activate-profiles=dengine,jetcd,curator", "compile"]).run_to_stderr()?;
            let java = |name, system, class: &str| -> Result<Value> {
                let profile = class.to_lowercase();
                let jars = self.directory.join(&profile);
                crate::bench::copy_dependencies(x, maven().args(["--activate-profiles", &profile]), &jars)?;
                let [worker, start] = ["Worker", "Start"].map(|it| self.jvm(&profile, &format!("{class}{it}")));
                Ok(with(with(library(name, system, worker, Some(start), &[jars]), "jit", true), "jvm", true))
            };
            Ok([
                java("d-engine", "d-engine", "DEngine")?,
                java("jetcd", "etcd", "Jetcd")?,
                java("Curator", "zookeeper", "Curator")?,
            ])
        })
    }

    pub fn java(&self) -> Result<Interfaces> {
        Ok(vec![("Java", self.java_libraries()?.to_vec())])
    }

    pub fn kotlin(&self) -> Result<Interfaces> {
        let [_, jetcd, curator] = self.java_libraries()?;
        let ours = library("d-engine", "d-engine", self.jvm("dengine", "CoroutineWorkerKt"), None, &[]);
        Ok(vec![("Kotlin", vec![with(with(ours, "jit", true), "jvm", true), jetcd, curator])])
    }

    pub fn swift(&self) -> Result<Interfaces> {
        let (x, prefix, built) = (self.x, self.c_library()?, self.directory.join("swift"));
        let configuration = if languages::profile(x) == "dev" { "debug" } else { "release" };
        swift::command(x)?
            .args(["swift", "build", "--quiet", "--configuration", configuration])
            .args(["--package-path", "bench/languages/swift", "--scratch-path"])
            .arg(&built)
            .env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig"))
            .run_to_stderr()?;
        let worker = swift::command(x)?.arg("env").arg(format!("LD_LIBRARY_PATH={}/lib", prefix.display()));
        let ours = library("d-engine", "d-engine", worker.arg(built.join(configuration).join("worker")), None, &[]);
        let [_, etcd, zookeeper] = self.go_libraries()?;
        Ok(vec![("Swift", vec![ours, etcd, zookeeper])])
    }
}
