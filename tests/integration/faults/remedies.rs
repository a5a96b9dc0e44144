//! A cluster that was filled to an alarm recovers by the commands on the troubleshooting page, and loses no member.

use std::cell::Cell;
use std::process::Command;

use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape, network, processes};
use d_engine_tests::faults::disk::Disk;
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;

use super::full_disk::until_alarms;
use super::mass_deletion::put_batch;

const PAGE: &str = include_str!("../../../docs/operating/troubleshooting.md");
const MEMORY_BYTES: u64 = 160 << 20;

/// The commands of an entry of the page, in their order, without the name of the binary.
fn commands(title: &str) -> impl Iterator<Item = &'static str> {
    let entry = PAGE.split("\n### ").find(|entry| entry.starts_with(title)).expect(title);
    let code = entry.split('`').skip(1).step_by(2).flat_map(str::lines);
    code.filter_map(|line| Some(line.trim().strip_prefix("d-engine ")?.split('#').next()?.trim()))
}

/// Runs a command of the CLI, and returns its output if it succeeds.
pub(super) fn run(cluster: &Cluster, command: &str) -> Result<String, String> {
    let mut cli = Command::new(d_engine());
    cli.args(["--endpoints", &cluster.addresses().join(","), "--timeout", "60s"]).args(command.split(' '));
    let output = cli.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[test]
fn a_full_cluster_recovers_by_the_troubleshooting_page() {
    network::inside(async || {
        let memory_limit = format!("memory_limit_bytes = {MEMORY_BYTES}");
        let alarms = [
            ("Storage quota exceeded", "max_bytes = 5_000_000", 1024, u64::MAX),
            ("Disk space exhausted", "", 128, u64::MAX),
            ("Memory exhausted", memory_limit.as_str(), 2048, MEMORY_BYTES),
        ];
        for (title, store_settings, disk_mebibytes, peak_max) in sample(seed(), 1, alarms) {
            let peak = recovers(title, store_settings, disk_mebibytes).await;
            assert!(peak < peak_max, "a member took {} MiB", peak >> 20);
        }
    });
}

/// Returns the most memory that a member took after the alarm.
async fn recovers(title: &str, store_settings: &str, disk_mebibytes: u32) -> u64 {
    let extra = format!("{}[store]\n{store_settings}\n", Shape::stable().extra);
    let mut cluster = Cluster::prepare(Shape { extra, ..Shape::default() }).await;
    let _disks: Vec<_> = cluster.nodes().iter().map(|node| Disk::in_memory(&node.data(), disk_mebibytes)).collect();
    cluster.start_all().await;
    let members = [1, 2, 3].map(|id| cluster.node_mut(id).process().id());
    let leader = cluster.node(cluster.leader(&[]).await).direct(wait::TIMEOUT);
    let batches = Cell::new(0);
    let put = async || put_batch(&leader, batches.replace(batches.get() + 1), 0).await;

    wait::until(title, 5 * wait::TIMEOUT, || async {
        loop {
            if let Err(rejected) = put().await {
                return rejected.message().contains(&title.to_lowercase()).then_some(());
            }
        }
    })
    .await;
    members.into_iter().for_each(processes::reset_peak);

    // `top` runs until it is interrupted.
    for command in commands(title).filter(|command| *command != "top") {
        run(&cluster, command).expect(command);
    }
    assert!(leader.prefix("jobs/", 0).await.unwrap().is_empty(), "{title}: the page deletes nothing");
    for _ in 0..5 {
        wait::until(&format!("a write after {title:?}"), 2 * wait::TIMEOUT, || async { put().await.ok() }).await;
    }
    until_alarms(&cluster, &[]).await;
    wait::until("a healthy cluster", wait::TIMEOUT, || async { run(&cluster, "status --check").ok() }).await;
    cluster.check_alive();
    let peak = members.into_iter().map(processes::peak_bytes).max().unwrap();
    cluster.kill_all();
    peak
}
