//! Tests input as users save and type it: a variant spelling is accepted, or the error names the cause.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use super::*;

#[test]
fn a_file_means_the_same_in_every_encoding_that_editors_mark() {
    let text = THREE_NODES.replace("./db/2", "./dätä");
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> { format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect() };
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    for content in [windows, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        let config = with_variables(content, &[]).unwrap().validate().unwrap();
        assert_eq!((config.cluster.node_id, config.cluster.db_root_dir), (2, PathBuf::from("./dätä")));
    }
    let error = with_variables(b"[cluster]\ndb_root_dir = \"d\xE4t\xE4\"", &[]).unwrap_err().to_string();
    assert!(error.contains("n1.toml: line 2 is not valid UTF-8; save the file as UTF-8"), "{error}");
}

#[test]
fn syntax_error_names_the_key_and_its_cause() {
    for (line, cause) in [
        ("db_root_dir =\u{a0}\"x\"", r"unexpected '\u{a0}'"),
        ("db_root_dir\u{a0}= \"x\"", r"unexpected '\u{a0}'"),
        ("node_id = 2\u{a0}", r"unexpected '\u{a0}'"),
        ("  db_root_dir = “x”", "unexpected '“'"),
        ("\u{200b}node_id = 2", r"unexpected '\u{200b}'"),
        ("node_id ＝ 2", "unexpected '＝'"),
        ("\"node_id\u{a0}\" = 2", r"unknown field `node_id\u{a0}`"),
        ("db_root_dir = \"x\u{200b}\"", r"`x\u{200b}` begins or ends with an invisible character"),
        ("node_id = 500ms", "a number has no unit"),
        ("listen_address = 127.0.0.1:9081 # here", "text needs quotes"),
        ("listen_address = localhost:9081", "listen_address: string values must be quoted"),
        ("listen_address = [::1]:9081", "text needs quotes"),
        ("initial_cluster = [{ id = 1, address = 10.0.0.1:9081 }]", "text needs quotes"),
        ("db_root_dir = ./db", "text needs quotes"),
        ("auto_node_id = True", "auto_node_id: invalid boolean, expected `true`"),
    ] {
        assert_rejected(&format!("[cluster]\n{line}"), &["n1.toml:2", cause]);
    }
}

#[test]
fn a_time_with_its_unit_is_told_that_the_unit_is_in_the_way() {
    let hint = "a plain number, without a unit";
    assert_rejected("[raft.election]\nheartbeat_interval = \"50ms\"", &["n1.toml:2", "\"50ms\"", hint]);
    for value in ["5s", "'5s'"] {
        let error = by_environment(&[("D_ENGINE__NETWORK__CALL_TIMEOUT_MS", value)]).unwrap_err().to_string();
        assert!(error.contains("network.call_timeout_ms") && error.contains(hint), "{error}");
    }
}

#[test]
fn white_space_around_a_value_is_no_part_of_it() {
    let text = "[cluster]\ndb_root_dir = \"data \"\nlisten_address = \" a:1\\r\"\napplication_address = \"x\\n\"\n\
        initial_cluster = [{ id = 1, address = \"a:1\\t\", role = \" Voter\" }]\n";
    let config = load(text).unwrap();
    assert_eq!(config.cluster.db_root_dir, PathBuf::from("data"));
    assert_eq!(config.cluster.listen_address.as_deref(), Some("a:1"));
    assert_eq!(config.cluster.application_address, "x");
    assert_eq!(config.cluster.initial_cluster[0].address, "a:1");

    let config = by_environment(&[
        ("D_ENGINE__CLUSTER__NODE_ID", "2\r"),
        ("D_ENGINE__CLUSTER__DB_ROOT_DIR", "/data/2\r"),
        ("D_ENGINE__CLUSTER__INITIAL_CLUSTER", " 1=a:1, 2 = b:1 ,\r"),
        ("D_ENGINE__RAFT__READ_CONSISTENCY__DEFAULT_POLICY", "LeaseRead\u{a0}"),
    ])
    .unwrap();
    assert_eq!((config.cluster.node_id, config.cluster.db_root_dir), (2, PathBuf::from("/data/2")));
    assert_eq!(config.cluster.initial_cluster[1].address, "b:1");
    assert_eq!(config.raft.read_consistency.default_policy, ReadPolicy::LeaseRead);
    let spaces = by_environment(&[("D_ENGINE__CLUSTER__INITIAL_CLUSTER", "1=a:1 2=b:1")]).unwrap();
    assert_eq!(spaces.cluster.initial_cluster[1].address, "b:1");
}

