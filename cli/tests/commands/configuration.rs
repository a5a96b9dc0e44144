//! A server with a wrong configuration says what is wrong and where it was set. The configuration can be shown without
//! a start.

use std::fs::Permissions;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use d_engine_fake_nodes::unused_address;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::start_with_flags;
use crate::shell::{PROGRAM, code_and_message, until};

const DATA_DIRECTORY: &str = "D_ENGINE__CLUSTER__DB_ROOT_DIR";

/// `d-engine server` in a directory of its own, with its data in `db`.
fn server(directory: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command.current_dir(directory).arg("server").env_remove("CONFIG_PATH").env("D_ENGINE_LOG", "info");
    command.env(DATA_DIRECTORY, "db");
    command
}

fn failure(command: &mut Command) -> (i32, String) {
    code_and_message(command.output().unwrap())
}

/// The lines that a server logs until it is ready, on ports that the system chose.
fn first_lines(directory: &Path, with: impl FnOnce(&mut Command) -> &mut Command) -> String {
    let mut command = server(directory);
    let command = with(command.args(["--listen-address", "127.0.0.1:0"])).stderr(Stdio::piped());
    let mut server = command.spawn().unwrap();
    let (mut said, mut output) = (String::new(), BufReader::new(server.stderr.take().unwrap()));
    while !said.contains("node started") {
        assert_ne!(output.read_line(&mut said).unwrap(), 0, "it ended: {said}");
    }
    server.kill().unwrap();
    server.wait().unwrap();
    said
}

#[test]
fn server_without_a_data_directory_does_not_start_and_names_the_former_default() {
    let root = TempDir::new().unwrap();
    let start = |flags: &[&str]| {
        failure(server(root.path()).env_remove(DATA_DIRECTORY).args(["--listen-address", "127.0.0.1:0"]).args(flags))
    };
    let (code, message) = start(&["--check-config"]);
    assert!(code == 2 && message.contains("--data-dir PATH") && message.contains("--dev"), "{message}");
    assert_eq!(start(&[]), (code, message));
    assert_eq!(root.path().read_dir().unwrap().count(), 0, "nothing is created");

    first_lines(root.path(), |server| server);
    let (code, message) = start(&[]);
    let former = root.path().canonicalize().unwrap().join("db");
    assert!(code == 2 && message.contains(&format!("--data-dir {}", former.display())), "{message}");
}

#[test]
fn the_configuration_in_force_is_shown_and_nothing_is_started() {
    let root = TempDir::new().unwrap();
    std::fs::write(root.path().join("n1.toml"), "[cluster]\nnode_id = 1\nlog_dir = \"logs\"\n").unwrap();
    let mut command = server(root.path());
    command.env("D_ENGINE__CLUSTER__NODE_ID", "2").args(["--config", "n1", "--data-dir", "data", "--check-config"]);
    let shown = command.output().unwrap();
    assert!(shown.status.success(), "{shown:?}");
    let shown = String::from_utf8(shown.stdout).unwrap();
    let sources = [
        ("node_id = 2", "D_ENGINE__CLUSTER__NODE_ID"),
        ("db_root_dir = \"data\"", "--data-dir"),
        ("log_dir = \"logs\"", "n1.toml:3"),
        ("call_timeout_ms = 5000", "default"),
    ];
    for (value, source) in sources {
        let line = shown.lines().find(|line| line.starts_with(value)).unwrap_or_else(|| panic!("{value}: {shown}"));
        assert!(line.ends_with(&format!("# {source}")), "{line}");
    }
    let listed = command.args(["-o", "json"]).output().unwrap();
    let listed: Value = serde_json::from_slice(&listed.stdout).unwrap();
    assert_eq!(listed[0], serde_json::json!({ "key": "cluster.node_id", "value": 2, "source": sources[0].1 }));
    let names: Vec<_> = root.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["n1.toml"]);

    // The output is itself a configuration with the same meaning.
    std::fs::write(root.path().join("shown.toml"), &shown).unwrap();
    let again =
        server(root.path()).env_remove(DATA_DIRECTORY).args(["--config", "shown", "--check-config"]).output().unwrap();
    let values = |text: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.split("  #").next()).map(|line| line.trim_end().to_owned()).collect()
    };
    assert_eq!(values(&String::from_utf8(again.stdout).unwrap()), values(&shown));
}

