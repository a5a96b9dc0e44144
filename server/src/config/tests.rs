//! Tests that the documented examples are accepted, and that every error names its location and the valid values.

mod effective;
mod typed;

use std::time::Duration;

use super::*;
use crate::config::consensus::{Persistence, Timings};
use crate::limits;

const THREE_NODES: &str = r#"
[cluster]
node_id = 2
listen_address = "0.0.0.0:9082"
initial_cluster = [
    { id = 1, address = "10.0.0.1:9081", role = 1, status = 2 },
    { id = 2, address = "node2.example.org:9082", role = "Follower", status = "active" },
    { id = 3, address = "[::1]:9083" },
    { id = 4, address = "10.0.0.4:9084", role = 4, status = 3 },
]
db_root_dir = "./db/2"
log_dir = "./logs"
"#;

fn with_variables(content: impl AsRef<[u8]>, variables: &[(&str, &str)]) -> Result<RaftNodeConfig, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("n1.toml");
    std::fs::write(&path, content).unwrap();
    let path = (CONFIG_PATH_VARIABLE.to_owned(), path.to_str().unwrap().to_owned());
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    RaftNodeConfig::from_environment(variables.chain([path]))
}

fn load(text: &str) -> Result<RaftNodeConfig, ConfigError> {
    with_variables(text, &[])?.validate()
}

fn by_environment(variables: &[(&str, &str)]) -> Result<RaftNodeConfig, ConfigError> {
    RaftNodeConfig::from_environment(variables.iter().copied())?.validate()
}

fn error_of(text: &str) -> String {
    let error = load(text).map(|_| ()).expect_err(text).to_string();
    let start = error.find("n1.toml").unwrap_or_else(|| panic!("no file in: {error}"));
    error[start..].to_owned()
}

#[track_caller]
fn assert_rejected(text: &str, parts: &[&str]) {
    let error = error_of(text);
    for part in parts {
        assert!(error.contains(part), "`{part}` is missing in: {error}");
    }
}

