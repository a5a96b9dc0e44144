//! Tests that the effective values are shown with their sources, and can be loaded again unchanged.

use super::*;

fn value_and_source(config: &RaftNodeConfig, key: &str) -> (String, String) {
    let setting = config.settings().into_iter().find(|setting| setting.key == key).unwrap();
    (setting.value.unwrap_or_default(), setting.source)
}

#[test]
fn every_value_is_told_with_its_source() {
    let variables = [("D_ENGINE__CLUSTER__NODE_ID", "3"), ("D_ENGINE__RAFT__ELECTION", "{ heartbeat_interval = 20 }")];
    let config = with_variables(THREE_NODES, &variables).unwrap();
    let config = config.with_setting("--data-dir", "cluster.db_root_dir", "/data").unwrap().validate().unwrap();
    for (key, value, source) in [
        ("cluster.node_id", "3", "D_ENGINE__CLUSTER__NODE_ID"),
        ("cluster.db_root_dir", "\"/data\"", "--data-dir"),
        ("cluster.advertise_address", "\"[::1]:9083\"", "follows from cluster.initial_cluster"),
        ("raft.election.heartbeat_interval", "20", "D_ENGINE__RAFT__ELECTION"),
        ("raft.election.election_timeout_min", "250", "default"),
        ("monitoring.listen_address", "", "default"),
    ] {
        assert_eq!(value_and_source(&config, key), (value.to_owned(), source.to_owned()), "{key}");
    }
    assert!(value_and_source(&config, "cluster.log_dir").1.ends_with("n1.toml:12"));
}

#[test]
fn settings_in_force_can_be_loaded_again_as_shown() {
    let text =
        format!("{THREE_NODES}\n[raft.persistence]\nflush_policy = {{ Batch = {{ threshold = 3, interval_ms = 4 }} }}");
    for config in [RaftNodeConfig::default().validate().unwrap(), load(&text).unwrap()] {
        let values = |config: &RaftNodeConfig| {
            config.settings().into_iter().map(|setting| (setting.key, setting.value)).collect::<Vec<_>>()
        };
        let file: String =
            values(&config).into_iter().filter_map(|(key, value)| Some(format!("{key} = {}\n", value?))).collect();
        assert_eq!(values(&load(&file).unwrap()), values(&config));
    }
}

#[test]
fn a_password_is_not_told() {
    let config = load("[cluster]\napplication_address = \"db://ops:hunter2@host/a\"").unwrap();
    assert_eq!(value_and_source(&config, "cluster.application_address").0, "\"db://ops:***@host/a\"");
}

#[test]
fn invisible_characters_in_a_setting_are_shown_escaped_and_load_again() {
    let config = RaftNodeConfig::dev("/data/a\u{a0}b\u{1}\"c\\").validate().unwrap();
    let shown = value_and_source(&config, "cluster.db_root_dir").0;
    assert_eq!(shown, r#""/data/a\U000000A0b\U00000001\"c\\""#);
    assert_eq!(
        load(&format!("[cluster]\ndb_root_dir = {shown}")).unwrap().cluster.db_root_dir,
        config.cluster.db_root_dir
    );
}

#[test]
fn the_summary_says_what_runs_where_and_by_what() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("db");
    let config = load("# nothing yet\n[cluster]\n").unwrap();
    assert!(config.warnings.iter().any(|warning| warning.contains("n1.toml sets no key")), "{:?}", config.warnings);
    let config = config.with_setting("--data-dir", "cluster.db_root_dir", data.to_str().unwrap()).unwrap();
    let summary = config.summary();
    for part in
        ["node 1 starts as a single-node cluster", data.to_str().unwrap(), "127.0.0.1:9081", "n1.toml, --data-dir"]
    {
        assert!(summary.contains(part), "{part}: {summary}");
    }
    std::fs::create_dir_all(data.join(crate::storage::layout::LOG_DIRECTORY)).unwrap();
    assert!(config.summary().starts_with("node 1 resumes"), "{}", config.summary());
}