#[test]
fn a_check_fails_as_the_start_would() {
    let root = TempDir::new().unwrap();
    std::fs::write(root.path().join("not.pem"), "no certificate").unwrap();
    make_file(&root.path().join("etcd/member/snap/db"));
    make_file(&root.path().join("diverged/DIVERGED"));
    for (text, code) in [
        ("[cluster]\nnode_id = 0", 2),
        ("[cluster]\nname = 1", 2),
        ("[tls]\ncert_file = \"not.pem\"\nkey_file = \"gone.pem\"", 6),
        ("[access]\njwt_key_file = \"gone.pem\"", 6),
        ("[access]\njwt_key_file = \"not.pem\"", 6),
        ("[access]\naudit_file = \"gone/audit\"", 6),
        ("[access]\naudit_file = \".\"", 6),
        ("[cluster]\ndb_root_dir = \"etcd\"", 6),
        ("[cluster]\ndb_root_dir = \"diverged\"", 6),
    ] {
        std::fs::write(root.path().join("n1.toml"), text).unwrap();
        let mut start = server(root.path());
        if text.contains("db_root_dir") {
            start.env_remove(DATA_DIRECTORY);
        }
        start.env("D_ENGINE_LOG", "off").args(["--config", "n1.toml", "--listen-address", &unused_address()]);
        let started = failure(&mut start);
        assert_eq!(started.0, code, "{}", started.1);
        assert_eq!(failure(start.arg("--check-config")), started);
        assert!(!root.path().join("db").exists(), "a start that fails leaves no data: {text}");
    }
}

fn make_file(path: &Path) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, "").unwrap();
}

#[test]
fn a_check_finds_unusable_directories_and_addresses() {
    let root = TempDir::new().unwrap();
    make_file(&root.path().join("file"));
    let check = |key: &str, value: &str| {
        let checked =
            server(root.path()).arg("--check-config").env(format!("D_ENGINE__{key}"), value).output().unwrap();
        (checked.status.success(), String::from_utf8(checked.stderr).unwrap())
    };
    for key in ["CLUSTER__LOG_DIR", "CLUSTER__DB_ROOT_DIR"] {
        let (passed, message) = check(key, "file/below");
        assert!(!passed && message.contains(key), "{message}");
    }
    // No machine has an address from the range for documentation.
    let (passed, message) = check("CLUSTER__LISTEN_ADDRESS", "203.0.113.77:9081");
    assert!(passed && message.contains("cannot listen on 203.0.113.77"), "{message}");
    // The node creates its data directory before it opens the audit log.
    assert_eq!(check("ACCESS__AUDIT_FILE", "db/audit"), (true, String::new()));
    assert_eq!(root.path().read_dir().unwrap().count(), 1, "a check creates nothing");
    first_lines(root.path(), |server| server.env("D_ENGINE__ACCESS__AUDIT_FILE", "db/audit"));
}

#[test]
fn etcds_data_directory_is_rejected_unless_the_node_has_data_there() {
    let root = TempDir::new().unwrap();
    first_lines(root.path(), |server| server.args(["--data-dir", "shared"]));
    for directory in ["etcd", "shared"] {
        let database = root.path().join(directory).join("member/snap/db");
        make_file(&database);
        std::fs::write(database, "etcd's data").unwrap();
    }
    for directory in ["etcd", "etcd/member"] {
        let (_, message) =
            failure(server(root.path()).args(["--listen-address", "127.0.0.1:0", "--data-dir", directory]));
        assert!(message.contains("is an etcd data directory"), "{message}");
        assert_eq!(root.path().join(directory).read_dir().unwrap().count(), 1, "it is left unchanged");
    }
    let log = first_lines(root.path(), |server| server.args(["--data-dir", "shared"]));
    assert!(log.contains("also contains etcd's data"), "{log}");
}

#[test]
fn etcds_variables_stop_the_start_or_cause_a_warning() {
    let root = TempDir::new().unwrap();
    let mut insecure = server(root.path());
    let (code, message) =
        failure(insecure.args(["--listen-address", "127.0.0.1:0"]).env("ETCD_CLIENT_CERT_AUTH", "true"));
    assert!(code == 2 && message.contains("ETCD_CLIENT_CERT_AUTH"), "{message}");
    let log = first_lines(root.path(), |server| server.env("ETCD_NAME", "a").env("ETCD_SERVICE_HOST", "10.0.0.1"));
    assert!(log.contains("ignores ETCD_NAME;"), "{log}");
    let log = first_lines(root.path(), |server| server.arg("--dev").env("ETCD_CLIENT_CERT_AUTH", "true"));
    assert!(log.contains("ETCD_CLIENT_CERT_AUTH has no effect"), "{log}");
}

#[test]
fn a_variable_that_led_to_a_file_is_named() {
    let root = TempDir::new().unwrap();
    std::fs::write(root.path().join("other.toml"), "[database]\nurl = 1").unwrap();
    for (path, part) in [("/nowhere/other.yaml", "there is no"), ("other.toml", "`database`"), ("other", "`database`")]
    {
        let (code, message) = failure(server(root.path()).env("CONFIG_PATH", path));
        assert_eq!(code, 2);
        assert!(message.contains(part) && message.contains("variable CONFIG_PATH"), "{message}");
    }
}