#[test]
fn the_defaults_are_a_cluster_of_one_node() {
    let config = RaftNodeConfig::default().validate().unwrap();
    assert_eq!(config.cluster.node_id, 1);
    assert_eq!(config.cluster.listen_address.as_deref(), Some("127.0.0.1:9081"));
    assert_eq!(config.cluster.advertise_address.as_deref(), Some("127.0.0.1:9081"));
    assert_eq!(config.cluster.initial_cluster.len(), 1);
    assert_eq!(config.cluster.initial_cluster[0].address, "127.0.0.1:9081");
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn members_are_read_with_roles_and_states_as_words_numbers_or_left_out() {
    let config = load(THREE_NODES).unwrap();
    assert_eq!(config.cluster.node_id, 2);
    assert_eq!(config.cluster.listen_address.as_deref(), Some("0.0.0.0:9082"));
    assert_eq!(config.cluster.advertise_address.as_deref(), Some("node2.example.org:9082"));
    assert_eq!(config.cluster.db_root_dir, PathBuf::from("./db/2"));
    assert_eq!(config.cluster.log_dir, Some(PathBuf::from("./logs")));
    let members: Vec<_> =
        config.cluster.initial_cluster.iter().map(|member| (member.id, member.address.as_str(), member.role)).collect();
    let expected = [
        (1, "10.0.0.1:9081", MemberRole::Voter),
        (2, "node2.example.org:9082", MemberRole::Voter),
        (3, "[::1]:9083", MemberRole::Voter),
        (4, "10.0.0.4:9084", MemberRole::Learner),
    ];
    assert_eq!(members, expected);
    assert!(config.cluster.initial_cluster.iter().all(|member| member.status == MemberStatus::Active));
}

#[test]
fn candidates_and_leaders_of_older_files_are_voters() {
    for role in ["2", "3", "\"candidate\"", "\"LEADER\"", "\"voter\""] {
        let text = format!("[cluster]\ninitial_cluster = [{{ id = 1, address = \"a:1\", role = {role} }}]");
        assert_eq!(load(&text).unwrap().cluster.initial_cluster[0].role, MemberRole::Voter, "{role}");
    }
}

#[test]
fn a_file_that_only_says_how_long_the_lease_is_starts_as_it_is() {
    let config = load("[raft.read_consistency]\nlease_duration_ms = 500").unwrap();
    let milliseconds = Duration::from_millis;
    let expected = Timings {
        lease: milliseconds(500),
        election_min: milliseconds(500),
        election_max: milliseconds(750),
        heartbeat: milliseconds(166),
    };
    assert_eq!(config.raft.timings(), expected);
}

#[test]
fn every_lease_within_bounds_starts_as_it_is() {
    for lease in limits::LEASE_MS_MIN..2000 {
        load(&format!("[raft.read_consistency]\nlease_duration_ms = {lease}")).unwrap();
    }
    load(&format!("[raft.read_consistency]\nlease_duration_ms = {}", limits::RAFT_TIME_MS_MAX)).unwrap();
}

#[test]
fn every_election_timeout_that_stands_alone_and_suits_the_lease_is_accepted() {
    for min in (50..3000).step_by(7) {
        load(&format!("[raft.election]\nelection_timeout_min = {min}")).unwrap();
    }
    for max in (264..3000).step_by(7) {
        load(&format!("[raft.election]\nelection_timeout_max = {max}")).unwrap();
    }
}

#[test]
fn the_sections_of_the_contract_are_accepted_and_mean_what_they_say() {
    let config = load(
        r#"
        [raft.read_consistency]
        default_policy = "LeaseRead"
        lease_duration_ms = 400
        allow_client_override = false
        [raft.persistence]
        strategy = "DiskFirst"
        flush_policy = { Batch = { threshold = 100, interval_ms = 20 } }
        engine = "Segments"
        [raft.election]
        election_timeout_min = 1000
        election_timeout_max = 2000
        heartbeat_interval = 90
        [raft.snapshot]
        enable = false
        [raft.watch]
        enabled = false
        [raft.state_machine.lease]
        enabled = false
        [raft.state_machine]
        check_interval_ms = 7000
        [raft.state_machine.history]
        retention_ms = 5000
        [raft.backpressure]
        max_pending_bytes = 8_388_608
        [store]
        max_bytes = 4_294_967_296
        [network]
        call_timeout_ms = 3000
        connections_max = 100
        streams_per_connection_max = 10
        [tls]
        enabled = false
        [monitoring]
        listen_address = "127.0.0.1:9181"
        otlp_endpoint = "http://collector:4317"
        otlp_sample_ratio = 0.01
        "#,
    )
    .unwrap();
    assert_eq!(config.raft.read_consistency.default_policy, ReadPolicy::LeaseRead);
    assert!(!config.raft.read_consistency.allow_client_override);
    let StateMachineConfig { lease_enabled, history_retention, check_interval, .. } = config.raft.state_machine;
    assert_eq!(check_interval, Duration::from_secs(7));
    assert_eq!((lease_enabled, history_retention), (false, Duration::from_secs(5)));
    let batch = FlushBatch { threshold: 100, interval_ms: 20 };
    assert_eq!(config.raft.persistence.flush_policy, FlushPolicy::Batch(batch));
    assert_eq!(config.raft.persistence.engine, Some(LogEngine::Segments));
    assert!(config.warnings[0].contains("DiskFirst"));
    let timings = config.raft.timings();
    assert_eq!((timings.lease.as_millis(), timings.election_min.as_millis()), (400, 1000));
    assert_eq!((timings.election_max.as_millis(), timings.heartbeat.as_millis()), (2000, 90));
    assert_eq!(config.raft.backpressure.max_pending_bytes, 8 << 20);
    assert_eq!(config.store.max_bytes, 4 << 30);
    assert_eq!(config.network.call_timeout, Duration::from_secs(3));
    assert_eq!((config.network.connections_max, config.network.streams_per_connection_max), (100, 10));
    assert_eq!(config.monitoring.listen_address.as_deref(), Some("127.0.0.1:9181"));
    assert_eq!(config.monitoring.otlp_endpoint.as_deref(), Some("http://collector:4317"));
    assert_eq!(config.monitoring.otlp_sample_ratio.to_string(), "0.01");
}

#[test]
fn a_collector_has_an_address_and_a_share_lies_between_nothing_and_everything() {
    for endpoint in
        ["collector:4317", "https://collector:4317", "http://collector", "http://collector:0", "http://", ""]
    {
        let text = format!("[monitoring]\notlp_endpoint = \"{endpoint}\"");
        assert_rejected(&text, &["n1.toml:2: monitoring.otlp_endpoint", "http://127.0.0.1:4317"]);
    }
    for ratio in ["-0.1", "1.1", "nan", "inf"] {
        assert_rejected(
            &format!("[monitoring]\notlp_sample_ratio = {ratio}"),
            &["monitoring.otlp_sample_ratio", "0.0 to"],
        );
    }
    for ratio in ["0", "1", "0.5"] {
        load(&format!("[monitoring]\notlp_sample_ratio = {ratio}")).unwrap();
    }
}

#[test]
fn a_wildcard_among_the_members_is_advertised_as_loopback_with_a_warning() {
    let config = load(
        "[cluster]\ninitial_cluster = [{ id = 1, address = \"0.0.0.0:9081\" }, { id = 2, address = \"[::]:9082\" }]",
    )
    .unwrap();
    assert_eq!(config.cluster.initial_cluster[0].address, "127.0.0.1:9081");
    assert_eq!(config.cluster.initial_cluster[1].address, "[::1]:9082");
    assert_eq!(config.cluster.listen_address.as_deref(), Some("0.0.0.0:9081"));
    assert_eq!(config.cluster.advertise_address.as_deref(), Some("127.0.0.1:9081"));
    assert!(config.warnings.iter().any(|warning| warning.contains("0.0.0.0:9081") && warning.contains("127.0.0.1")));
}

#[test]
fn a_configuration_can_be_validated_twice() {
    let once = load(THREE_NODES).unwrap();
    let twice = once.clone().validate().unwrap();
    assert_eq!(format!("{:?}", once.cluster), format!("{:?}", twice.cluster));
}

#[test]
fn jwt_authentication_without_audience_or_issuer_causes_a_warning() {
    let warnings = |keys: &str| load(&format!("[access]\n{keys}")).unwrap().warnings.join("\n");
    let neither = warnings("jwt_key_file = 'keys.pem'");
    assert!(neither.contains("access.jwt_audience is not set") && neither.contains("access.jwt_issuer is not set"));
    assert_eq!(warnings("jwt_key_file = 'keys.pem'\njwt_audience = 'a'\njwt_issuer = 'i'"), "");
    assert!(warnings("jwt_issuer = 'i'").contains("no effect without access.jwt_key_file"));
    assert_rejected("[access]\njwt_audience = ' '", &["n1.toml:2: access.jwt_audience", "empty"]);
}

#[test]
fn a_missing_file_is_refused_with_both_names_tried() {
    let error = RaftNodeConfig::default().with_override_config("/nowhere/n1").unwrap_err();
    assert!(matches!(error, ConfigError::NotFound { .. }));
    assert!(error.to_string().contains("/nowhere/n1 or /nowhere/n1.toml"), "{error}");
}

#[test]
fn an_overriding_file_wins_key_by_key_and_the_environment_wins_over_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("override.toml");
    std::fs::write(&path, "[cluster]\nnode_id = 3\ndb_root_dir = \"./other\"").unwrap();
    let variables =
        [("D_ENGINE__CLUSTER__DB_ROOT_DIR", "/data/1"), ("D_ENGINE__RAFT__ELECTION__HEARTBEAT_INTERVAL", "20")];
    let config = with_variables(THREE_NODES, &variables).unwrap();
    assert_eq!(config.cluster.node_id, 2);
    let config = config.with_override_config(&path).unwrap().validate().unwrap();
    assert_eq!(config.cluster.node_id, 3);
    assert_eq!(config.cluster.db_root_dir, PathBuf::from("/data/1"));
    assert_eq!(config.cluster.log_dir, Some(PathBuf::from("./logs")));
    assert_eq!(config.raft.timings().heartbeat, Duration::from_millis(20));
}

