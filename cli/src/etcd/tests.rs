//! Tests of how etcd's settings are translated, and of which settings prevent the start.

use super::*;

const TLS: &str = "--listen-client-urls=https://10.0.0.2:2379 --cert-file=s.crt --key-file=s.key";
const PEER_AUTO_TLS: &str = "--listen-peer-urls=https://127.0.0.1:2380 --peer-auto-tls";

/// The command line of a control plane node that has joined, as kubeadm writes it.
const KUBEADM: &str = "--advertise-client-urls=https://10.0.0.2:2379 --cert-file=/pki/server.crt \
    --client-cert-auth=true --data-dir=/nonexistent/etcd --feature-gates=InitialCorruptCheck=true \
    --initial-advertise-peer-urls=https://10.0.0.2:2380 \
    --initial-cluster=cp2=https://10.0.0.2:2380,cp1=https://10.0.0.1:2380 --initial-cluster-state=existing \
    --key-file=/pki/server.key --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.2:2379 \
    --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.2:2380 --name=cp2 \
    --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true --peer-key-file=/pki/peer.key \
    --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 --trusted-ca-file=/pki/ca.crt \
    --watch-progress-notify-interval=5s";

/// Words that begin with `ETCD_` are variables, and the others arguments.
fn translated_onto(base: RaftNodeConfig, line: &str) -> Result<RaftNodeConfig, String> {
    let (variables, arguments): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(str::to_owned).partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().map(|variable| variable.split_once('=').unwrap());
    let variables: Vec<_> = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let settings = Settings::read(&arguments, &variables);
    settings.and_then(|(_, settings)| translate::translate(&settings, base)).map_err(|error| error.to_string())
}

fn translated(line: &str) -> Result<RaftNodeConfig, String> {
    translated_onto(RaftNodeConfig::default(), line)
}

#[track_caller]
fn assert_keys(config: &RaftNodeConfig, expected: &[(&str, &str)]) {
    let settings = config.settings();
    for (key, value) in expected {
        let setting = settings.iter().find(|setting| setting.key == *key).unwrap();
        assert_eq!(setting.value.as_deref().unwrap_or("unset"), *value, "{key}");
    }
}

fn members(config: &RaftNodeConfig) -> Vec<(u32, &str)> {
    config.cluster.initial_cluster.iter().map(|member| (member.id, member.address.as_str())).collect()
}

