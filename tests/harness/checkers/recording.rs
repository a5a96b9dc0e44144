//! A recording of what Prometheus would have stored about a cluster, and a check of the alerts that would fire.
//!
//! Every sample was served by a real node. Only the time is artificial: scrapes that follow each other immediately are
//! recorded at Prometheus' interval, and the state of the last one is repeated for as long as an alert needs.
//! `promtool` evaluates the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::cluster::{Cluster, http};
use crate::wait;

/// How often the rules are evaluated over a long time. At every scrape of two days, that takes `promtool` ten seconds.
const EVALUATIONS: u64 = 40;

/// The series of one scrape of all nodes, with their values.
type Scrape = BTreeMap<String, f64>;

/// A series of scrapes of a cluster's metrics.
#[derive(Debug)]
pub struct Recording {
    interval: Duration,
    scrapes: Vec<Scrape>,
}

impl Recording {
    /// A recording with a scrape at each interval, in whole seconds.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, scrapes: Vec::new() }
    }

    /// Scrapes every node at a moment when the cluster has a leader, all running nodes are ready and no write is in
    /// flight. A passing state would look like an outage, because the last scrape is repeated for minutes.
    pub async fn scrape(&mut self, cluster: &Cluster) {
        let settled = || async { Some(scrape(cluster).await).filter(is_settled) };
        self.scrapes.push(wait::until("the cluster to settle", wait::TIMEOUT, settled).await);
    }

    /// Scrapes every node of a cluster that accepts no writes.
    pub async fn scrape_outage(&mut self, cluster: &Cluster) {
        self.scrapes.push(scrape(cluster).await);
    }

    /// Checks that exactly `alerts` fire after `time` in which only the metrics in `growing` change: they go on growing
    /// as between the last two scrapes. `DEngineAlarm` may accompany any other alert, because some alarms end with
    /// time.
    ///
    /// # Panics
    /// When others fire; the message is that of `promtool`.
    pub fn fires(&self, rules: &Path, time: Duration, growing: &[&str], alerts: &[&str]) {
        let text = std::fs::read_to_string(rules).expect("the rules can be read");
        let interval = self.interval.as_secs();
        let goes_on = time.as_secs() / interval;
        let evaluation_interval = interval * (goes_on / EVALUATIONS).max(1);
        let end = (self.scrapes.len() as u64 - 1 + goes_on) * interval / evaluation_interval * evaluation_interval;
        let series: BTreeSet<&String> = self.scrapes.iter().flat_map(BTreeMap::keys).collect();
        let used = series.into_iter().filter(|series| {
            let name = series.split('{').next().unwrap_or_default();
            text.contains(&format!("{name}{{"))
        });
        let input: Vec<_> = used
            .map(|series| {
                let grows = growing.iter().any(|metric| series.starts_with(metric));
                json!({ "series": series, "values": self.values(series, grows, goes_on) })
            })
            .collect();
        let firing: Vec<_> =
            alerts.iter().map(|alert| json!({ "labels": format!("{{alertname=\"{alert}\"}}"), "value": 1 })).collect();
        let ignored = if alerts.is_empty() || alerts.contains(&"DEngineAlarm") { "" } else { "DEngineAlarm" };
        let test = json!({
            "rule_files": [rules],
            "evaluation_interval": format!("{evaluation_interval}s"),
            "tests": [{
                "interval": format!("{interval}s"),
                "input_series": input,
                "promql_expr_test": [{
                    "expr": format!("group by (alertname) (ALERTS{{alertstate='firing',alertname!='{ignored}'}})"),
                    "eval_time": format!("{end}s"),
                    "exp_samples": firing,
                }],
            }],
        });
        // JSON is YAML.
        let file = tempfile::Builder::new().suffix(".yaml").tempfile().expect("a temporary file");
        std::fs::write(&file, test.to_string()).expect("the test can be written");
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
        let output = output.expect("promtool runs: `make setup` installs it");
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{alerts:?} should fire:\n{}", String::from_utf8_lossy(&said));
    }

    /// The samples of a series, as `promtool` reads them.
    fn values(&self, series: &str, grows: bool, goes_on: u64) -> String {
        let mut values = String::new();
        let mut last = None;
        for scrape in &self.scrapes {
            let found = scrape.get(series).copied();
            match found {
                Some(value) => write!(values, "{value} "),
                None if last.is_some() => write!(values, "stale "),
                None => write!(values, "_ "),
            }
            .expect("a string takes it");
            last = found;
        }
        let Some(last) = last else { return format!("{values} _x{goes_on}") };
        let before = self.scrapes.iter().rev().nth(1).and_then(|scrape| scrape.get(series)).copied();
        let growth = if grows { last - before.unwrap_or(last) } else { 0.0 };
        format!("{values} {}+{growth}x{}", last + growth, goes_on - 1)
    }
}

/// A node that does not respond counts as down, as in Prometheus.
async fn scrape(cluster: &Cluster) -> Scrape {
    let mut scrape = Scrape::new();
    for node in cluster.nodes() {
        let target = format!("job=\"d-engine\",instance=\"{}\"", node.http_address);
        let answer = http::get(node.http_address, "/metrics").await;
        let is_up = matches!(answer, Ok((200, _)));
        scrape.insert(format!("up{{{target}}}"), f64::from(u8::from(is_up)));
        if let Ok((200, text)) = answer {
            scrape.extend(series(&text, &target));
        }
    }
    scrape
}

fn is_settled(scrape: &Scrape) -> bool {
    let any = |metric: &str, is_wanted: fn(f64) -> bool| {
        scrape.iter().any(|(series, value)| series.split('{').next() == Some(metric) && is_wanted(*value))
    };
    any("d_engine_raft_is_leader", |leads| leads > 0.0)
        && !any("d_engine_ready", |ready| ready < 1.0)
        && !any("d_engine_proposals_pending_bytes", |bytes| bytes > 0.0)
}

/// The series in the text of a node, with the labels of its target. Those of the disk are left out: the one of the
/// machine that runs the tests may be nearly full.
fn series<'a>(text: &'a str, target: &'a str) -> impl Iterator<Item = (String, f64)> + 'a {
    text.lines().filter(|line| !line.starts_with('#') && !line.starts_with("d_engine_disk_")).map(move |line| {
        let (series, value) = line.rsplit_once(' ').expect("a series and its value");
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let comma = if labels == "}" { "" } else { "," };
        let mut value: f64 = value.parse().expect("a number");
        // For `promtool` it is 1970: times in the future are converted to that clock.
        if name.ends_with("_expiry_seconds") && value > 0.0 {
            value -= crate::wait::unix_time().as_secs_f64();
        }
        (format!("{name}{{{target}{comma}{labels}"), value)
    })
}
