//! Translates etcd's settings into the keys of the configuration. Each key is set with its flag as the source, so that
//! `--check-config` and errors name the flag.

mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use d_engine_server::config::{ConfigError, ETCD_PEER_ADDRESS_DEFAULT, MemberUrl, RaftNodeConfig, Setting};
use d_engine_server::limits::{self, HEARTBEAT_MS_MIN, HEARTBEATS_PER_ELECTION_MIN, LEASE_MS_MIN};
use d_engine_server::storage::has_member_data;
use d_engine_server::tls::peer_port_trusts_client_ca;
use serde_json::Value;

use self::ports::listen_addresses;
use super::flags::Treatment;
use super::sources::{Given, Settings};
use crate::failure::Failure;

const DEFAULT: &str = "etcd's default";

const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
/// How often etcd compacts in the mode `revision`.
const REVISION_COMPACTION_PERIOD: Duration = Duration::from_secs(300);
/// For how long a member of etcd must have been connected to the others before it changes the membership.
const HEALTH_INTERVAL_MS: u64 = 5000;
/// The cost of d-engine's password hashes, which is etcd's default.
const BCRYPT_COST: u32 = 10;
/// The TTL of tokens that etcd uses by default, and in place of 0.
const TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(300);
const SINCE_LOGIN: &str = "access.token_ttl_ms";
const SINCE_LAST_USE: &str = "access.token_idle_timeout_ms";

/// The validated configuration: `base` with etcd's settings on top. etcd's defaults replace only d-engine's defaults.
pub(super) fn translate(settings: &Settings, base: RaftNodeConfig) -> Result<RaftNodeConfig, Failure> {
    let mut translation =
        Translation { settings, keys: Vec::new(), warnings: settings.warnings.clone(), ignored: Vec::new() };
    translation.check_treatments()?;
    let members = translation.members()?;
    translation.client_port()?;
    translation.tls_policy()?;
    translation.authentication()?;
    translation.timeouts()?;
    translation.storage()?;
    translation.requests()?;
    translation.monitoring()?;
    let Translation { keys, mut warnings, ignored, .. } = translation;

    let invalid = |error: ConfigError| Failure::Usage(format!("configuration: {error}"));
    let is_set = |Setting { source, .. }: &Setting| source != "default" && !source.starts_with("follows from");
    let set_in_base: BTreeSet<_> = base.settings().into_iter().filter(is_set).map(|setting| setting.key).collect();
    let mut config = base;
    for (origin, key, value) in keys {
        if origin != DEFAULT || !set_in_base.contains(key) {
            // These values are written alike in JSON and in TOML.
            config = config.with_setting(&origin, key, &value.to_string()).map_err(invalid)?;
        }
    }
    let mut config = config.validate().map_err(invalid)?;
    let mode = config.etcd.mode.get_or_insert_default();
    mode.force_new_cluster = settings.enabled("force-new-cluster")?.is_some();
    mode.wal_directory = settings.get("wal-dir").map(|given| given.value.as_str().into());
    mode.peer_names = members.into_iter().map(|(name, url)| (url.address, name)).collect();
    if peer_port_trusts_client_ca(&config) {
        let kind = if config.peer.client_cert_file.is_some() { "valid" } else { "a server certificate" };
        warnings.push(format!(
            "clients and peers have the same CA, so a client certificate that is also {kind} for its host is accepted \
             on the peer port; to prevent that, list the members in --peer-cert-allowed-cn"
        ));
    }
    warnings.extend(ignored.iter().map(|origin| format!("ignoring {origin}, which has no effect in d-engine")));
    config.warnings.extend(warnings.iter().map(|warning| d_engine_common::text::visible(warning)));
    Ok(config)
}

struct Translation<'a> {
    settings: &'a Settings,
    /// The keys to set, in this order: source, key and value.
    keys: Vec<(String, &'static str, Value)>,
    warnings: Vec<String>,
    /// The sources of the settings that have no effect.
    ignored: Vec<String>,
}

