//! One process becomes three while no call fails, and then any one of them may be killed.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

use std::path::Path;

use d_engine_client::{Client, Consistency};
use d_engine_tests::cluster::allow_new_cluster;
use d_engine_tests::cluster::process::Process;
use d_engine_tests::cluster::programs::Programs;
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::load::callers::Load;
use d_engine_tests::source::transcript;
use d_engine_tests::wait::{self, TIMEOUT};

const EXAMPLE: &str = env!("CARGO_MANIFEST_DIR");

fn programs() -> Programs {
    // A long lease, so that no leader loses it because the machine is busy.
    let lease = "\n[raft.read_consistency]\nlease_duration_ms = 1000\n";
    let programs = Programs::prepared(EXAMPLE, env!("CARGO_BIN_EXE_d-engine-example-single-node-expansion"), lease);
    allow_new_cluster(&programs.directory().join("data/n1"));
    programs
}

/// Starts a program, and waits until every running one reports these voters and a leader.
async fn start(programs: &mut Programs, id: u16, voters: &str) {
    programs.start(id, &["--config-path", &format!("n{id}")]);
    for (id, process) in &mut programs.running {
        let what = format!("{id} to say that {voters} vote");
        wait::until(&what, TIMEOUT, || {
            assert!(process.ended().is_none(), "program {id} ended:\n{}", process.output());
            let output = process.output();
            let told = output.lines().rfind(|line| line.starts_with("voters"));
            let said = told.is_some_and(|line| {
                line.strip_prefix(&format!("voters {voters}, "))
                    .is_some_and(|rest| rest.strip_suffix(" leads").is_some_and(|leader| leader.parse::<u16>().is_ok()))
            });
            async move { said.then_some(()) }
        })
        .await;
    }
}

/// A client that starts with one of the nodes, and learns the others.
fn client(programs: &Programs, id: u16) -> Client {
    let endpoint = programs.address(9680 + id).to_string();
    Client::builder().endpoints([endpoint]).call_timeout(TIMEOUT).build().unwrap()
}

/// Calls by clients that start with one of the nodes, too.
async fn load(programs: &Programs, id: u16) -> Load {
    let load = Load::start(Transport::Pipeline, &[programs.address(9680 + id).to_string()], TIMEOUT).await;
    load.goes_on().await;
    load
}

async fn counter(client: &Client) -> u64 {
    let value = client.get("counter").consistency(Consistency::Linearizable).await.unwrap().into_value();
    value.map_or(0, |text| str::from_utf8(&text).unwrap().parse().unwrap())
}

/// The programs' own counter goes on from its last value.
async fn counts_on_from(client: &Client, before: u64) {
    wait::until("the programs to count", TIMEOUT, || async {
        let now = counter(client).await;
        assert!(now >= before, "the counter went back from {before} to {now}");
        (now > before + 10).then_some(())
    })
    .await;
}

#[test]
fn the_readme_shows_what_happens() {
    let directory = transcript::run_readme(Path::new(EXAMPLE));
    let example = directory.path().join("example");
    assert!(!example.join("data").exists(), "`make clean` left something");

    // Running programs are not started again, and `make clean` still finds them. After a restart of the machine, the
    // old process ids may belong to other programs.
    let session = "```console\n$ cd /; sleep 600 & cd - >/dev/null\n\
                   $ mkdir data; echo $! | tee data/pid1 >data/pid2\n\
                   $ make new-cluster\nvoters 1, 1 leads\n$ make start-node1\nnode 1 runs already\n...\n\
                   $ make clean\nnode 1 stopped\n$ kill -0 $!\n```\n";
    let differences = transcript::run(&transcript::session(session), &example);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_becomes_three_without_a_failed_call_and_then_any_one_may_be_killed() {
    let mut programs = programs();
    start(&mut programs, 1, "1").await;
    let first = programs.running[&1].id();
    let growing = load(&programs, 1).await;
    for (id, voters) in [(2, "1 2"), (3, "1 2 3")] {
        start(&mut programs, id, voters).await;
        growing.goes_on().await;
    }
    growing.has_succeeded().await;
    let node1 = programs.running.get_mut(&1).unwrap();
    assert!(node1.ended().is_none() && node1.id() == first, "the first process was never restarted");
    // The output of the leaders says that each was a learner first, and then a voter.
    let story: String = programs.running.values().map(Process::output).collect();
    for step in [
        "adding a learner node=2",
        "promoting a learner node=2",
        "adding a learner node=3",
        "promoting a learner node=3",
    ] {
        assert!(story.contains(step), "no {step:?} in\n{story}");
    }

    // Whichever node is killed, nothing is lost and calls go on. Node 1 comes back with its original configuration.
    let counted = counter(&client(&programs, 1)).await;
    for victim in 1..=3 {
        let survivor = victim % 3 + 1;
        let load = load(&programs, survivor).await;
        programs.kill(victim);
        load.has_succeeded().await;
        counts_on_from(&client(&programs, survivor), counted).await;
        start(&mut programs, victim, "1 2 3").await;
    }
    programs.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_had_no_port_can_be_joined_once_it_was_restarted_with_one() {
    let mut programs = programs();
    let config = programs.directory().join("n1.toml");
    let with_port = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, "[cluster]\ndb_root_dir = \"data/n1\"\n").unwrap();
    start(&mut programs, 1, "1").await;
    programs.stop().await;
    std::fs::write(&config, with_port).unwrap();
    start(&mut programs, 1, "1").await;
    start(&mut programs, 2, "1 2").await;
    counts_on_from(&client(&programs, 2), 1).await;
    programs.stop().await;
}