#[test]
fn the_environment_alone_can_configure_a_cluster() {
    let config = by_environment(&[
        ("D_ENGINE__CLUSTER__NODE_ID", "2"),
        ("D_ENGINE__CLUSTER__INITIAL_CLUSTER", "1=10.0.0.1:9081,2=10.0.0.2:9081"),
        ("D_ENGINE__CLUSTER__DB_ROOT_DIR", "123"),
        ("D_ENGINE__RAFT__READ_CONSISTENCY__DEFAULT_POLICY", "EventualConsistency"),
    ])
    .unwrap();
    assert_eq!(config.cluster.node_id, 2);
    assert_eq!(config.cluster.listen_address.as_deref(), Some("10.0.0.2:9081"));
    assert_eq!(config.cluster.initial_cluster[0].address, "10.0.0.1:9081");
    assert_eq!(config.cluster.db_root_dir, PathBuf::from("123"));
    assert_eq!(config.raft.read_consistency.default_policy, ReadPolicy::EventualConsistency);
}

#[test]
fn a_flag_wins_over_everything_and_is_named_in_errors() {
    let config = load(THREE_NODES).unwrap().with_setting("--node-id", "cluster.node_id", "9").unwrap();
    assert_eq!(config.cluster.node_id, 9);
    let config = config.with_setting("--node-id", "cluster.node_id", "0").unwrap();
    let error = config.validate().unwrap_err().to_string();
    assert!(error.starts_with("--node-id: cluster.node_id: 0 is not a valid node ID"), "{error}");
}

