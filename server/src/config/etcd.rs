//! Settings that etcd's clients and tools see: the member's name and URLs, and the limits of etcd's API.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::RaftNodeConfig;
use super::address::Address;
use super::validate::{Violation, check_range, first_key, reject};
use crate::limits;

/// The release of etcd whose API is served.
pub(crate) const ETCD_VERSION: &str = "3.7.5";

/// The peer address of an etcd member for which none is configured.
pub const ETCD_PEER_ADDRESS_DEFAULT: &str = "localhost:2380";

/// Limits of etcd's API, and the settings of `d-engine etcd`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// The maximum size of a write request or a transaction, in bytes. The default is 1.5 MiB, and it can be raised to
    /// 10 MiB.
    pub request_bytes_max: usize,
    /// The maximum length of each of a transaction's three lists: comparisons, success operations and failure
    /// operations.
    pub txn_operations_max: usize,
    /// The longest time between two progress notifications to a watch that asks for them.
    pub progress_interval: Duration,
    /// For this long after its start, a member of a cluster with several voters rejects `MemberAdd` and `MemberRemove`.
    ///
    /// A nonzero delay also enables etcd's strict reconfiguration check, which has no setting of its own: `MemberAdd`
    /// then needs enough reachable voters for a quorum of the larger cluster.
    pub member_change_delay: Duration,
    /// Whether `/metrics` on the client port needs no permission.
    pub public_metrics: bool,
    /// Set only by `d-engine etcd`. It has no configuration key.
    pub mode: Option<EtcdMode>,
}

/// The settings of etcd mode, in which the server is started as `d-engine etcd`, with etcd's flags. In that mode, a
/// node sends snapshots to etcd's clients in etcd's format, and converts a data directory that `etcdutl snapshot
/// restore` has written. It needs `cluster.auto_node_id`, and the built-in log and store. `/health` on its monitoring
/// port behaves like etcd's.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EtcdMode {
    /// etcd's `--force-new-cluster`: the node keeps its data, and becomes the only member of a new cluster. Unlike
    /// etcd, the node ignores the flag if its previous start had it too, so that a flag left in a unit file does not
    /// split the cluster again at every restart.
    pub force_new_cluster: bool,
    /// etcd's `--wal-dir`: where `etcdutl` has written the WAL. `None`: in the data directory.
    pub wal_directory: Option<PathBuf>,
    /// Maps each peer address in `cluster.initial_cluster` to its member's name in etcd's `--initial-cluster`. A
    /// restarted node looks up the other members' IDs by these names, which works even if their addresses have changed.
    pub peer_names: BTreeMap<String, String>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            request_bytes_max: limits::REQUEST_BYTES_MAX,
            txn_operations_max: limits::ETCD_TXN_OPERATIONS_DEFAULT,
            progress_interval: limits::ETCD_PROGRESS_INTERVAL_DEFAULT,
            member_change_delay: Duration::ZERO,
            public_metrics: false,
            mode: None,
        }
    }
}

/// The name and client URLs of a member, as the membership records them.
///
/// They are stored in the membership's existing field for the address of the embedding application, as
/// `etcd:NAME=URL,URL`. Stored memberships have this form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EtcdMemberInfo<'a> {
    pub(crate) name: &'a str,
    pub(crate) client_urls: Vec<&'a str>,
    /// The member's old peer address, after an operator has given it a new one (`etcdctl member update`). The member
    /// keeps announcing the old address until it restarts with the new one. This field tells the leader to ignore that
    /// announcement, which would otherwise undo the update.
    pub(crate) moved_from: Option<&'a str>,
}

const MEMBER_INFO_PREFIX: &str = "etcd:";
const MOVED_FROM: &str = " moved-from=";

impl<'a> EtcdMemberInfo<'a> {
    /// Parses the text in a member's application address field. `None` if the member has no name.
    pub(crate) fn parse(application_address: &'a str) -> Option<Self> {
        let (name, rest) = application_address.strip_prefix(MEMBER_INFO_PREFIX)?.split_once('=')?;
        let (urls, moved_from) = rest.split_once(MOVED_FROM).map_or((rest, None), |(urls, from)| (urls, Some(from)));
        Some(Self { name, client_urls: urls.split(',').filter(|url| !url.is_empty()).collect(), moved_from })
    }
}

