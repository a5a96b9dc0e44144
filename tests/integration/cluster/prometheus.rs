//! A Prometheus that is set up as `docs/operating/monitoring.md` says takes the metrics and the rules, and answers every query of
//! the dashboard.

use std::net::SocketAddr;
use std::process::Command;

use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::{Cluster, http};
use d_engine_tests::wait;
use serde_json::{Value, json};

const MANUAL: &str = include_str!("../../../docs/operating/monitoring.md");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/dashboard.json");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_panel_of_the_dashboard_has_something_to_show() {
    let cluster = Cluster::start(3).await;
    let shown = MANUAL.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let mut config: Value = serde_saphyr::from_str(shown).unwrap();
    let targets: Vec<String> = cluster.nodes().iter().map(|node| node.http_address.to_string()).collect();
    config["scrape_configs"][0]["static_configs"][0]["targets"] = json!(targets);
    config["global"] = json!({ "scrape_interval": "1s", "evaluation_interval": "1s" });
    config["rule_files"] = json!([super::alerts::rules()]);
    let file = cluster.directory().join("prometheus.yml");
    std::fs::write(&file, config.to_string()).unwrap();

    let address = SocketAddr::new(cluster.node(1).http_address.ip(), 9090);
    let mut command = bound_to_this_thread("prometheus".as_ref());
    command.arg(format!("--config.file={}", file.display()));
    command.arg(format!("--storage.tsdb.path={}", cluster.directory().join("prometheus").display()));
    command.arg(format!("--web.listen-address={address}"));
    let mut prometheus = Process::start(command, &cluster.directory().join("prometheus.log"));

    let client = cluster.client(wait::TIMEOUT);
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let query = target["expr"].as_str().unwrap();
        let selects_one_cluster = query.matches("job=\"$job\",namespace=\"$namespace\"").count();
        assert_eq!(selects_one_cluster, query.matches("d_engine_").count(), "{query} adds up clusters");
        let query = query.replace("$job", "d-engine").replace("$namespace", "").replace("$__rate_interval", "1m");
        // A panel may leave out what does not happen; the query without this condition must have an answer.
        let query = query.trim_end_matches(" > 0").to_owned();
        wait::until(&format!("an answer to {query}"), wait::TIMEOUT, || {
            assert!(prometheus.ended().is_none(), "{}", prometheus.output());
            let (client, query) = (&client, &query);
            async move {
                // A successful write and a refused one.
                client.put("key", "value").await.unwrap();
                client.put("", "a key has at least a byte").await.unwrap_err();
                let asked = ["query", "instant", &format!("http://{address}"), query].map(str::to_owned);
                let answer = Command::new("promtool").args(asked).output().unwrap();
                (answer.status.success() && !answer.stdout.trim_ascii().is_empty()).then_some(())
            }
        })
        .await;
    }
    let (_, rules) = http::get(address, "/api/v1/rules").await.unwrap();
    assert!(rules.contains("\"health\":\"ok\"") && !rules.contains("\"health\":\"err\""), "{rules}");
}