#[test]
fn an_unknown_key_is_refused_with_line_and_valid_keys() {
    assert_rejected("[cluster]\nnode = 1", &["n1.toml:2", "unknown field `node`", "`node_id`", "`db_root_dir`"]);
    assert_rejected("[clutser]\nnode_id = 1", &["n1.toml:1", "`clutser`", "`cluster`", "`monitoring`"]);
    assert_rejected("[raft.elections]", &["n1.toml:1", "`elections`", "`election`"]);
    assert_rejected("\"cluster.node_id\" = 1", &["n1.toml:1", "unknown field"]);
    assert_rejected("[network]\n\nfast = true", &["n1.toml:3", "`fast`", "`call_timeout_ms`"]);
    assert_rejected(
        "[cluster]\ninitial_cluster = [\n{ id = 1, adress = \"a:1\" }]",
        &["n1.toml:3", "`adress`", "`address`"],
    );
    let policy = "[raft.persistence]\nflush_policy = { Batch = { threshold = 1, interval_ms = 1, more = 1 } }";
    assert_rejected(policy, &["n1.toml:2", "`more`", "`interval_ms`"]);
}

#[test]
fn a_value_of_the_wrong_kind_is_refused_with_line_and_expectation() {
    assert_rejected("[cluster]\nnode_id = \"one\"", &["n1.toml:2", "node_id", "u32"]);
    assert_rejected("cluster = 1", &["n1.toml:1: cluster: expected a table with `node_id`"]);
    assert_rejected("[cluster]\nnode_id = -1", &["n1.toml:2", "u32"]);
    assert_rejected("[raft.read_consistency]\ndefault_policy = \"Fast\"", &["n1.toml:2", "`LeaseRead`"]);
    assert_rejected("[raft.persistence]\nstrategy = \"Never\"", &["n1.toml:2", "`DiskFirst`"]);
    assert_rejected("[raft.persistence]\nengine = \"Paper\"", &["n1.toml:2", "`RocksDB`", "`Segments`"]);
    let role = "[cluster]\ninitial_cluster = [{ id = 1, address = \"a:1\", role = ";
    assert_rejected(&format!("{role}5 }}]"), &["n1.toml:2", "learner"]);
    assert_rejected(&format!("{role}\"boss\" }}]"), &["n1.toml:2", "boss", "learner"]);
    assert_rejected(&format!("{role}1, status = 9 }}]"), &["n1.toml:2", "joining"]);
    assert_rejected("[cluster]\ninitial_cluster = [{ id = 1 }]", &["n1.toml:2", "`address`"]);
    assert_rejected("[cluster\nnode_id = 1", &["n1.toml:1"]);
    assert_rejected("[cluster]\nnode_id = 1\nnode_id = 2", &["n1.toml:3", "duplicate"]);
}