#[test]
fn keywords_are_read_in_any_letter_case_and_others_are_told_what_is_valid() {
    let text = "[cluster]\ninitial_cluster = [{ id = 1, address = \"a:1\", role = \" FOLLOWER\", status = \"Active \" }]\n\
        [raft.read_consistency]\ndefault_policy = \"leaseread\"\n\
        [raft.persistence]\nstrategy = \"memfirst \"\nengine = \"rocksdb\"\n\
        flush_policy = { batch = { threshold = 3, interval_ms = 4 } }\n\
        [tls]\nenabled = false\nclient_auth = \"Optional\"\n";
    let config = load(text).unwrap();
    assert_eq!(config.raft.read_consistency.default_policy, ReadPolicy::LeaseRead);
    let PersistenceConfig { strategy, flush_policy, engine } = config.raft.persistence;
    assert_eq!((strategy, engine), (PersistenceStrategy::MemFirst, Some(LogEngine::RocksDb)));
    assert_eq!(flush_policy, FlushPolicy::Batch(FlushBatch { threshold: 3, interval_ms: 4 }));
    assert_eq!(config.tls.client_auth, Some(ClientAuth::Optional));

    let variables = [
        ("D_ENGINE__RAFT__PERSISTENCE__STRATEGY", " diskfirst\r"),
        ("D_ENGINE__RAFT__PERSISTENCE__FLUSH_POLICY", "IMMEDIATE"),
        ("D_ENGINE__RAFT__READ_CONSISTENCY__DEFAULT_POLICY", "'eventualconsistency'"),
    ];
    assert_eq!(
        by_environment(&variables).unwrap().raft.read_consistency.default_policy,
        ReadPolicy::EventualConsistency
    );

    for (section, line, valid) in [
        ("raft.persistence", "strategy = \"Disk\"", "expected `DiskFirst` or `MemFirst`"),
        ("raft.persistence", "flush_policy = \"never\"", "expected `Immediate` or `Batch`"),
        ("raft.persistence", "engine = \"sled\"", "expected `RocksDB` or `Segments`"),
        ("raft.persistence", "strategy = 1", "DiskFirst"),
        ("raft.read_consistency", "default_policy = \"Linearizable\"", "LinearizableRead"),
        ("tls", "client_auth = true", "none"),
    ] {
        let key = line.split(' ').next().unwrap();
        assert_rejected(&format!("[{section}]\n{line}"), &[&format!("n1.toml:2: {section}.{key}: "), valid]);
    }
}

#[test]
fn variables_may_keep_the_quotes_and_the_letters_of_where_they_come_from() {
    let config = by_environment(&[
        ("D_ENGINE__CLUSTER__NODE_ID", "\"7\""),
        ("d_engine__cluster__db_root_dir", "'/data/7'"),
        ("D_ENGINE__Raft__Watch__Enabled", "False"),
    ])
    .unwrap();
    assert_eq!((config.cluster.node_id, config.cluster.db_root_dir), (7, PathBuf::from("/data/7")));
    assert!(!config.raft.watch.enabled);
}