impl<'a> Translation<'a> {
    fn get(&self, name: &str) -> Option<&'a Given> {
        self.settings.get(name)
    }

    /// Sets a key because of a flag, or because that flag is absent.
    fn set(&mut self, flag: &str, key: &'static str, value: impl Into<Value>) {
        let origin = self.get(flag).map_or(DEFAULT, |given| &given.origin);
        self.keys.push((origin.to_owned(), key, value.into()));
    }

    /// Sets a key to the text of a flag, if that is given.
    fn copy(&mut self, flag: &str, key: &'static str) {
        if let Some(given) = self.get(flag) {
            self.set(flag, key, given.value.as_str());
        }
    }

    fn number(&self, flag: &str) -> Result<Option<u64>, Failure> {
        self.get(flag).map(Given::number).transpose()
    }

    fn urls(&self, flag: &str) -> Result<Option<Vec<MemberUrl>>, Failure> {
        self.get(flag).map(Given::urls).transpose()
    }

    fn error(&self, flag: &str, problem: &str) -> Failure {
        self.get(flag).map_or_else(|| Failure::Usage(format!("--{flag}: {problem}")), |given| given.error(problem))
    }

    fn check_treatments(&mut self) -> Result<(), Failure> {
        for given in self.settings.all() {
            let is_off = match given.flag.is_switch {
                true => !given.switch()?,
                false => given.flag.name == "proxy" && ["off", "false"].contains(&given.value.as_str()),
            };
            match given.flag.treatment {
                Treatment::Ignored if given.flag.name.starts_with("enable-v2") && !is_off => {
                    self.warnings.push(format!(
                        "{}: d-engine does not serve the v2 API, so its clients will fail; move them to the v3 API",
                        given.origin
                    ));
                }
                Treatment::Ignored => self.ignored.push(given.origin.clone()),
                Treatment::Unsupported(reason) if !is_off => return Err(given.error(reason)),
                Treatment::Unsupported(_) | Treatment::Translated => {}
            }
        }
        if let Some(hosts) = self.get("host-whitelist").filter(|hosts| !hosts.list().any(|host| host == "*")) {
            return Err(hosts.error(
                "the Host header is not checked; requests from web pages are always rejected, so remove this setting",
            ));
        }
        if self.get("enable-grpc-gateway").map(Given::switch).transpose()? == Some(false) {
            let problem =
                "the JSON gateway cannot be disabled; it requires the same credentials as gRPC, so remove this setting";
            return Err(self.error("enable-grpc-gateway", problem));
        }
        Ok(())
    }

    fn name(&self) -> &'a str {
        self.get("name").map_or("default", |name| &name.value)
    }

    fn data_directory(&self) -> String {
        self.get("data-dir").map_or_else(|| format!("{}.etcd", self.name()), |given| given.value.clone())
    }

    /// The name, the data directory, the initial cluster and the peer port. Returns the peer URL of each name.
    fn members(&mut self) -> Result<BTreeMap<String, MemberUrl>, Failure> {
        let (name, directory) = (self.name(), self.data_directory());
        // As in etcd, the flags for bootstrapping may be outdated once a member has data.
        let has_data = has_member_data(Path::new(&directory));
        self.set("name", "cluster.name", name);
        self.set("data-dir", "cluster.db_root_dir", directory);
        self.set("name", "cluster.auto_node_id", true);

        let mut is_new = match self.get("initial-cluster-state") {
            Some(state) if state.value.eq_ignore_ascii_case("existing") => false,
            Some(state) if !state.value.eq_ignore_ascii_case("new") => return Err(state.invalid("new or existing")),
            _ => true,
        };
        for discovery in
            ["discovery", "discovery-srv", "discovery-endpoints"].map(|flag| self.get(flag)).into_iter().flatten()
        {
            if !has_data {
                return Err(
                    discovery.error("discovery is not supported; list the members in --initial-cluster instead")
                );
            }
            self.ignored.push(discovery.origin.clone());
            is_new = false;
        }

        let advertised = self.urls("initial-advertise-peer-urls")?;
        let mut members = self.initial_cluster()?;
        let listed = members.get(name).cloned();
        if listed.is_none() && !members.is_empty() {
            if !has_data {
                return Err(
                    self.error("initial-cluster", &format!("no member is named `{name}`; add it, or correct --name"))
                );
            }
            is_new = false;
        }
        let own = match (listed, advertised) {
            (Some(listed), Some(advertised))
                if !has_data && !advertised.iter().any(|url| may_be_same(url, &listed)) =>
            {
                let problem = format!("--initial-cluster has {name} at {listed}; give the same URL in both");
                return Err(self.error("initial-advertise-peer-urls", &problem));
            }
            (Some(listed), advertised)
                if !has_data
                    || advertised.as_ref().is_none_or(|urls| urls.iter().any(|url| may_be_same(url, &listed))) =>
            {
                listed
            }
            (_, advertised) => {
                advertised.into_iter().flatten().min().unwrap_or_else(|| plain_url(ETCD_PEER_ADDRESS_DEFAULT))
            }
        };
        if has_data {
            members.retain(|_, url| url.address != own.address);
        } else if let Some(other) = members.values().find(|url| url.is_tls != own.is_tls) {
            let problem = format!("{other} and {own} have different schemes; use TLS for all peers or for none");
            return Err(self.error("initial-cluster", &problem));
        }
        members.insert(name.to_owned(), own.clone());

        // In the order of the names, as `d-engine snapshot restore` numbers them.
        let numbered = || (1u32..).zip(&members);
        let id = numbered().find(|(_, (member, _))| *member == name).map_or(1, |(id, _)| id);
        let list: Vec<_> = numbered().map(|(id, (_, url))| format!("{id}={}", url.address)).collect();
        let list_flag =
            if self.get("initial-cluster").is_some() { "initial-cluster" } else { "initial-advertise-peer-urls" };
        self.set("name", "cluster.node_id", id);
        self.set(list_flag, "cluster.initial_cluster", list.join(","));
        self.set("initial-cluster-state", "cluster.initial_cluster_state", if is_new { "new" } else { "existing" });
        self.peer_port(&own)?;
        Ok(members)
    }

    /// The peer URL of each name in `--initial-cluster`. Of several URLs, the one that sorts first is used.
    fn initial_cluster(&mut self) -> Result<BTreeMap<String, MemberUrl>, Failure> {
        let Some(given) = self.get("initial-cluster") else { return Ok(BTreeMap::new()) };
        let mut urls: BTreeMap<String, BTreeSet<MemberUrl>> = BTreeMap::new();
        for item in given.list() {
            let (name, url) = item.split_once('=').ok_or_else(|| given.invalid("a list of NAME=URL"))?;
            let url = MemberUrl::parse(url.trim()).map_err(|problem| given.error(problem))?;
            urls.entry(name.trim().to_owned()).or_default().insert(url);
        }
        if urls.is_empty() {
            return Err(given.invalid("a list of NAME=URL"));
        }
        if urls.values().any(|urls| urls.len() > 1) {
            self.warnings
                .push(format!("{}: a member is reached at only one peer URL, the one that sorts first", given.origin));
        }
        Ok(urls.into_iter().filter_map(|(name, mut urls)| Some((name, urls.pop_first()?))).collect())
    }

    fn authentication(&mut self) -> Result<(), Failure> {
        let token = self.get("auth-token");
        let option = |name: &str| token?.list().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
        if let Some(given) = token.filter(|given| !matches!(given.list().next(), Some("simple" | "jwt"))) {
            return Err(given.invalid("simple or jwt"));
        }
        // In etcd, a token that stays in use has no maximum age.
        self.keys.push((DEFAULT.to_owned(), SINCE_LOGIN, 0.into()));
        let (given, key, time) = token_lifetime(self.settings)?;
        match (given, self.settings.enabled("allow-tokens-without-ttl")?) {
            (given, None) => self.set(given.map_or("auth-token-ttl", |given| given.flag.name), key, milliseconds(time)),
            (Some(given), Some(off)) => {
                self.warnings.push(format!("{}: the TTL has no effect with {}", given.origin, off.origin));
            }
            (None, Some(_)) => {}
        }
        match (option("pub-key"), token.filter(|_| option("ttl").is_none())) {
            (Some(file), _) => self.set("auth-token", "access.jwt_key_file", file),
            (None, Some(given)) => self.ignored.push(given.origin.clone()),
            (None, None) => {}
        }
        match self.get("bcrypt-cost").map(|given| Ok::<_, Failure>((given, given.number::<u32>()?))).transpose()? {
            Some((given, cost)) if cost > BCRYPT_COST => {
                return Err(given
                    .error(format!("new passwords are always hashed with cost {BCRYPT_COST}; remove this setting")));
            }
            Some((given, cost)) if cost < BCRYPT_COST => self.ignored.push(given.origin.clone()),
            _ => {}
        }
        Ok(())
    }

    /// A follower of etcd campaigns after one to two election timeouts. With a lease of half that timeout, a follower
    /// here campaigns after 1.25 to 1.5 of them.
    fn timeouts(&mut self) -> Result<(), Failure> {
        let lease = (self.number("election-timeout")?.unwrap_or(1000) / 2).max(LEASE_MS_MIN);
        self.set("election-timeout", "raft.read_consistency.lease_duration_ms", lease);
        if let Some(interval) = self.number("heartbeat-interval")? {
            let interval = interval.min(lease / HEARTBEATS_PER_ELECTION_MIN).max(HEARTBEAT_MS_MIN);
            self.set("heartbeat-interval", "raft.election.heartbeat_interval", interval);
        }
        let is_strict = self.get("strict-reconfig-check").map(Given::switch).transpose()?.unwrap_or(true);
        self.set(
            "strict-reconfig-check",
            "etcd.member_change_delay_ms",
            if is_strict { HEALTH_INTERVAL_MS } else { 0 },
        );
        Ok(())
    }

    fn storage(&mut self) -> Result<(), Failure> {
        const RETENTION: &str = "auto-compaction-retention";
        let quota = self.get("quota-backend-bytes").map(Given::number::<i64>).transpose()?.filter(|bytes| *bytes != 0);
        // A negative quota is none.
        self.set("quota-backend-bytes", "store.max_bytes", quota.unwrap_or(QUOTA_BYTES_DEFAULT).max(0));
        if let Some(count) = self.number("snapshot-count")?.filter(|count| *count != 0) {
            self.set("snapshot-count", "raft.snapshot.max_log_entries_before_snapshot", count);
        }
        if let Some(count) = self.number("snapshot-catchup-entries")? {
            self.set("snapshot-catchup-entries", "raft.snapshot.retained_log_entries", count);
        }
        if let Some(time) =
            self.get("corrupt-check-time").map(Given::duration).transpose()?.filter(|time| !time.is_zero())
        {
            self.set("corrupt-check-time", "raft.state_machine.check_interval_ms", milliseconds(time));
        }
        let by_revision = match self.get("auto-compaction-mode") {
            Some(mode) if mode.value.eq_ignore_ascii_case("revision") => true,
            Some(mode) if !mode.value.eq_ignore_ascii_case("periodic") => {
                return Err(mode.invalid("periodic or revision"));
            }
            _ => false,
        };
        let retention = match self.get(RETENTION) {
            None => Duration::ZERO,
            Some(given) if by_revision => match given.number::<u64>()? {
                0 => Duration::ZERO,
                revisions => {
                    self.set(RETENTION, "raft.state_machine.history.retained_revisions", revisions);
                    REVISION_COMPACTION_PERIOD
                }
            },
            Some(given) => match given.value.parse::<u64>() {
                Ok(hours) => Duration::from_secs(hours.saturating_mul(3600)),
                Err(_) => given.duration()?,
            },
        };
        self.set(RETENTION, "raft.state_machine.history.retention_ms", milliseconds(retention));
        Ok(())
    }

    fn requests(&mut self) -> Result<(), Failure> {
        const PROGRESS: &str = "watch-progress-notify-interval";
        self.set("max-txn-ops", "etcd.txn_operations_max", self.number("max-txn-ops")?.unwrap_or(128));
        if let Some(given) = self.get("max-request-bytes") {
            let (bytes, max) = (given.number::<usize>()?, limits::ETCD_REQUEST_BYTES_MAX);
            if bytes > max {
                self.warnings.push(format!("{}: the effective limit is {max} bytes, not {bytes}", given.origin));
            }
            self.set("max-request-bytes", "etcd.request_bytes_max", bytes.min(max));
        }
        if let Some(streams) = self.number("max-concurrent-streams")?.filter(|streams| *streams != 0) {
            let streams = streams.min(limits::STREAMS_PER_CONNECTION_DEFAULT.into());
            self.set("max-concurrent-streams", "network.streams_per_connection_max", streams);
        }
        if let Some(time) = self.get(PROGRESS).map(Given::duration).transpose()?.filter(|time| !time.is_zero()) {
            // etcd also raises it to its minimum.
            let interval = milliseconds(time).max(*limits::ETCD_PROGRESS_INTERVAL_MS.start() as u64);
            self.set(PROGRESS, "etcd.progress_interval_ms", interval);
        }
        Ok(())
    }

    fn monitoring(&mut self) -> Result<(), Failure> {
        const LISTEN: &str = "listen-metrics-urls";
        const TRACING: &str = "enable-distributed-tracing";
        for key in ["monitoring.etcd_metrics", "etcd.public_metrics"] {
            self.keys.push((DEFAULT.to_owned(), key, true.into()));
        }
        let urls = self.urls(LISTEN)?.unwrap_or_default();
        if urls.iter().any(|url| url.is_tls) {
            let problem = "the metrics port has no TLS; use an http URL on a loopback address, or scrape /metrics on a client URL";
            return Err(self.error(LISTEN, problem));
        }
        if let Some((first, others)) = listen_addresses(&urls).split_first() {
            self.set(LISTEN, "monitoring.listen_address", first.as_str());
            self.set(LISTEN, "monitoring.extra_listen_addresses", others);
        }
        if self.settings.enabled(TRACING)?.is_some() {
            let address = self.get("distributed-tracing-address").map_or("localhost:4317", |given| &given.value);
            self.set(TRACING, "monitoring.otlp_endpoint", format!("http://{address}"));
            let per_million = self.get("distributed-tracing-sampling-rate").map(Given::number::<u32>).transpose()?;
            self.set(TRACING, "monitoring.otlp_sample_ratio", f64::from(per_million.unwrap_or(0)) / 1e6);
        }
        Ok(())
    }
}