#[test]
fn members_that_cannot_form_a_cluster_are_refused() {
    let members = |list: &str| format!("[cluster]\nnode_id = 2\ninitial_cluster = [{list}]");
    let key = "n1.toml:3: cluster.initial_cluster";
    assert_rejected(&members("{ id = 1, address = \"a:1\" }"), &[key, "node 2", "not a member", "one of 1"]);
    let twice = "{ id = 2, address = \"a:1\" }, { id = 2, address = \"b:1\" }";
    assert_rejected(&members(twice), &[key, "ID 2 is listed twice"]);
    let same = "{ id = 1, address = \"Host:1\" }, { id = 2, address = \"host:1\" }";
    assert_rejected(&members(same), &[key, "members 1 and 2 share the address host:1"]);
    let wildcard = "{ id = 1, address = \"0.0.0.0:1\" }, { id = 2, address = \"127.0.0.1:1\" }";
    assert_rejected(&members(wildcard), &[key, "share the address 127.0.0.1:1"]);
    let zero = "{ id = 0, address = \"a:1\" }, { id = 2, address = \"b:1\" }";
    assert_rejected(&members(zero), &[key, "ID 0", "from 1"]);
    assert_rejected(&members("{ id = 2, address = \"b:1\", role = 4 }"), &[key, "no active member is a voter"]);
}

#[test]
fn a_node_by_itself_may_leave_its_ports_to_the_system_and_is_reached_where_it_listens() {
    let member = "initial_cluster = [{ id = 1, address = \"node1:0\" }]";
    for (text, advertised) in [
        ("[cluster]\nlisten_address = \"127.0.0.1:0\"\n[monitoring]\nlisten_address = \"127.0.0.1:0\"", "127.0.0.1"),
        ("[cluster]\nlisten_address = \"0.0.0.0:0\"\nadvertise_address = \"node1:0\"", "node1"),
        (&format!("[cluster]\nlisten_address = \"0.0.0.0:0\"\n{member}"), "node1"),
        (&format!("[cluster]\n{member}"), "node1"),
        ("[cluster]\nlisten_address = \"[::1]:0\"", "[::1]"),
        // The port that it listens on is known.
        ("[cluster]\nlisten_address = \"[::1]:4100\"\nadvertise_address = \"node1:0\"", "node1"),
    ] {
        let mut config = load(text).unwrap();
        config.set_bound_ports(Some(4100), Some(4200));
        let expected = format!("{advertised}:4100");
        assert_eq!(config.cluster.advertise_address.as_ref(), Some(&expected), "{text}");
        assert_eq!(config.cluster.initial_cluster[0].address, expected, "{text}");
        assert!(config.cluster.listen_address.unwrap().ends_with(":4100"), "{text}");
        assert!(config.monitoring.listen_address.is_none_or(|address| address == "127.0.0.1:4200"), "{text}");
    }
}

