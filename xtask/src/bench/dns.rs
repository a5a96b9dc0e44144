//! Measures the queries per second of examples/dns-go, and of CoreDNS with its etcd plugin, for the same records.
//!
//! The servers take turns in every round, and share the machine with dnsperf. Only the ratios apply to other machines.

use anyhow::{Context as _, Result, ensure};
use xshell::cmd;

use crate::checkout::Checkout;
use crate::compatibility::newest_etcd;
use crate::languages::go;
use crate::process::{self, CmdExt as _};

const RECORDS: &str = "2000";
const SERVERS: [(&str, &str); 3] = [("dns-go", "5300"), ("CoreDNS, etcd", "5301"), ("CoreDNS, etcd and cache", "5302")];

pub fn measure(x: &Checkout, rounds: u32, seconds: u32) -> Result<()> {
    let (server, etcd, directory) = (super::server(x, "D_ENGINE_PROGRAM")?, newest_etcd(x)?, tempfile::tempdir()?);
    let (work, seconds) = (directory.path(), seconds.to_string());
    eprintln!("building ...");
    go::build(x)?;
    cmd!(x, "go build -C examples/dns-go -o {work}/dns-go .").run()?;
    cmd!(x, "go build -C bench/dns -mod=readonly -o {work}/records .").run()?;
    cmd!(x, "go build -C bench/dns -mod=readonly -o {work}/coredns ./coredns").run()?;

    // All of 127.0.0.0/8 is this machine: on an address of its own, no other program uses the ports.
    let at = format!("127.{}.{}.1", std::process::id() % 200 + 20, std::process::id() / 200 % 250 + 1);
    let x = &x.with("D_ENGINE_ENDPOINTS", format!("{at}:9081")).with("ETCD_ENDPOINTS", format!("http://{at}:2379"));
    let log = work.join("log");
    let _stores = [
        cmd!(x, "{server} server --node-id 1 --listen-address {at}:9081 --initial-cluster 1={at}:9081 --data-dir {work}/d-engine")
            .background(&log)?,
        cmd!(
            x,
            "{etcd} --data-dir {work}/etcd --log-level error --initial-cluster default=http://{at}:2380
                --listen-client-urls http://{at}:2379 --advertise-client-urls http://{at}:2379
                --listen-peer-urls http://{at}:2380 --initial-advertise-peer-urls http://{at}:2380"
        )
        .background(&log)?,
    ];
    cmd!(x, "{work}/records {RECORDS} {work}/questions").run()?;
    let zone = |port, cache| {
        format!("example.test:{port} {{\nbind {at}\n{cache}\netcd {{\nendpoint http://{at}:2379\n}}\n}}\n")
    };
    x.write_file(work.join("Corefile"), zone(SERVERS[1].1, "") + &zone(SERVERS[2].1, "cache"))?;
    let _dns_servers = [
        cmd!(x, "{work}/dns-go --listen").arg(format!("{at}:{}", SERVERS[0].1)).background(&log)?,
        cmd!(x, "{work}/coredns -quiet -conf {work}/Corefile").background(&log)?,
    ];

    let dnsperf = |port: &str| cmd!(x, "dnsperf -s {at} -p {port} -d {work}/questions -c 4");
    for (name, port) in SERVERS {
        let address = || cmd!(x, "dig @{at} -p {port} +short +tries=1 +time=1 host0.example.test").read().ok();
        process::wait_for(name, || Ok(address().filter(|address| address == "10.0.0.0")))
            .with_context(|| x.read_file(&log).unwrap_or_default())?;
        // Queries every record once: then each server answers all of them, and its cache is warm.
        let report = dnsperf(port).args(["-n", "1"]).read()?;
        ensure!(
            report.contains(&format!("NOERROR {RECORDS} (100.00%)")),
            "{name} does not have every record: {report}"
        );
    }
    let mut rates: [Vec<f64>; 3] = Default::default();
    for round in 1..=rounds {
        for ((_, port), rates) in SERVERS.iter().zip(&mut rates) {
            let report = dnsperf(port).args(["-l", &seconds, "-q", "100"]).read()?;
            let rate = report.lines().find_map(|line| line.trim().strip_prefix("Queries per second:"));
            rates.push(rate.with_context(|| format!("dnsperf reports no rate: {report}"))?.trim().parse()?);
        }
        eprintln!("round {round} of {rounds}");
    }

    println!("| DNS server | queries/s | throughput of dns-go |\n| --- | --- | --- |");
    for ((name, _), own) in SERVERS.iter().zip(&rates) {
        // Compared within each round, because the machine may be slower in the next.
        let ratio = median(rates[0].iter().zip(own).map(|(ours, theirs)| ours / theirs).collect());
        println!("| {name} | {:.0} | {ratio:.1}× as many |", median(own.clone()));
    }
    println!("\nmedians of {rounds} rounds of {seconds} s; {RECORDS} names; {}", super::conditions(x)?);
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2]
}