/// The setting that limits the lifetime of tokens, if there is one, the configuration key, and the limit. As in etcd,
/// `ttl=` counts from the login and takes precedence, and `--auth-token-ttl` counts from the last use.
fn token_lifetime(settings: &Settings) -> Result<(Option<Given>, &'static str, Duration), Failure> {
    let option = settings.get("auth-token").and_then(|given| {
        let value = given.list().find_map(|option| option.strip_prefix("ttl="))?;
        Some(Given { value: value.to_owned(), ..given.clone() })
    });
    let (time, given, key) = match (option, settings.get("auth-token-ttl")) {
        (Some(given), _) => match given.duration()? {
            time if time < Duration::from_millis(1) => return Err(given.invalid("a TTL such as 30s or 10m")),
            time => (time, given, SINCE_LOGIN),
        },
        (None, Some(given)) => (Duration::from_secs(given.number()?), given.clone(), SINCE_LAST_USE),
        (None, None) => {
            let is_jwt = settings.get("auth-token").is_some_and(|given| given.list().next() == Some("jwt"));
            return Ok((None, if is_jwt { SINCE_LOGIN } else { SINCE_LAST_USE }, TOKEN_TTL_DEFAULT));
        }
    };
    Ok((Some(given), key, if time.is_zero() { TOKEN_TTL_DEFAULT } else { time }))
}

fn plain_url(address: &str) -> MemberUrl {
    MemberUrl { is_tls: false, address: address.to_owned() }
}

/// Whether two URLs may lead to the same port. Names are not resolved.
fn may_be_same(one: &MemberUrl, other: &MemberUrl) -> bool {
    let port = |url: &MemberUrl| url.address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let has_name = [one, other].iter().any(|url| url.address.parse::<SocketAddr>().is_err());
    one == other || has_name && one.is_tls == other.is_tls && port(one) == port(other)
}

/// At most what TOML's integers hold, so that validation can name the range.
fn milliseconds(time: Duration) -> u64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX).unsigned_abs()
}