#[test]
fn a_name_that_stands_for_loopback_here_is_told_of_if_there_are_other_members() {
    let warning = |members: &str, bound: &str| {
        let config = load(&format!("[cluster]\ninitial_cluster = [{members}]")).unwrap();
        config.loopback_warning(bound.parse().unwrap())
    };
    let own = |host: &str| format!("{{ id = 1, address = \"{host}:9081\" }}");
    let two = |host: &str| format!("{}, {{ id = 2, address = \"node2:9081\" }}", own(host));
    let message = warning(&two("node1"), "127.0.1.1:9081").unwrap();
    for part in ["node1:9081 resolves to 127.0.1.1:9081 here", "cluster.listen_address to 0.0.0.0:9081"] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(warning(&two("node1"), "10.0.0.1:9081"), None);
    assert_eq!(warning(&own("node1"), "127.0.1.1:9081"), None);
    for host in ["127.0.1.1", "localhost", "[::1]"] {
        assert_eq!(warning(&two(host), "127.0.1.1:9081"), None, "{host}");
    }
}

#[test]
fn ports_that_others_must_know_beforehand_are_not_left_to_the_system() {
    let members = |own: &str| {
        format!("initial_cluster = [{{ id = 1, address = \"{own}\" }}, {{ id = 2, address = \"node2:9081\" }}]")
    };
    let several =
        ["port 0 leaves the port to the system", "know each other's ports before they start", "choose a port"];
    for text in [
        format!("[cluster]\n{}", members("node1:0")),
        format!("[cluster]\n{}\nnode_id = 2", members("node1:0")),
        format!("[cluster]\nlisten_address = \"0.0.0.0:0\"\n{}", members("node1:9081")),
    ] {
        assert_rejected(&text, &several);
    }
    let elsewhere = "[cluster]\nlisten_address = \"0.0.0.0:0\"\nadvertise_address = \"node1:9081\"";
    assert_rejected(
        elsewhere,
        &["n1.toml:3: cluster.advertise_address", "will not listen on node1:9081", "port 0 here too"],
    );
}

#[test]
fn bad_numbers_and_addresses_of_the_node_are_refused() {
    assert_rejected("[cluster]\nnode_id = 0", &["n1.toml:2: cluster.node_id", "from 1"]);
    assert_rejected("[cluster]\ndb_root_dir = \"\"", &["n1.toml:2: cluster.db_root_dir", "empty"]);
    for (address, problem) in [
        ("localhost", "no port"),
        (":9081", "no host"),
        ("localhost:", "port from 1 to 65535"),
        ("localhost:70000", "port from 1 to 65535"),
        ("http://localhost:9081", "scheme"),
        ("::1:9081", "brackets"),
        ("[node]:9081", "IPv6"),
        ("a b:9081", "neither a host name nor an IP address"),
    ] {
        for (section, key) in
            [("cluster", "listen_address"), ("cluster", "advertise_address"), ("monitoring", "listen_address")]
        {
            let text = format!("[{section}]\n{key} = \"{address}\"");
            assert_rejected(&text, &[&format!("n1.toml:2: {section}.{key}"), problem, "host:port"]);
        }
        let text = format!("[cluster]\ninitial_cluster = [{{ id = 1, address = \"{address}\" }}]");
        assert_rejected(&text, &["n1.toml:2: cluster.initial_cluster", problem, "host:port"]);
    }
    for monitoring in ["127.0.0.1:9081", "0.0.0.0:9081"] {
        let text =
            format!("[cluster]\nlisten_address = \"127.0.0.1:9081\"\n[monitoring]\nlisten_address = \"{monitoring}\"");
        assert_rejected(&text, &["n1.toml:4: monitoring.listen_address", "a different port"]);
    }
}

