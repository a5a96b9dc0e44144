//! What the owner of a Service asks for, in its annotations.

use std::time::Duration;

use d_engine_common::text;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use super::companion;
use crate::decision::{Policy, Strategy};

const ENABLED: &str = "zen-lead.io/enabled";
const LEADER_SERVICE_NAME: &str = "zen-lead.io/leader-service-name";
const STICKY: &str = "zen-lead.io/sticky";
const STRATEGY: &str = "zen-lead.io/strategy";
const MIN_READY_DURATION: &str = "zen-lead.io/min-ready-duration";
const FAILOVER_MIN_DELAY: &str = "zen-lead.io/failover-min-delay";
const PORTS_MODE: &str = "zen-lead.io/ports-mode";
const ELECTION: &str = "d-engine/election";
const LEASE: &str = "d-engine/lease";
const PROBE: &str = "d-engine/probe";

/// All annotations that are read. A companion must not have them.
pub(crate) const READ: [&str; 10] = [
    ENABLED,
    LEADER_SERVICE_NAME,
    STICKY,
    STRATEGY,
    MIN_READY_DURATION,
    FAILOVER_MIN_DELAY,
    PORTS_MODE,
    ELECTION,
    LEASE,
    PROBE,
];

/// How the traffic of a Service is routed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    /// The name of the companion Service.
    pub(crate) companion: String,
    pub(crate) policy: Policy,
    pub(crate) leader_source: LeaderSource,
    /// The names of the ports that the companion has; `None`: all.
    pub(crate) ports: Option<Vec<String>>,
    /// Annotations that cannot be read, each with what is expected.
    pub(crate) problems: Vec<String>,
}

/// What says which replica is active.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaderSource {
    /// The controller picks one that is ready.
    Pick,
    /// An election of d-engine whose value is the name of the pod.
    Election(String),
    /// A Lease of Kubernetes in the same namespace.
    Lease(String),
    /// The replicas themselves.
    Probe(Probe),
    /// The annotations do not say it clearly. The replica that has the traffic keeps it.
    Unclear,
}

/// How a replica is asked.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Probe {
    /// Its number, or its name in the pod.
    pub(crate) port: IntOrString,
    /// The path of a GET by HTTP, where 2xx means active. `None` means that a replica is active if it accepts a
    /// connection.
    pub(crate) path: Option<String>,
}

impl Settings {
    /// `None` if the Service does not take part.
    pub(crate) fn of(service: &Service) -> Option<Self> {
        let given = |name: &str| {
            service.annotations().get(name).map(|value| text::trim(value)).filter(|value| !value.is_empty())
        };
        // A companion that zen-lead made has the annotations of its source.
        let enabled = given(ENABLED).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if !enabled || companion::source(service).is_some() {
            return None;
        }
        let mut problems = Vec::new();
        let mut refuse = |name: &str, value: &str, expected: &str| {
            problems.push(format!("{name}: `{}` is invalid: {expected}", text::visible(value)));
        };

        let mut policy = Policy::default();
        if let Some(value) = given(STICKY) {
            match value.to_ascii_lowercase().as_str() {
                "true" => {}
                "false" => policy.sticky = false,
                _ => refuse(STICKY, value, "expected true or false; using true"),
            }
        }
        if let Some(value) = given(STRATEGY) {
            match value.to_ascii_lowercase().as_str() {
                "oldest" => {}
                "newest" => policy.strategy = Strategy::Newest,
                _ => refuse(STRATEGY, value, "expected oldest or newest; using oldest"),
            }
        }
        for (name, time) in [(MIN_READY_DURATION, &mut policy.min_ready), (FAILOVER_MIN_DELAY, &mut policy.patience)] {
            match given(name).map(|value| (value, parse_duration(value))) {
                Some((_, Some(typed))) => *time = typed,
                Some((value, None)) => refuse(name, value, "expected a duration such as 30s or 1m30s; using 0s"),
                None => {}
            }
        }

        let sources = [ELECTION, LEASE, PROBE].map(|name| given(name).map(|value| (name, value)));
        let mut sources = sources.into_iter().flatten();
        let leader_source = match (sources.next(), sources.next()) {
            (None, _) => LeaderSource::Pick,
            (Some((ELECTION, name)), None) => LeaderSource::Election(name.to_owned()),
            (Some((LEASE, name)), None) => LeaderSource::Lease(name.to_owned()),
            (Some((name, value)), None) => probe(value).map_or_else(
                || {
                    refuse(name, value, "expected http:PORT/PATH or tcp:PORT; routing is unchanged");
                    LeaderSource::Unclear
                },
                LeaderSource::Probe,
            ),
            (Some((name, value)), Some((other, _))) => {
                refuse(
                    name,
                    value,
                    &format!("{other} also selects the active replica: remove one of the two; routing is unchanged"),
                );
                LeaderSource::Unclear
            }
        };

        let ports = given(PORTS_MODE).filter(|value| !value.eq_ignore_ascii_case("all")).and_then(|value| {
            let names: Vec<String> = text::list(value).map(str::to_owned).collect();
            let has = |name: &String| {
                let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
                ports.into_iter().any(|port| port.name.as_ref() == Some(name))
            };
            if names.iter().all(has) {
                return Some(names);
            }
            refuse(PORTS_MODE, value, "expected all, or names of the Service's ports; using all");
            None
        });

        let companion =
            given(LEADER_SERVICE_NAME).map_or_else(|| format!("{}-leader", service.name_any()), str::to_owned);
        Some(Self { companion, policy, leader_source, ports, problems })
    }
}