#[test]
fn a_variable_that_has_no_effect_is_named() {
    let root = TempDir::new().unwrap();
    let mut command = server(root.path());
    command.args(["--dev", "--check-config"]).env("D_ENGINE__CLUSTER__NODE_ID", "7").env("CONFIG_PATH", "n1.toml");
    command.env_remove(DATA_DIRECTORY);
    let shown = command.output().unwrap();
    assert!(String::from_utf8(shown.stdout).unwrap().contains("node_id = 1 "));
    let said = String::from_utf8(shown.stderr).unwrap();
    assert!(said.contains("--dev ignores") && said.contains("CONFIG_PATH, D_ENGINE__CLUSTER__NODE_ID"), "{said}");
}

#[test]
fn an_unusable_setting_is_reported_with_where_it_was_set() {
    let root = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let file = format!(
        "[cluster]\nlisten_address = \"{address}\"\ndb_root_dir = \"n1.toml\"\n\
         [tls]\ncert_file = \"gone.pem\"\nkey_file = \"gone.pem\"\n"
    );
    std::fs::write(root.path().join("n1.toml"), file).unwrap();
    let (free, config) = (["--listen-address", "127.0.0.1:0"], ["--config", "n1"]);
    let mut by_variable = server(root.path());
    by_variable.args(free).env("D_ENGINE__MONITORING__LISTEN_ADDRESS", &address);
    let mut without_tls = server(root.path());
    without_tls.args(config).args(free).env("D_ENGINE__TLS__ENABLED", "false").env_remove(DATA_DIRECTORY);
    let gone = root.path().canonicalize().unwrap().join("gone.pem");
    let unreadable = format!("n1.toml:5: tls.cert_file = {}: cannot be read", gone.display());
    for (command, told) in [
        (server(root.path()).args(config), "n1.toml:2: cluster.listen_address: cannot listen on"),
        (server(root.path()).args(["--listen-address", &address]), "--listen-address: cluster.listen_address: cannot"),
        (&mut by_variable, "D_ENGINE__MONITORING__LISTEN_ADDRESS: monitoring.listen_address: cannot listen on"),
        (server(root.path()).args(config).args(free), unreadable.as_str()),
        (&mut without_tls, "n1.toml:3: cluster.db_root_dir: "),
        (
            server(root.path()).env("D_ENGINE__CLUSTER__LOG_DIR", "n1.toml"),
            "D_ENGINE__CLUSTER__LOG_DIR: cluster.log_dir: ",
        ),
    ] {
        let (code, message) = failure(command);
        assert_eq!(code, 6, "{message}");
        assert!(message.contains(told), "{told}: {message}");
    }
    let theirs = TempDir::new().unwrap();
    std::fs::write(theirs.path().join("db"), "").unwrap();
    let (_, message) = failure(server(theirs.path()).args(free));
    assert!(message.contains("D_ENGINE__CLUSTER__DB_ROOT_DIR: cluster.db_root_dir: "), "{message}");
}

/// Later, only the log has the reason.
#[test]
fn a_log_for_programs_or_in_files_tells_why_the_server_does_not_start() {
    let root = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let start = || {
        let mut command = server(root.path());
        command.args(["--listen-address", &address]);
        command
    };
    let (_, message) = failure(&mut start());
    assert_eq!(message.matches("cannot start").count(), 1, "people are told once: {message}");

    let (_, message) = failure(start().args(["--log-format", "json"]));
    let entries: Vec<Value> = message.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let told = entries.iter().find(|entry| entry["level"] == "ERROR").unwrap_or_else(|| panic!("{message}"));
    assert!(told["fields"]["message"].as_str().unwrap().contains(&address), "{told}");

    failure(start().env("D_ENGINE__CLUSTER__LOG_DIR", "logs"));
    let file = root.path().join("logs").read_dir().unwrap().next().unwrap().unwrap().path();
    let log = std::fs::read_to_string(file).unwrap();
    assert!(log.lines().any(|line| line.contains("ERROR") && line.contains(&address)), "{log}");
}

#[test]
fn the_log_has_colors_only_on_a_terminal_that_is_to_show_them() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    // It warns of a variable without effect, and ends.
    let command = format!("{PROGRAM} server --dev --listen-address {}", taken.local_addr().unwrap());
    for (variable, value, has_colors) in [("TERM", "xterm", true), ("TERM", "dumb", false), ("NO_COLOR", "1", false)] {
        let mut terminal = Command::new("script");
        terminal.args(["-qec", &command, "/dev/null"]).env("D_ENGINE_LOG", "info").env("CONFIG_PATH", "n1.toml");
        terminal.env_remove("NO_COLOR").env_remove("CLICOLOR_FORCE").env("TERM", "xterm").env(variable, value);
        let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Keeps the terminal open until the server ends.
        let _input = terminal.stdin.take();
        let shown = String::from_utf8(terminal.wait_with_output().unwrap().stdout).unwrap();
        assert!(shown.contains("has no effect"), "{shown}");
        assert_eq!(shown.contains('\u{1b}'), has_colors, "{variable}={value}: {shown:?}");
    }
}