#[test]
fn a_variable_that_cannot_be_followed_is_named() {
    for (name, value, part) in [
        ("D_ENGINE__CLUSTER__NODE", "2", "node_id"),
        ("D_ENGINE__CLUSTER__NODE_ID", "two", "u32"),
        ("D_ENGINE__CLUSTER__INITIAL_CLUSTER", "10.0.0.1:9081", "1=10.0.0.1:9081"),
        ("D_ENGINE__CLUSTER__NODE_ID", "", "the value is empty"),
        ("D_ENGINE__CLUSTER__LISTEN_ADDRESS", " ", "the address is empty"),
        ("D_ENGINE__CLUSTER__INITIAL_CLUSTER", ",", "1=10.0.0.1:9081"),
        ("D_ENGINE__CLUSTER__DB_ROOT_DIR", "~/data", "write the whole path"),
    ] {
        let error = by_environment(&[(name, value)]).unwrap_err().to_string();
        assert!(error.starts_with(name) && error.contains(part), "{error}");
    }
    let name = "D_ENGINE__CLUSTER__DB_ROOT_DIR";
    let latin = [(OsStr::new(name), OsStr::from_bytes(b"/d\xE4ta"))];
    let error = RaftNodeConfig::from_environment(latin.into_iter()).unwrap_err().to_string();
    assert!(error.starts_with(name) && error.contains("not UTF-8"), "{error}");
}

#[test]
fn a_variable_with_too_few_underscores_is_told_of() {
    let variables =
        [("D_ENGINE_CLUSTER_NODE_ID", "2"), ("D_ENGINE_PORT", "tcp://10.0.0.1:9081"), ("D_ENGINE_LOG", "info")];
    let config = by_environment(&variables).unwrap();
    assert_eq!(config.cluster.node_id, 1);
    assert_eq!(config.warnings.len(), 1, "{:?}", config.warnings);
    assert!(config.warnings[0].contains("D_ENGINE__CLUSTER__NODE_ID"), "{:?}", config.warnings);
}

#[test]
fn a_path_may_leave_out_its_extension_and_a_directory_is_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path().join("n7"), directory.path().join("n7.toml"));
    let load = || RaftNodeConfig::default().with_override_config(&path);
    std::fs::write(&file, "[cluster]\nnode_id = 7").unwrap();
    assert_eq!(load().unwrap().cluster.node_id, 7);
    std::fs::create_dir(&path).unwrap();
    assert_eq!(load().unwrap().cluster.node_id, 7);
    std::fs::remove_file(&file).unwrap();
    assert!(matches!(load().unwrap_err(), ConfigError::Unreadable { .. }));
}

#[test]
fn no_log_directory_is_none() {
    assert_eq!(load("[cluster]\nlog_dir = \"\"").unwrap().cluster.log_dir, None);
    assert_rejected("[tls]\ncert_file = \"\"", &["n1.toml:2: tls.cert_file", "the path is empty"]);
}

#[test]
fn a_message_repeats_no_secret() {
    for text in [
        "[cluster]\npassword = \"hunter2\"",
        "[cluster]\npassword = hunter2",
        "[cluster]\nadvertise_address = \"http://ops:hunter2@host:1\"",
        "[monitoring]\notlp_endpoint = \"http://ops:hunter2@host:1\"",
        "[monitoring]\notlp_endpoint = \"http://host:1/?token=hunter2\"",
        "[cluster]\nlisten_address = \"ops:hunter2@host:1\"",
        "[cluster]\nlisten_address = ops:hunter2@host:1",
        "[cluster]\ninitial_cluster = \"ops:hunter2@host:1\"",
        "[tls]\nkey_file = \"\"\"-----BEGIN PRIVATE KEY-----\nhunter2\"\"\"",
    ] {
        let error = error_of(text);
        assert!(!error.contains("hunter2"), "{error}");
    }
    let error = by_environment(&[("D_ENGINE__TLS__PASSWORD", "hunter2")]).unwrap_err().to_string();
    assert!(!error.contains("hunter2") && error.contains("`password`"), "{error}");
    let error = by_environment(&[("D_ENGINE__CLUSTER__INITIAL_CLUSTER", "ops:hunter2@a:1")]).unwrap_err().to_string();
    assert!(!error.contains("hunter2") && error.contains("a:1"), "{error}");
}