#[test]
fn kubeadm_command_line_is_translated() {
    let config = translated(KUBEADM).unwrap();
    assert_eq!(members(&config), [(1, "10.0.0.1:2380"), (2, "10.0.0.2:2380")]);
    assert_keys(
        &config,
        &[
            ("cluster.node_id", "2"),
            ("cluster.name", r#""cp2""#),
            ("cluster.initial_cluster_state", r#""existing""#),
            ("cluster.listen_address", r#""127.0.0.1:2379""#),
            ("cluster.extra_listen_addresses", r#"["10.0.0.2:2379"]"#),
            ("cluster.advertise_address", r#""10.0.0.2:2379""#),
            ("peer.listen_addresses", r#"["10.0.0.2:2380"]"#),
            ("peer.cert_file", r#""/pki/peer.crt""#),
            ("tls.client_auth", r#""required""#),
            ("tls.client_identity", r#""common_name""#),
            ("tls.peer_ca_file", "unset"),
            ("monitoring.listen_address", r#""127.0.0.1:2381""#),
            ("etcd.progress_interval_ms", "5000"),
        ],
    );
    assert_eq!(config.warnings, ["ignoring --feature-gates, which has no effect in d-engine"]);
    assert_eq!(config.origin("peer.ca_file"), "--peer-trusted-ca-file: peer.ca_file");
}

#[test]
fn defaults_are_those_of_etcd_unless_d_engine_settings_replace_them() {
    const RETENTION: &str = "raft.state_machine.history.retention_ms";
    assert_keys(
        &translated("").unwrap(),
        &[
            ("cluster.db_root_dir", r#""default.etcd""#),
            ("cluster.listen_address", r#""127.0.0.1:2379""#),
            ("cluster.advertise_urls", r#"["http://localhost:2379"]"#),
            (RETENTION, "0"),
            ("store.max_bytes", "2147483648"),
            ("etcd.txn_operations_max", "128"),
            ("monitoring.etcd_metrics", "true"),
        ],
    );
    let base = || RaftNodeConfig::default().with_setting("D_ENGINE__", RETENTION, "5000").unwrap();
    assert_keys(&translated_onto(base(), "").unwrap(), &[(RETENTION, "5000")]);
    assert_keys(&translated_onto(base(), "--auto-compaction-retention 2").unwrap(), &[(RETENTION, "7200000")]);
}

#[test]
fn values_keep_their_meaning_in_etcd() {
    for (line, key, value) in [
        ("-auto-compaction-retention 30m", "raft.state_machine.history.retention_ms", "1800000"),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            "raft.state_machine.history.retained_revisions",
            "1000",
        ),
        ("--auth-token=jwt,pub-key=a.pem,ttl=5m --allow-tokens-without-ttl", "access.jwt_key_file", r#""a.pem""#),
        ("--auth-token=jwt,priv-key=a.pem,sign-method=RS256,ttl=10m", "access.token_ttl_ms", "600000"),
        ("--auth-token=jwt,ttl=10m --allow-tokens-without-ttl", "access.token_ttl_ms", "0"),
        ("", "access.token_idle_timeout_ms", "300000"),
        ("", "access.token_ttl_ms", "0"),
        ("--auth-token=jwt,pub-key=a.pem", "access.token_ttl_ms", "300000"),
        ("--allow-tokens-without-ttl", "access.token_idle_timeout_ms", "0"),
        ("--auth-token-ttl=60", "access.token_idle_timeout_ms", "60000"),
        ("--auto-compaction-retention=0.5h", "raft.state_machine.history.retention_ms", "1800000"),
        ("--auto-compaction-retention=1m.3s2000us", "raft.state_machine.history.retention_ms", "60302"),
        ("--auto-compaction-retention=0s", "raft.state_machine.history.retention_ms", "0"),
        (&format!("{TLS} --auto-tls"), "tls.self_signed", "false"),
        (
            "--name=a --initial-cluster=a=http://a:1,b=http://b:1 --listen-client-urls=http://localhost:0",
            "cluster.listen_address",
            r#""127.0.0.1:0""#,
        ),
        ("--quota-backend-bytes=-1", "store.max_bytes", "0"),
        ("ETCD_QUOTA_BACKEND_BYTES=0", "store.max_bytes", "2147483648"),
        ("ETCD_MAX_REQUEST_BYTES=10485760", "etcd.request_bytes_max", "10485760"),
        ("--experimental-watch-progress-notify-interval=1ms", "etcd.progress_interval_ms", "100"),
        ("--election-timeout=500 --heartbeat-interval=100", "raft.election.heartbeat_interval", "83"),
        ("--name=a --name=b ETCD_NAME=b", "cluster.db_root_dir", r#""b.etcd""#),
        ("--force-new-cluster=false --proxy=off --tls-min-version=TLS1.3", "tls.tls12_cipher_suites", "[]"),
        (
            "--cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            "tls.tls12_cipher_suites",
            r#"["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]"#,
        ),
        (&format!("{TLS} --trusted-ca-file=ca.crt"), "tls.client_auth", r#""required""#),
        (&format!("{TLS} --trusted-ca-file=ca.crt"), "tls.client_identity", r#""none""#),
        (
            &format!("{TLS} --listen-client-http-urls=http://localhost:2382"),
            "cluster.plain_listen_addresses",
            r#"["127.0.0.1:2382"]"#,
        ),
    ] {
        assert_keys(&translated(line).unwrap_or_else(|error| panic!("{line}: {error}")), &[(key, value)]);
    }
}

#[test]
fn a_request_limit_above_the_maximum_is_lowered_with_a_warning() {
    let config = translated("--max-request-bytes=33554432").unwrap();
    assert_keys(&config, &[("etcd.request_bytes_max", "10485760")]);
    assert_eq!(config.warnings, ["--max-request-bytes: the effective limit is 10485760 bytes, not 33554432"]);
}

#[test]
fn what_cannot_be_honoured_stops_the_start_and_is_named() {
    for (line, named) in [
        (format!("{TLS} ETCD_CLIENT_CRL_FILE=crl.pem").as_str(), "ETCD_CLIENT_CRL_FILE"),
        ("--discovery-srv=example.org", "--discovery-srv"),
        ("--auth-token-ttl=1m", "--auth-token-ttl"),
        ("--auth-token=jwt,pub-key=a.pem,ttl=300", "--auth-token"),
        ("--bcrypt-cost=12", "--bcrypt-cost"),
        ("--host-whitelist=a.example.org", "--host-whitelist"),
        ("--tls-max-version=TLS1.2", "--tls-max-version"),
        ("--listen-metrics-urls=https://127.0.0.1:2381", "--listen-metrics-urls"),
        ("--listen-client-urls=unix://etcd.sock:0", "Unix sockets"),
        ("--listen-client-urls=https://127.0.0.1:2379", "--cert-file"),
        (&format!("{PEER_AUTO_TLS} --peer-client-cert-auth"), "cannot authenticate"),
        (&format!("{PEER_AUTO_TLS} --peer-trusted-ca-file=ca.crt"), "--peer-trusted-ca-file"),
        (&format!("{PEER_AUTO_TLS} --peer-cert-allowed-cn=a"), "--peer-cert-allowed-cn"),
        ("--auto-compaction-retention=0.5", "a duration"),
        ("--auto-compaction-retention=-1h", "a duration"),
        (&format!("{TLS} --client-cert-auth"), "--trusted-ca-file"),
        (&format!("{TLS} --client-cert-auth true"), "`true` is not a flag"),
        ("--listen-peer-urls=https://127.0.0.1:2380 --peer-cert-file=a --peer-key-file=b", "--peer-trusted-ca-file"),
        (
            "--initial-advertise-peer-urls=https://localhost:2380 --listen-peer-urls=https://127.0.0.1:2380,http://127.0.0.1:2382",
            "scheme",
        ),
        ("--initial-advertise-peer-urls=https://localhost:2380", "scheme"),
        ("--name=c --initial-cluster=a=http://a:1,b=http://b:1", "no member is named `c`"),
        ("--name=a --initial-cluster=a=http://10.0.0.1:1 --initial-advertise-peer-urls=http://10.0.0.2:1", "same URL"),
        ("--name=a ETCD_NAME=b", "ETCD_NAME"),
        ("--max-request-bytes=1", "--max-request-bytes"),
        ("--listen-peer-urls=http://localhost:2379", "--listen-peer-urls"),
        ("--client-cert-aut", "--client-cert-aut is not a flag"),
    ] {
        let error = translated(line).map(drop).expect_err(line);
        assert!(error.contains(named), "{line}: {error}");
    }
}

#[test]
fn outdated_bootstrap_flags_never_let_a_member_with_data_form_a_cluster() {
    let data = tempfile::tempdir().unwrap();
    std::fs::create_dir(data.path().join("log")).unwrap();
    for flags in ["--discovery-srv=example.org", "--initial-cluster=old=http://10.0.0.9:2380"] {
        let config = translated(&format!("--name=a --data-dir={} {flags}", data.path().display())).unwrap();
        assert_keys(&config, &[("cluster.initial_cluster_state", r#""existing""#)]);
    }
}

#[test]
fn a_file_replaces_flags_and_variables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.yaml");
    let with_file = |content: &str| {
        std::fs::write(&path, content).unwrap();
        translated(&format!("--name=flag ETCD_NAME=variable ETCD_CONFIG_FILE={}", path.display()))
    };
    let config = with_file(
        "\u{feff}name: file\r\nwal-dir:\r\nproxy: 'off'\r\nwatch-progress-notify-interval: 5000000000\r\n\
         listen-peer-urls: https://127.0.0.1:2380\r\nsnapshot-cuont: 5\r\npeer-transport-security:\r\n  cert-file: p.crt\r\n  \
         key-file: p.key\r\n  trusted-ca-file: ca.crt\r\n  auto-tls: false\r\n  allowed-cn: [a, b]\r\n",
    )
    .unwrap();
    let expected = [
        ("cluster.name", r#""file""#),
        ("etcd.progress_interval_ms", "5000"),
        ("peer.allowed_common_names", r#"["a", "b"]"#),
    ];
    assert_keys(&config, &expected);
    let warnings = config.warnings.join("\n");
    assert!(warnings.contains("ignoring --name") && warnings.contains("ignoring snapshot-cuont"), "{warnings}");
    let generated = "---\nname: first\nquota-backend-bytes: 8.589934592e+09\nname: last\n---\n";
    assert_keys(&with_file(generated).unwrap(), &[("cluster.name", r#""last""#), ("store.max_bytes", "8589934592")]);
    assert_keys(&with_file("# nothing\n").unwrap(), &[("cluster.name", r#""default""#)]);
    for (content, named) in [
        ("client-transport-security:\n  allowed-cn: [a]\n", "client-transport-security.allowed-cn"),
        ("discovery-config:\n  endpoints: [a]\n", "discovery-config"),
        ("snapshot-count: 1.5\n", "a whole number"),
        ("name: [a\n", "YAML"),
    ] {
        let error = with_file(content).map(drop).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
}

#[test]
fn enabling_the_v2_api_warns_that_it_is_not_served() {
    let warns = |line| translated(line).unwrap().warnings.iter().any(|warning| warning.contains("v2 API"));
    assert_eq!(["--enable-v2", "ETCD_ENABLE_V2=true", "--enable-v2=false"].map(warns), [true, true, false]);
}