#[test]
fn a_start_says_what_runs_where() {
    let root = TempDir::new().unwrap();
    std::fs::write(root.path().join("empty.toml"), "").unwrap();
    let message = first_lines(root.path(), |server| server.args(["--config", "empty.toml"]));
    let data = root.path().canonicalize().unwrap().join("db");
    for part in ["a single-node cluster", data.to_str().unwrap(), "listening on 127.0.0.1:", "empty.toml sets no key"] {
        assert!(message.contains(part), "{part}: {message}");
    }
}

/// For tests and scripts, which otherwise have to look for a free port that another program may take meanwhile.
#[test]
fn ports_that_the_system_chose_are_told_served_and_known_to_the_cluster() {
    let root = TempDir::new().unwrap();
    // The second time the cluster exists, and its only member has a new address.
    for _ in 0..2 {
        let (_process, server, monitoring_address) = start_with_flags(root.path(), &["--data-dir", "data"]);
        assert!(TcpStream::connect(monitoring_address).is_ok());
        until("the member to have its new address", || {
            let member = server.json(&["member", "list"])["members"][0].take();
            (member["peer_address"] == *server.address && member["client_address"] == *server.address).then_some(())
        });
    }
}

#[test]
fn a_log_directory_is_made_in_silence_and_none_is_none() {
    let root = TempDir::new().unwrap();
    let message = first_lines(root.path(), |server| server.env("D_ENGINE__CLUSTER__LOG_DIR", "new/logs"));
    assert!(!message.contains("log directory"), "{message}");
    assert_eq!(root.path().join("new/logs").read_dir().unwrap().count(), 1);
    std::fs::remove_dir_all(root.path().join("new")).unwrap();
    first_lines(root.path(), |server| server.env("D_ENGINE__CLUSTER__LOG_DIR", ""));
    let names: Vec<_> = root.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["db"]);
}

/// `d-engine server` in a directory of its own, as a user whom permissions bind.
fn server_of_a_user(directory: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return server(directory);
    }
    // Permissions bind a superuser only without these capabilities.
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set=-dac_override,-dac_read_search", PROGRAM, "server"]);
    command.current_dir(directory).env_remove("CONFIG_PATH").env("D_ENGINE_LOG", "info").env(DATA_DIRECTORY, "db");
    command
}

#[test]
fn a_log_directory_that_cannot_be_used_is_told_once() {
    let root = TempDir::new().unwrap();
    let logs = root.path().join("logs");
    std::fs::create_dir(&logs).unwrap();
    std::fs::set_permissions(&logs, Permissions::from_mode(0o000)).unwrap();
    let (code, message) = failure(server_of_a_user(root.path()).env("D_ENGINE__CLUSTER__LOG_DIR", "logs"));
    assert_eq!(code, 6, "{message}");
    assert!(message.starts_with("d-engine: ") && message.lines().count() == 1, "{message}");
}

#[test]
fn a_directory_of_another_user_is_reported_with_its_owner() {
    let root = TempDir::new().unwrap();
    let theirs = root.path().join("theirs");
    std::fs::create_dir(&theirs).unwrap();
    std::fs::set_permissions(&theirs, Permissions::from_mode(0o500)).unwrap();
    for arguments in [["--data-dir", "theirs"], ["--data-dir", "theirs/below"]] {
        let mut command = server_of_a_user(root.path());
        let (code, message) = failure(command.args(arguments).args(["--listen-address", &unused_address()]));
        assert_eq!(code, 6, "{message}");
        for part in [theirs.to_str().unwrap(), "belongs to", "permissions 500", "chmod"] {
            assert!(message.contains(part), "{part}: {message}");
        }
        assert!(!message.contains("disk"), "{message}");
    }
}

#[test]
fn a_level_that_is_none_is_told_of() {
    let root = TempDir::new().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let (_, message) = failure(server(root.path()).env("D_ENGINE_LOG", "warning").args(["--listen-address", &address]));
    assert!(message.contains("D_ENGINE_LOG: `warning` is not a log level"), "{message}");
    let message = first_lines(root.path(), |server| server.env("D_ENGINE_LOG", "info\r"));
    assert!(message.contains("a single-node cluster"), "{message}");
}
