//! Measures puts and linearizable gets of each language's client against three servers, and of etcd's clients for Go,
//! Java, Python and Node.js against three etcd members, in turns. Only the ratios apply to other machines.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use clap::ValueEnum as _;
use xshell::{Cmd, cmd};

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::compatibility::newest_etcd;
use crate::languages::c::{self, SYSTEM_LIBRARIES};
use crate::languages::{Language, go, kotlin, node, python, swift};
use crate::process::{self, CmdExt as _};
use crate::setup::virtual_environment;

/// A column of the table, and the command that takes the operation, the requests in flight and the seconds.
struct Client {
    title: &'static str,
    program: OsString,
    args: Vec<OsString>,
}

fn client(title: &'static str, command: Cmd) -> Client {
    let command = Command::from(command);
    Client { title, program: command.get_program().into(), args: command.get_args().map(OsString::from).collect() }
}

pub fn measure(x: &Checkout, seconds: u32, mut languages: Vec<Language>) -> Result<()> {
    if languages.is_empty() {
        languages = Language::value_variants().to_vec();
        if !swift::is_installed(x) {
            eprintln!("Swift is left out: there is no compiler; `scripts/swift true` installs one");
            languages.retain(|language| *language != Language::Swift);
        }
    }
    let (server, etcd, directory) = (super::server(x, "D_ENGINE_PROGRAM")?, newest_etcd(x)?, tempfile::tempdir()?);
    let work = directory.path();
    eprintln!("building the clients ...");
    // The program for Go also tells when the servers are ready.
    go::build(x)?;
    cmd!(x, "go build -C bench/compare -mod=readonly -o {work}/go .").run()?;
    let mut clients = Vec::new();
    for language in languages {
        clients.extend(build_clients(x, language, work)?);
    }

    let mut servers = Vec::new();
    for n in ["1", "2", "3"] {
        let ours = cmd!(
            x,
            "{server} server --node-id {n} --listen-address 127.0.0.1:2708{n} --data-dir {work}/d{n}
                --initial-cluster 1=127.0.0.1:27081,2=127.0.0.1:27082,3=127.0.0.1:27083"
        );
        let theirs = cmd!(
            x,
            "{etcd} --name n{n} --data-dir {work}/e{n} --log-level error --initial-cluster-state new
                --listen-client-urls http://127.0.0.1:2709{n} --advertise-client-urls http://127.0.0.1:2709{n}
                --listen-peer-urls http://127.0.0.1:2710{n} --initial-advertise-peer-urls http://127.0.0.1:2710{n}
                --initial-cluster n1=http://127.0.0.1:27101,n2=http://127.0.0.1:27102,n3=http://127.0.0.1:27103"
        );
        servers.extend([ours.background(&work.join("log"))?, theirs.background(&work.join("log"))?]);
    }
    let x = &x.with("PYTHONPATH", x.path("python"));
    x.set_var("D_ENGINE_ENDPOINTS", "127.0.0.1:27081,127.0.0.1:27082,127.0.0.1:27083");
    x.set_var("ETCD_ENDPOINTS", "127.0.0.1:27091,127.0.0.1:27092,127.0.0.1:27093");
    for store in ["d-engine", "etcd"] {
        process::wait_for(store, || Ok(cmd!(x, "{work}/go calls {store} put 1 0").succeeds().then_some(())))?;
    }

    println!("| | in flight | {} |", clients.iter().map(|client| client.title).collect::<Vec<_>>().join(" | "));
    println!("| --- | --- |{}", " --- |".repeat(clients.len()));
    for operation in ["put", "get"] {
        for in_flight in ["1", "64", "1000"] {
            let mut row = format!("| {operation} | {in_flight} |");
            for Client { title, program, args } in &clients {
                let printed = x.cmd(program).args(args).args([operation, in_flight, &seconds.to_string()]).read()?;
                let [rate, _, cpu, ..] = printed.split_whitespace().collect::<Vec<_>>()[..] else {
                    bail!("{title} printed no result: {printed}");
                };
                row += &format!(" {rate}/s, {cpu} µs |");
            }
            println!("{row}");
        }
    }
    println!("\nrequests/s, and the client's CPU time for each; {}", super::conditions(x)?);
    Ok(())
}

