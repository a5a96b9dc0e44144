use std::collections::BTreeSet;
use std::time::Duration;

use d_engine_proto::{NodeId, Revision};

use super::events::MEMBERSHIP_CHANGES;
use super::scrape::{open_files, resident_memory_bytes};
use super::*;

fn scrape(metrics: &Metrics) -> String {
    let gauges = ScrapeGauges { revision: Revision(42), keys: 7, store_bytes: 800, ..ScrapeGauges::default() };
    metrics.encode(&ScrapeGauges { store_bytes_max: 1000, ..gauges }).unwrap()
}

#[test]
fn the_load_has_the_calls_that_read_and_write_keys_with_their_time() {
    let metrics = Metrics::new();
    metrics.request("Kv/Put", "Ok", Duration::from_millis(3));
    metrics.request("Kv/Txn", "NotLeader", Duration::from_millis(2));
    metrics.requests("Kv/Get", "Ok", Duration::from_millis(1), 4);
    metrics.request("Cluster/Status", "Ok", Duration::from_millis(9));
    let load = metrics.load(&ScrapeGauges::default(), &["Kv/Get"], &["Kv/Put", "Kv/Txn"]);
    assert_eq!((load.writes, load.write_time_us, load.reads, load.read_time_us), (2, 5000, 4, 4000));
}

#[test]
fn recorded_metrics_are_exported() {
    let metrics = Metrics::new();
    metrics.request("Kv/Put", "Ok", Duration::from_millis(3));
    metrics.request("Kv/Put", "NotLeader", Duration::from_millis(3));
    metrics.raft_role(9, true);
    metrics.leader_changed();
    metrics.batch(100);
    metrics.log_write(Duration::from_millis(1));
    let text = scrape(&metrics);
    for line in [
        "d_engine_requests_total{method=\"Kv/Put\",code=\"Ok\"} 1",
        "d_engine_requests_total{method=\"Kv/Put\",code=\"NotLeader\"} 1",
        "d_engine_request_duration_seconds_count{method=\"Kv/Put\"} 2",
        "d_engine_raft_term 9",
        "d_engine_raft_is_leader 1",
        "d_engine_leader_changes_total 1",
        "d_engine_batch_commands_bucket{le=\"128.0\"} 1",
        "d_engine_batch_commands_bucket{le=\"64.0\"} 0",
        "d_engine_log_write_duration_seconds_count 1",
        "d_engine_store_revision 42",
        "d_engine_store_keys 7",
        "d_engine_store_bytes 800",
        "d_engine_store_max_bytes 1000",
    ] {
        assert!(text.lines().any(|found| found == line), "`{line}` is missing in\n{text}");
    }
}

/// `increase()` compares a counter with its earlier value, so it does not see the first event of a series.
#[test]
fn every_counter_is_at_zero_before_its_first_event() {
    let metrics = Metrics::new();
    metrics.create_request_series(&["Kv/Put"]);
    metrics.create_check_series();
    let before = scrape(&metrics);
    for code in ["Ok", "Internal", "unknown"] {
        metrics.request("Kv/Put", code, Duration::from_millis(3));
        metrics.request("unknown", code, Duration::from_millis(3));
    }
    for change in MEMBERSHIP_CHANGES {
        ChangeOutcome::ALL.into_iter().for_each(|outcome| metrics.membership_change(change, outcome));
    }
    CheckOutcome::ALL.iter().for_each(|outcome| metrics.state_checked(*outcome, 0));
    metrics.leadership_transfer(true);
    metrics.leadership_transfer(false);
    let after = scrape(&metrics);
    let series = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.filter_map(|line| Some(line.rsplit_once(' ')?.0.to_owned())).collect()
    };
    assert_eq!(series(&after), series(&before));
    assert!(before.contains("d_engine_requests_total{method=\"Kv/Put\",code=\"Internal\"} 0"), "{before}");
}

#[test]
fn the_lag_of_a_member_is_shown_while_this_node_follows_it() {
    let metrics = Metrics::new();
    let lags = |lags: &[(u32, u64)]| {
        let lags: Vec<_> = lags.iter().map(|(id, lag)| (NodeId(*id), *lag)).collect();
        let text = metrics.encode(&ScrapeGauges { voters: 2, learners: 1, lags, ..ScrapeGauges::default() }).unwrap();
        for line in ["d_engine_members{role=\"voter\"} 2", "d_engine_members{role=\"learner\"} 1"] {
            assert!(text.lines().any(|found| found == line), "`{line}` is missing in\n{text}");
        }
        let shown = text.lines().filter(|line| line.starts_with("d_engine_member_lag_entries{"));
        shown.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let both = ["d_engine_member_lag_entries{member=\"2\"} 7", "d_engine_member_lag_entries{member=\"3\"} 0"];
    assert_eq!(lags(&[(2, 7), (3, 0)]), both.map(str::to_owned).into());
    assert_eq!(lags(&[(2, 7)]), both[..1].iter().map(|line| (*line).to_owned()).collect());
    assert_eq!(lags(&[]), BTreeSet::new(), "it leads no more");
}

#[cfg(target_os = "linux")]
#[test]
fn the_process_is_measured() {
    assert!(resident_memory_bytes().unwrap() > 100_000);
    assert!(open_files().unwrap() >= 3);
}

#[test]
fn the_document_lists_exactly_the_metrics_there_are() {
    let metrics = Metrics::new();
    metrics.create_request_series(&["Kv/Put"]);
    metrics.create_check_series();
    metrics.tls_reload_failing("certificates", false);
    metrics.set_alarm("storage_quota", false);
    let gauges = ScrapeGauges { cluster_id: Some(1), lags: vec![(NodeId(2), 0)], ..ScrapeGauges::default() };
    let text = metrics.encode(&gauges).unwrap();
    let counters = |kind: &str| if kind == "counter" { "_total" } else { "" };
    let registered: BTreeSet<String> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .map(|(name, kind)| format!("{name}{} {kind}", counters(kind)))
        .collect();
    let document = std::fs::read_to_string("../docs/reference/metrics.md").unwrap();
    let documented: BTreeSet<String> = document
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
        .filter(|line| !line.starts_with("d_engine_client_"))
        .map(|line| {
            let mut cells = line.split('|').map(str::trim);
            let (name, kind) = (cells.next().unwrap(), cells.next().unwrap());
            let name = name.split(['`', '{']).next().unwrap();
            format!("{name} {kind}")
        })
        .collect();
    assert_eq!(registered, documented);
    assert!(registered.len() > 10);
}