/// Parses a duration in the format of Go, in which zen-lead is written.
fn parse_duration(typed: &str) -> Option<Duration> {
    let time: kube::core::Duration = typed.parse().ok()?;
    (!time.is_negative()).then(|| time.into())
}

fn probe(typed: &str) -> Option<Probe> {
    let (kind, rest) = typed.split_once(':')?;
    let (port, path) = match (kind, rest.find('/')) {
        ("http", Some(at)) => (&rest[..at], Some(rest[at..].to_owned())),
        ("http", None) => (rest, Some("/".to_owned())),
        ("tcp", None) => (rest, None),
        _ => return None,
    };
    let port = match port.parse::<u16>() {
        Ok(0) => return None,
        Ok(number) => IntOrString::Int(i32::from(number)),
        Err(_) if port.is_empty() || port.contains(|c: char| !c.is_ascii_alphanumeric() && c != '-') => return None,
        Err(_) => IntOrString::String(port.to_owned()),
    };
    Some(Probe { port, path })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(annotations: &serde_json::Value) -> Option<Settings> {
        let ports = json!([{"name": "admin", "port": 9090}, {"name": "http", "port": 80}]);
        let service = json!({"metadata": {"name": "x", "annotations": annotations}, "spec": {"ports": ports}});
        Settings::of(&serde_json::from_value(service).unwrap())
    }

    fn with(name: &str, value: &str) -> Settings {
        settings(&json!({"zen-lead.io/enabled": "true", name: value})).expect("it takes part")
    }

    #[test]
    fn only_who_asks_takes_part() {
        assert!(settings(&json!({})).is_none());
        assert!(settings(&json!({"zen-lead.io/enabled": "false", "zen-lead.io/sticky": "true"})).is_none());
        let plain = settings(&json!({"zen-lead.io/enabled": " True\n"})).unwrap();
        let expected = Settings {
            companion: "x-leader".to_owned(),
            policy: Policy::default(),
            leader_source: LeaderSource::Pick,
            ports: None,
            problems: Vec::new(),
        };
        assert_eq!(plain, expected);
    }

    #[test]
    fn every_annotation_of_zen_lead_is_honoured() {
        assert_eq!(with(LEADER_SERVICE_NAME, "primary").companion, "primary");
        assert!(!with(STICKY, "False").policy.sticky);
        assert_eq!(with(STRATEGY, "newest").policy.strategy, Strategy::Newest);
        assert_eq!(with(MIN_READY_DURATION, "1m30s").policy.min_ready, Duration::from_secs(90));
        assert_eq!(with(FAILOVER_MIN_DELAY, "500ms").policy.patience, Duration::from_millis(500));
        assert_eq!(with(PORTS_MODE, "admin").ports, Some(vec!["admin".to_owned()]));
        assert_eq!(with(PORTS_MODE, "all").ports, None);
    }

    #[test]
    fn each_leader_source_is_understood_and_two_at_once_are_unclear() {
        assert_eq!(with(ELECTION, "elections/x").leader_source, LeaderSource::Election("elections/x".to_owned()));
        assert_eq!(with(LEASE, "x").leader_source, LeaderSource::Lease("x".to_owned()));
        let probe = |port, path: Option<&str>| LeaderSource::Probe(Probe { port, path: path.map(str::to_owned) });
        assert_eq!(with(PROBE, "http:8008/primary").leader_source, probe(IntOrString::Int(8008), Some("/primary")));
        assert_eq!(with(PROBE, "http:api").leader_source, probe(IntOrString::String("api".to_owned()), Some("/")));
        assert_eq!(with(PROBE, "tcp:5432").leader_source, probe(IntOrString::Int(5432), None));
        let two = settings(&json!({"zen-lead.io/enabled": "true", ELECTION: "a", LEASE: "b"})).unwrap();
        assert_eq!((two.leader_source, two.problems.len()), (LeaderSource::Unclear, 1));
    }

    #[test]
    fn invalid_annotations_are_reported_and_harmless() {
        for (name, value) in [
            (STICKY, "yes"),
            (STRATEGY, "random"),
            (MIN_READY_DURATION, "30"),
            (MIN_READY_DURATION, "-3s"),
            (FAILOVER_MIN_DELAY, "soon"),
            (PORTS_MODE, "metrics"),
        ] {
            let settings = with(name, value);
            assert_eq!((settings.policy, settings.ports), (Policy::default(), None), "{name}: {value}");
            assert!(settings.problems[0].contains(name) && settings.problems[0].contains(value));
        }
        for value in ["8008", "https:8008/", "http:/primary", "http:0/", "tcp:5432/x", "tcp:a b", "udp:53"] {
            assert_eq!(with(PROBE, value).leader_source, LeaderSource::Unclear, "{value}");
        }
    }
}
