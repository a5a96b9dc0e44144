//! The settings of a Service, parsed from its annotations.

use std::collections::BTreeMap;
use std::time::Duration;

use d_engine_common::text;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use super::ownership;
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
pub(crate) const EXPOSE: &str = "d-engine/expose";

/// The source's annotations that are in effect, as a JSON object: the valid settings, and the inherited annotations.
pub(crate) const APPLIED: &str = "d-engine/applied";

pub(crate) fn applied(companion: &Service) -> BTreeMap<String, String> {
    companion.annotations().get(APPLIED).and_then(|applied| serde_json::from_str(applied).ok()).unwrap_or_default()
}

/// All annotations that are read. A companion must not have them.
pub(crate) const READ: [&str; 11] = [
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
    EXPOSE,
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    /// False if `enabled` is invalid and there is no companion yet. None is created then.
    pub(crate) is_enabled: bool,
    pub(crate) companion: String,
    pub(crate) policy: Policy,
    pub(crate) leader_source: LeaderSource,
    /// The names of the ports that the companion has; `None`: all.
    pub(crate) ports: Option<Vec<String>>,
    /// Whether the companion has the Service's type, and not `ClusterIP`; `None` if no annotation says.
    pub(crate) expose: Option<bool>,
    /// The values to fall back on if an annotation becomes invalid.
    pub(crate) valid: BTreeMap<String, String>,
    /// Annotations that cannot be read, each with what is expected.
    pub(crate) problems: Vec<String>,
}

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

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Probe {
    /// Its number, or its name in the pod.
    pub(crate) port: IntOrString,
    /// The path of a GET by HTTP, where 2xx means active. `None` means that a replica is active if it accepts a
    /// connection.
    pub(crate) path: Option<String>,
}

impl Settings {
    /// `None` if the Service does not take part. An invalid annotation keeps the value that was last applied to the
    /// Service's `companions`, or else its default.
    pub(crate) fn of(service: &Service, companions: &[Service]) -> Option<Self> {
        let enabled = given(service, ENABLED)?;
        // A companion that zen-lead made has the annotations of its source.
        if boolean(enabled) == Some(false) || ownership::source(service).is_some() {
            return None;
        }
        let last = companions.first().map(applied).unwrap_or_default();
        let mut reader = Reader { service, last, valid: BTreeMap::new(), problems: Vec::new() };
        let is_enabled = reader.read(ENABLED, "true or false", boolean).unwrap_or(!companions.is_empty());
        let (default, duration) = (Policy::default(), "a duration such as 30s or 1m30s");
        let policy = Policy {
            sticky: reader.read(STICKY, "true or false", boolean).unwrap_or(default.sticky),
            strategy: reader.read(STRATEGY, "oldest or newest", strategy).unwrap_or(default.strategy),
            min_ready: reader.read(MIN_READY_DURATION, duration, parse_duration).unwrap_or(default.min_ready),
            failover_delay: reader.read(FAILOVER_MIN_DELAY, duration, parse_duration).unwrap_or(default.failover_delay),
        };
        let (leader_source, ports) = (reader.leader_source(), reader.ports());
        let expose = reader.read(EXPOSE, "true or false", boolean);
        let companion =
            given(service, LEADER_SERVICE_NAME).map_or_else(|| format!("{}-leader", service.name_any()), str::to_owned);
        let Reader { valid, problems, .. } = reader;
        Some(Self { is_enabled, companion, policy, leader_source, ports, expose, valid, problems })
    }
}

struct Reader<'a> {
    service: &'a Service,
    last: BTreeMap<String, String>,
    valid: BTreeMap<String, String>,
    problems: Vec<String>,
}

impl Reader<'_> {
    fn read<T>(&mut self, name: &str, expected: &str, parse: fn(&str) -> Option<T>) -> Option<T> {
        parse(&self.in_effect(name, expected, |value| parse(value).is_some())?)
    }

    /// The annotation's value or, if that is invalid, the last valid one.
    fn in_effect(&mut self, name: &str, expected: &str, is_valid: impl Fn(&str) -> bool) -> Option<String> {
        let mut value = given(self.service, name)?.to_owned();
        if !is_valid(&value) {
            self.reject(name, &value, &format!("expected {expected}"));
            value = self.last.remove(name)?;
        }
        self.valid.insert(name.to_owned(), value.clone());
        Some(value)
    }

    fn reject(&mut self, name: &str, value: &str, why: &str) {
        self.problems.push(format!("{name}: `{}` is invalid and changes nothing: {why}", text::visible(value)));
    }

    fn leader_source(&mut self) -> LeaderSource {
        let service = self.service;
        let mut sources = [ELECTION, LEASE, PROBE].into_iter().filter_map(|name| Some((name, given(service, name)?)));
        match (sources.next(), sources.next()) {
            (None, _) => LeaderSource::Pick,
            (Some((ELECTION, name)), None) => LeaderSource::Election(name.to_owned()),
            (Some((LEASE, name)), None) => LeaderSource::Lease(name.to_owned()),
            (Some(_), None) => {
                self.read(PROBE, "http:PORT/PATH or tcp:PORT", probe).map_or(LeaderSource::Unclear, LeaderSource::Probe)
            }
            (Some((name, value)), Some((other, _))) => {
                self.reject(name, value, &format!("{other} also selects the active replica: remove one of the two"));
                LeaderSource::Unclear
            }
        }
    }

    fn ports(&mut self) -> Option<Vec<String>> {
        let ports = self.service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        let names: Vec<&str> = ports.filter_map(|port| port.name.as_deref()).collect();
        let is_all = |value: &str| value.eq_ignore_ascii_case("all");
        let is_valid = |value: &str| {
            is_all(value) || (text::list(value).next().is_some() && text::list(value).all(|name| names.contains(&name)))
        };
        let value = self.in_effect(PORTS_MODE, "all, or names of the Service's ports", is_valid)?;
        (!is_all(&value)).then(|| text::list(&value).map(str::to_owned).collect())
    }
}

fn given<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    service.annotations().get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

fn boolean(typed: &str) -> Option<bool> {
    typed.to_ascii_lowercase().parse().ok()
}

fn strategy(typed: &str) -> Option<Strategy> {
    match typed.to_ascii_lowercase().as_str() {
        "oldest" => Some(Strategy::Oldest),
        "newest" => Some(Strategy::Newest),
        _ => None,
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
        Settings::of(&serde_json::from_value(service).unwrap(), &[])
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
            is_enabled: true,
            valid: [(ENABLED.to_owned(), "True".to_owned())].into(),
            companion: "x-leader".to_owned(),
            policy: Policy::default(),
            leader_source: LeaderSource::Pick,
            ports: None,
            expose: None,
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
        assert_eq!(with(FAILOVER_MIN_DELAY, "500ms").policy.failover_delay, Duration::from_millis(500));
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