fn build_clients(x: &Checkout, language: Language, work: &Path) -> Result<Vec<Client>> {
    let Checkout { root, target, .. } = x;
    Ok(match language {
        Language::Rust => {
            let cargo = cargo::prepare(x, Rocksdb::Unused)?;
            cmd!(cargo, "cargo build --quiet --locked --release --package d-engine-bridge --example calls").run()?;
            vec![client("Rust", cmd!(x, "{target}/release/examples/calls"))]
        }
        Language::C => {
            let library = go::library_directory(x)?;
            cmd!(x, "cc -O2 -Wall -Wextra -Igo/lib bench/languages/calls.c {library}/libd_engine.a {SYSTEM_LIBRARIES...} -o {work}/c")
                .run()?;
            vec![client("C", cmd!(x, "{work}/c"))]
        }
        Language::Go => {
            vec![
                client("Go", cmd!(x, "{work}/go calls d-engine")),
                client("etcd's Go client", cmd!(x, "{work}/go calls etcd")),
            ]
        }
        Language::Kotlin => {
            kotlin::maven(x, &["install", "-DskipTests"])?;
            cmd!(x, "mvn --batch-mode --quiet --file bench/languages/jvm compile").run()?;
            let built = "bench/languages/jvm/target";
            let jvm = |title, kind: &str| {
                client(title, cmd!(x, "java -cp {built}/classes:{built}/dependency/* CallsKt {kind}"))
            };
            vec![jvm("Kotlin", "coroutines"), jvm("Kotlin, threads", "threads"), jvm("jetcd", "jetcd")]
        }
        Language::Python => {
            python::build(&x.with("PROFILE", "release"))?;
            // The packages of etcd's clients conflict with each other.
            virtual_environment(x, &work.join("d-engine"), &["uvloop==0.24.0"])?;
            virtual_environment(x, &work.join("etcd3"), &["etcd3==0.12.0", "protobuf<4"])?;
            virtual_environment(x, &work.join("aetcd"), &["aetcd==1.0.0"])?;
            let python = |title, environment: &str, kind: &str| {
                client(title, cmd!(x, "{work}/{environment}/bin/python bench/languages/calls.py {kind}"))
            };
            vec![
                python("Python, threads", "d-engine", "threads"),
                python("asyncio", "d-engine", "asyncio"),
                python("uvloop", "d-engine", "uvloop"),
                python("etcd3", "etcd3", "etcd3"),
                python("aetcd", "aetcd", "aetcd"),
            ]
        }
        Language::Node => {
            node::build(x)?;
            cmd!(x, "npm install --prefix {work} --no-audit --no-fund --ignore-scripts --loglevel=error etcd3@1.1.2")
                .run_to_stderr()?;
            x.link(root.join("node"), work.join("node_modules/d-engine"))?;
            x.copy_file("bench/languages/calls.mjs", work)?;
            let node = |title, kind: &str| client(title, cmd!(x, "node {work}/calls.mjs {kind}"));
            vec![node("Node.js", "d-engine"), node("npm's etcd3", "etcd3")]
        }
        Language::Swift => {
            let (library, built) = (x.release().join("swift-library"), target.join("swift-calls"));
            c::install(x, &library)?;
            swift::command(x)?
                .args(["swift", "build", "--quiet", "--configuration", "release"])
                .args(["--package-path", "bench/languages/calls-swift", "--scratch-path"])
                .arg(&built)
                .env("PKG_CONFIG_PATH", library.join("lib/pkgconfig"))
                .run_to_stderr()?;
            vec![client(
                "Swift",
                cmd!(x, "env LD_LIBRARY_PATH={library}/lib {root}/scripts/swift {built}/release/calls"),
            )]
        }
    })
}