impl fmt::Display for EtcdMemberInfo<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MEMBER_INFO_PREFIX}{}={}", self.name, self.client_urls.join(","))?;
        self.moved_from.map_or(Ok(()), |address| write!(f, "{MOVED_FROM}{address}"))
    }
}

/// A URL as etcd's flags and member list have them: `http://host:port` or `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberUrl {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// host:port, in lower case.
    pub address: String,
}

impl MemberUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// A description of the problem, with any password redacted.
    pub fn parse(url: &str) -> Result<Self, String> {
        let redacted = || d_engine_common::secret::hidden(url);
        let (scheme, address) = url.split_once("://").unwrap_or_default();
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ if url.starts_with("unix") => return Err(format!("`{}`: Unix sockets are not supported", redacted())),
            _ => return Err(format!("`{}` does not begin with http:// or https://", redacted())),
        };
        Ok(Self { is_tls, address: Address::parse(address.strip_suffix('/').unwrap_or(address))?.to_string() })
    }
}

impl fmt::Display for MemberUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }
}

impl RaftNodeConfig {
    /// The text for this node's application address field in the membership: its `EtcdMemberInfo` if it has a name, and
    /// otherwise `cluster.application_address`.
    pub(crate) fn application_address_for_membership(&self) -> String {
        let Some(name) = &self.cluster.name else { return self.cluster.application_address.clone() };
        let client_urls = self.cluster.advertise_urls.iter().map(String::as_str).collect();
        EtcdMemberInfo { name, client_urls, moved_from: None }.to_string()
    }
}

/// Checks the member's name and URLs, and the ranges of `EtcdConfig`.
pub(super) fn validate(config: &RaftNodeConfig) -> Result<(), Violation> {
    const NAME: &str = "cluster.name";
    const URLS: &str = "cluster.advertise_urls";
    let RaftNodeConfig { cluster, etcd, .. } = config;
    for url in &cluster.advertise_urls {
        MemberUrl::parse(url)
            .map_err(|problem| Violation::new(URLS, problem, "write http://host:port or https://host:port"))?;
    }
    if cluster.self_replacement && cluster.auto_node_id {
        let problem = "it cannot be combined with cluster.auto_node_id, which `d-engine etcd` sets";
        let remedy = "remove the setting, and replace members with `etcdctl member remove` and `etcdctl member add`";
        return reject("cluster.self_replacement", problem, remedy);
    }
    match &cluster.name {
        Some(name) if name.is_empty() || name.contains(['=', ',']) || name.contains(char::is_control) => {
            let remedy = "choose a name that is not empty and contains no `=`, `,` or control character";
            return reject(NAME, format!("{name:?} is not a valid name"), remedy);
        }
        Some(_) if !cluster.application_address.is_empty() => {
            let problem = "a member has either a name or cluster.application_address";
            return reject(NAME, problem, "remove one of the two");
        }
        Some(_) => {}
        None => {
            if let Some(key) =
                first_key(&[(URLS, !cluster.advertise_urls.is_empty()), ("cluster.auto_node_id", cluster.auto_node_id)])
            {
                return reject(key, "this value needs cluster.name", "give every member a name");
            }
        }
    }
    // The proposal queue reserves a part of its memory for small requests, so one request may take at most half of it.
    let request_bytes_max = limits::ETCD_REQUEST_BYTES_MAX.min(config.raft.backpressure.max_pending_bytes / 2);
    let interval_ms = usize::try_from(etcd.progress_interval.as_millis()).unwrap_or(usize::MAX);
    check_range("etcd.request_bytes_max", etcd.request_bytes_max, limits::ETCD_REQUEST_BYTES_MIN..=request_bytes_max)?;
    check_range("etcd.txn_operations_max", etcd.txn_operations_max, 1..=limits::ETCD_TXN_OPERATIONS_MAX)?;
    check_range("etcd.progress_interval_ms", interval_ms, limits::ETCD_PROGRESS_INTERVAL_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members persist this text, so its format must not change.
    #[test]
    fn member_info_format_is_stable() {
        let text = "etcd:m 1=https://a:1,https://b:1 moved-from=c:2";
        let member_info =
            EtcdMemberInfo { name: "m 1", client_urls: vec!["https://a:1", "https://b:1"], moved_from: Some("c:2") };
        assert_eq!(member_info.to_string(), text);
        assert_eq!(EtcdMemberInfo::parse(text), Some(member_info));
        assert_eq!(EtcdMemberInfo::parse("etcd:2379"), None, "the address of an application on the host `etcd`");
    }
}