#[test]
fn leader_timeout_is_a_second_unless_the_timeouts_are_tuned() {
    for (keys, expected_ms) in [
        ("", 1000),
        ("election.heartbeat_interval = 50", 1000),
        ("election.leader_timeout = 3000", 3000),
        ("election.election_timeout_min = 250", 625),
        ("election.election_timeout_max = 400", 650),
        ("read_consistency.lease_duration_ms = 100", 250),
        ("read_consistency.lease_duration_ms = 300", 1000),
        ("read_consistency.lease_duration_ms = 1000", 2500),
    ] {
        let config = load(&format!("[raft]\n{keys}")).unwrap();
        assert_eq!(config.effective_leader_timeout().as_millis(), expected_ms, "{keys}");
    }
    let too_short = "[raft.election]\nleader_timeout = 624";
    assert_rejected(too_short, &["n1.toml:2: raft.election.leader_timeout", "624 ms", "choose 625"]);
}

#[test]
fn times_that_contradict_each_other_are_refused() {
    let election = |keys: &str| format!("[raft.election]\n{keys}");
    let max = "n1.toml:2: raft.election.election_timeout_max";
    assert_rejected(&election("election_timeout_max = 262"), &[max, "lease of 250 ms", "more than 263"]);
    assert_rejected(&election("election_timeout_max = 263"), &[max]);
    load(&election("election_timeout_max = 264")).unwrap();
    let equal = election("election_timeout_max = 400\nelection_timeout_min = 400");
    assert_rejected(&equal, &["n1.toml:3: raft.election.election_timeout_min", "less than 400"]);
    // The message names the value that the user set, not a derived one, and the value that it proposes is valid.
    let min = "n1.toml:2: raft.election.election_timeout_min";
    assert_rejected(&election("election_timeout_min = 80001"), &[min, "80001 ms", "choose 30 to 80000"]);
    load(&election("election_timeout_min = 80000")).unwrap();
    assert_rejected(&election("election_timeout_min = 29"), &[min, "29 ms", "choose 30 to"]);
    load(&election("election_timeout_min = 30")).unwrap();
    assert_rejected(&election("election_timeout_max = 240"), &[max, "240 ms", "more than 263"]);
    let heartbeat = "n1.toml:2: raft.election.heartbeat_interval";
    assert_rejected(&election("heartbeat_interval = 84"), &[heartbeat, "at most 83"]);
    load(&election("heartbeat_interval = 83")).unwrap();
    assert_rejected(&election("heartbeat_interval = 9"), &[heartbeat, "out of range"]);
    let lease = |ms: u64| format!("[raft.read_consistency]\nlease_duration_ms = {ms}");
    for ms in [0, 49, 60_001] {
        assert_rejected(&lease(ms), &["n1.toml:2: raft.read_consistency.lease_duration_ms", "choose 50 to 60000"]);
    }
}

#[test]
fn bounds_that_would_let_nothing_through_are_refused() {
    assert_rejected(
        "[raft.backpressure]\nmax_pending_bytes = 1000",
        &["n1.toml:2: raft.backpressure.max_pending_bytes", "or more"],
    );
    assert_rejected("[network]\ncall_timeout_ms = 0", &["n1.toml:2: network.call_timeout_ms", "choose 1 to 60000"]);
    let retention = |value: &str| format!("[raft.state_machine.history]\nretention_ms = {value}");
    assert_rejected(&retention("999"), &["n1.toml:2: raft.state_machine.history.retention_ms", "1000 to", "or 0"]);
    assert_rejected(&retention("31536000001"), &["raft.state_machine.history.retention_ms", "31536000000"]);
    assert_rejected(
        "[raft.state_machine]\ncheck_interval_ms = 99",
        &["raft.state_machine.check_interval_ms", "100 or more"],
    );
    assert!(load(&retention("0")).unwrap().raft.state_machine.history_retention.is_zero());
    assert_rejected("[network]\nconnections_max = 0", &["n1.toml:2: network.connections_max", "1 or more"]);
    assert_rejected("[network]\nstreams_per_connection_max = 0", &["network.streams_per_connection_max", "1 or more"]);
    assert_rejected(
        "[network]\nstreams_per_connection_max = 100000",
        &["network.streams_per_connection_max", "1 to 65536"],
    );
    let batch = "[raft.persistence]\nflush_policy = { Batch = { threshold = 0, interval_ms = 20 } }";
    assert_rejected(batch, &["n1.toml:2: raft.persistence.flush_policy", "1 or more"]);
    for batch in ["threshold = 1, interval_ms = 60001", "threshold = 1000001, interval_ms = 1"] {
        let batch = format!("[raft.persistence]\nflush_policy = {{ Batch = {{ {batch} }} }}");
        assert_rejected(&batch, &["n1.toml:2: raft.persistence.flush_policy", "at most 1000000", "60000"]);
    }
}

