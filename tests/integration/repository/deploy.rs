//! Whatever `deploy/` names exists: every metric of the rules and the dashboard, every flag of the server.

use std::collections::BTreeSet;
use std::process::Command;

use d_engine_tests::cluster::process::{built, d_engine};

use super::root;

fn read(path: &str) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The words of a text that start with `begin` and continue with characters that `letter` accepts.
fn words<'a>(text: &'a str, begin: &str, letter: fn(char) -> bool) -> BTreeSet<&'a str> {
    text.match_indices(begin)
        .map(|(at, _)| {
            let word = &text[at..];
            &word[..begin.len() + word[begin.len()..].find(|c| !letter(c)).unwrap_or(word.len() - begin.len())]
        })
        .collect()
}

#[test]
fn every_metric_of_rules_and_dashboard_exists() {
    let documented = read("docs/reference/metrics.md");
    let letter = |c: char| c.is_ascii_lowercase() || c == '_';
    let known = words(&documented, "d_engine_", letter);
    for file in ["deploy/monitoring/alerts.yaml", "deploy/monitoring/dashboard.json"] {
        let text = read(file);
        let used = words(&text, "d_engine_", letter);
        assert!(used.len() > 5, "{file}: only {used:?}");
        for metric in used {
            let name = metric.trim_end_matches("_bucket").trim_end_matches("_count");
            assert!(known.contains(name), "{file}: there is no metric {metric}");
        }
    }
    let dashboard: serde_json::Value = serde_json::from_str(&read("deploy/monitoring/dashboard.json")).unwrap();
    assert!(dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 10));
}

#[test]
fn every_flag_of_the_server_exists() {
    let help = Command::new(d_engine()).args(["server", "--help"]).output().expect("d-engine runs");
    let help = String::from_utf8(help.stdout).unwrap();
    let letter = |c: char| c.is_ascii_lowercase() || c == '-';
    for file in
        ["deploy/container/Containerfile", "deploy/systemd/d-engine.service", "deploy/kubernetes/base/statefulset.yaml"]
    {
        let text = read(file);
        let begin = ["d-engine server", "CMD [\"server\"", "- server\n"].iter().find_map(|begin| text.find(begin));
        let line = begin.map_or("", |at| &text[at..]);
        let command = line.split("\n\n").next().and_then(|text| text.split("env:").next()).unwrap_or_default();
        let flags: Vec<&str> = words(command, "--", letter).into_iter().collect();
        assert!(!flags.is_empty(), "{file} starts no server");
        for flag in flags {
            assert!(help.contains(flag), "{file}: the server has no flag {flag}");
        }
    }
}

/// A published port or a sidecar can make any client look local.
#[test]
fn the_image_starts_no_open_server_and_declares_its_volume() {
    let file = read("deploy/container/Containerfile");
    let instructions = |name: &'static str| file.lines().filter_map(move |line| line.strip_prefix(name));
    let volume = instructions("VOLUME ").next().expect("the image declares a volume");
    let arguments: Vec<String> = serde_json::from_str(instructions("CMD ").next().unwrap()).unwrap();
    assert!(arguments.contains(&format!("{volume}/data")), "{arguments:?}");

    let directory = tempfile::tempdir().unwrap();
    let mut server = Command::new(d_engine());
    server.args(arguments.iter().map(|argument| argument.replace(volume, directory.path().to_str().unwrap())));
    server.env_clear().envs(instructions("ENV ").map(|assignment| assignment.split_once('=').unwrap()));
    let rejected = server.arg("--check-config").output().unwrap();
    let message = String::from_utf8_lossy(&rejected.stderr);
    assert!(
        !rejected.status.success() && message.contains("d-engine init") && message.contains("insecure"),
        "{message}"
    );
    let accepted = server.env("D_ENGINE_INSECURE", "true").output().unwrap();
    assert!(accepted.status.success(), "{accepted:?}");
}

#[test]
fn the_user_of_the_unit_is_one_that_the_guide_creates() {
    let (unit, guide) = (read("deploy/systemd/d-engine.service"), read("docs/operating/systemd.md"));
    let user = unit.lines().find_map(|line| line.strip_prefix("User=")).expect("the unit names its user");
    let file = words(&guide, "deploy/systemd/sysusers.d/", |c| c.is_ascii_alphanumeric() || c == '-' || c == '.');
    let created = read(file.first().expect("the guide installs the file for systemd-sysusers"));
    assert!(created.lines().any(|line| line.starts_with(&format!("u {user} "))), "{created}");
}

#[test]
fn builds_without_the_checkout_get_its_settings() {
    let (config, page) = (read(".cargo/config.toml"), read("docs/getting-started/installation.md"));
    let command = page.split("```").find(|block| block.contains("cargo install --locked")).unwrap();
    for variable in ["JEMALLOC_SYS_WITH_MALLOC_CONF", "AWS_LC_SYS_NO_JITTER_ENTROPY", "AWS_LC_SYS_USE_SYSTEM"] {
        let value = config.lines().find_map(|line| line.strip_prefix(variable)).unwrap().trim_matches([' ', '=', '"']);
        assert!(command.contains(&format!("{variable}={value} ")), "{variable}");
        let is_in_source_distribution = read("python/pyproject.toml").contains(&format!("env.{variable}='{value}'"));
        assert_eq!(is_in_source_distribution, variable.starts_with("AWS_LC"), "{variable}");
    }
}

/// The manual names every option of the agent and the proxy, and the unit uses only existing ones.
#[test]
fn the_options_of_the_agent_and_the_proxy_are_those_that_are_shown() {
    let letter = |c: char| c.is_ascii_lowercase() || c == '-';
    let help = |command: &str| {
        let help = Command::new(built("d-engine-lead")).args([command, "--help"]).output().expect("d-engine-lead runs");
        String::from_utf8(help.stdout).unwrap()
    };
    let help = help("agent") + &help("proxy");
    let known = words(&help, "--", letter);
    let manual = read("docs/guides/lead-agent.md");
    let shown = words(&manual, "--", letter);
    for option in known.iter().filter(|option| !option.starts_with("--tls-") && !["--help", "--"].contains(option)) {
        assert!(shown.contains(option), "docs/guides/lead-agent.md does not mention {option}");
    }
    let unit = read("deploy/systemd/d-engine-lead.service");
    let started = words(&unit, "--", letter);
    assert!(started.len() > 3, "the unit starts an agent");
    for option in started.iter().chain(&shown).filter(|option| **option != "--" && !option.starts_with("---")) {
        assert!(known.contains(option), "there is no option {option}");
    }
}