#[test]
fn the_durability_promise_follows_from_strategy_and_flush_policy() {
    let durability = |text: &str| load(&format!("[raft.persistence]\n{text}")).unwrap().raft.persistence.durability();
    assert_eq!(durability(""), Persistence::DiskFirst);
    let at_once = Persistence::MemFirst { entries: 1, interval: Duration::ZERO };
    assert_eq!(durability("strategy = \"MemFirst\""), at_once);
    let batch = "strategy = \"MemFirst\"\nflush_policy = { Batch = { threshold = 1000, interval_ms = 100 } }";
    assert_eq!(durability(batch), Persistence::MemFirst { entries: 1000, interval: Duration::from_millis(100) });
    assert!(load(&format!("[raft.persistence]\n{batch}")).unwrap().warnings.is_empty());
}

#[test]
fn keys_of_tls_go_together() {
    const ALONE: &str = "[tls]\ncert_file = \"n1.pem\"\nkey_file = \"n1.key\"\n";
    let three = "[cluster]\ninitial_cluster = [{ id = 1, address = \"a:1\" }, { id = 2, address = \"b:1\" }]\n";
    for (text, words) in [
        ("[tls]\nkey_file = \"n1.key\"".to_owned(), ["tls.key_file", "tls.cert_file"]),
        ("[tls]\nallow_plain = true".to_owned(), ["tls.allow_plain", "tls.cert_file"]),
        ("[tls]\nenabled = true".to_owned(), ["tls.cert_file", "no certificate"]),
        ("[tls]\ncert_file = \"n1.pem\"".to_owned(), ["tls.key_file", "private key"]),
        (format!("{ALONE}client_auth = \"optional\""), ["tls.client_ca_file", "no CA to verify"]),
        (format!("{ALONE}client_ca_file = \"ca\"\nclient_auth = \"none\""), ["tls.client_auth", "without effect"]),
        (format!("{ALONE}client_auth = \"maybe\""), ["client_auth", "required"]),
        (format!("{ALONE}access_file = \"access.toml\""), ["tls.client_ca_file", "tls.access_file"]),
        (format!("{ALONE}peer_name = \"peer\""), ["tls.peer_ca_file", "CA"]),
        (format!("{ALONE}peer_ca_file = \"ca\""), ["tls.peer_name", "DNS name"]),
        (format!("{ALONE}peer_ca_file = \"ca\"\npeer_name = \"10.0.0.1\""), ["tls.peer_name", "not a DNS name"]),
        (format!("{ALONE}reload_interval_ms = 99"), ["tls.reload_interval_ms", "100 to"]),
        (format!("{three}{ALONE}"), ["tls.peer_ca_file", "CA"]),
    ] {
        assert_rejected(&text, &words);
    }
    let off = load(&format!("{ALONE}enabled = false\nclient_auth = \"required\"")).unwrap();
    assert!(!off.tls.is_on());
    assert_eq!(load(ALONE).unwrap().tls.client_auth(), ClientAuth::None);
    let with_ca = load(&format!("{ALONE}client_ca_file = \"ca\"")).unwrap();
    assert_eq!((with_ca.tls.is_on(), with_ca.tls.client_auth()), (true, ClientAuth::Required));
}
