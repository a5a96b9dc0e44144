//! The members of the cluster that a restore creates, from d-engine's flags or from those of `etcdutl`.

use std::collections::BTreeMap;

use clap::{Args, value_parser};
use d_engine_common::text;
use d_engine_proto::NodeId;
use d_engine_server::config::{ConfigError, DEFAULT_LISTEN_ADDRESS, RaftNodeConfig};

use crate::args::{trimmed, word};
use crate::failure::Failure;

#[derive(Debug, Args)]
pub(super) struct MemberArgs {
    /// ID of the new node
    #[arg(long, value_name = "ID", value_parser = trimmed(value_parser!(u32).range(1..)))]
    #[arg(required_unless_present = "name")]
    node_id: Option<u32>,
    /// Peer address of the new node
    #[arg(long, value_name = "HOST:PORT", value_parser = word(), default_value = DEFAULT_LISTEN_ADDRESS)]
    #[arg(conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    address: String,
    /// Name of the new node in --initial-cluster, in place of --node-id; IDs follow the order of the names
    #[arg(long, value_name = "NAME", value_parser = word(), conflicts_with = "node_id")]
    name: Option<String>,
    /// All members, as ID=HOST:PORT or, with --name, as NAME=URL; more than one only for etcd's data
    #[arg(long, value_name = "MEMBER,...")]
    initial_cluster: Option<String>,
    /// Peer URL of the new node, as for etcdutl; it must match --initial-cluster
    #[arg(long, value_name = "URL,...")]
    initial_advertise_peer_urls: Option<String>,
}

/// The voters of a new cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Members {
    /// The node to create.
    pub(super) own: NodeId,
    /// The peer address of each member, including that node.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Their names, if the list has names.
    pub(super) names: BTreeMap<NodeId, String>,
}

impl Members {
    pub(super) fn own_address(&self) -> &str {
        self.addresses.get(&self.own).map_or("", String::as_str)
    }

    /// The value of `d-engine server --initial-cluster`.
    pub(super) fn list(&self) -> String {
        self.addresses.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",")
    }
}

impl MemberArgs {
    /// The flags of etcd that start the member, if it was described with those of `etcdutl`.
    pub(super) fn etcd_flags(&self, members: &Members) -> Option<Vec<String>> {
        let urls = self.initial_advertise_peer_urls.as_ref().or(self.initial_cluster.as_ref());
        let scheme =
            if urls.is_some_and(|urls| urls.to_ascii_lowercase().contains("https:")) { "https" } else { "http" };
        let (name, url) = (self.name.as_ref()?, format!("{scheme}://{}", members.own_address()));
        let list = self.initial_cluster.clone().unwrap_or_else(|| format!("{name}={url}"));
        Some(vec![
            format!("--name={name}"),
            format!("--initial-cluster={list}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--listen-peer-urls={url}"),
        ])
    }

    pub(super) fn resolve(&self) -> Result<Members, Failure> {
        let advertised = self.initial_advertise_peer_urls.as_deref().and_then(|urls| text::list(urls).min());
        let advertised = advertised.map(address_of);
        let id = self.node_id.unwrap_or(1);
        let members = match (&self.initial_cluster, &self.name, &advertised) {
            (None, _, None) => Members {
                own: NodeId(id),
                addresses: [(NodeId(id), self.address.clone())].into(),
                names: BTreeMap::new(),
            },
            (None, _, Some(address)) => validated("--initial-advertise-peer-urls", id, &format!("{id}={address}"))?,
            (Some(list), None, _) => validated("--initial-cluster", id, list)?,
            (Some(list), Some(name), _) => {
                let numbered = numbered(list, name)?;
                let members = validated("--initial-cluster", numbered.own.get(), &numbered.list())?;
                Members { names: numbered.names, ..members }
            }
        };
        match advertised {
            Some(address) if address != members.own_address() => Err(Failure::Usage(format!(
                "--initial-advertise-peer-urls has the address {address}, but --initial-cluster has {} for this member",
                members.own_address()
            ))),
            _ => Ok(members),
        }
    }
}

/// Numbers etcd's list of members as `d-engine etcd` does: in the order of their names, from 1.
fn numbered(list: &str, own: &str) -> Result<Members, Failure> {
    let mut urls: BTreeMap<&str, &str> = BTreeMap::new();
    for member in text::list(list) {
        let Some((name, url)) = member.split_once('=') else {
            return Err(Failure::Usage(format!("`{member}` in --initial-cluster is not NAME=URL")));
        };
        // A name is repeated for each of its URLs.
        let first = urls.entry(name.trim()).or_insert(url.trim());
        *first = url.trim().min(*first);
    }
    let Some((_, id)) = urls.keys().zip(1..).find(|(name, _)| **name == own) else {
        let names = urls.into_keys().collect::<Vec<_>>().join(", ");
        return Err(Failure::Usage(format!("--name {own} is not in --initial-cluster, which has the names {names}")));
    };
    let names = (1..).map(NodeId).zip(urls.keys().map(|name| (*name).to_owned())).collect();
    Ok(Members {
        own: NodeId(id),
        names,
        addresses: (1..).map(NodeId).zip(urls.into_values().map(address_of)).collect(),
    })
}

fn address_of(url: &str) -> String {
    let url = url.to_ascii_lowercase();
    url.strip_prefix("https://").or(url.strip_prefix("http://")).unwrap_or(&url).trim_end_matches('/').to_owned()
}

/// Checks a list of ID=HOST:PORT by the rules that the server applies to its own.
fn validated(flag: &str, own: u32, list: &str) -> Result<Members, Failure> {
    if text::list(list).next().is_none() {
        return Err(Failure::Usage(format!("{flag} is empty")));
    }
    let validate = || -> Result<RaftNodeConfig, ConfigError> {
        let config = RaftNodeConfig::default().with_setting(flag, "cluster.initial_cluster", list)?;
        config.with_setting("--node-id", "cluster.node_id", &own.to_string())?.validate()
    };
    let members = validate().map_err(|error| Failure::Usage(error.to_string()))?.cluster.initial_cluster;
    let addresses = members.into_iter().map(|member| (NodeId(member.id), member.address)).collect();
    Ok(Members { own: NodeId(own), addresses, names: BTreeMap::new() })
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn resolve(flags: &[&str]) -> Result<(u32, String), String> {
        let matches = MemberArgs::augment_args(Command::new("restore").no_binary_name(true)).get_matches_from(flags);
        let members = MemberArgs::from_arg_matches(&matches).unwrap().resolve().map_err(|error| error.to_string())?;
        Ok((members.own.get(), members.list()))
    }

    #[test]
    fn names_are_numbered_in_their_order_however_the_list_is_written() {
        let list = " c=https://[::1]:2380/, a = HTTP://Host:2380,b=https://10.0.0.9:2380,b=https://10.0.0.2:2380,";
        let expected = (2, "1=host:2380,2=10.0.0.2:2380,3=[::1]:2380".to_owned());
        assert_eq!(resolve(&["--name", "b", "--initial-cluster", list]), Ok(expected));
        let alone = resolve(&["--name", "b", "--initial-advertise-peer-urls", "https://host:2380"]);
        assert_eq!(alone, Ok((1, "1=host:2380".to_owned())));
    }

    #[test]
    fn a_list_that_cannot_form_a_cluster_is_rejected() {
        for (list, url, expected) in [
            ("a=http://a:1", "http://a:1", "--name b is not in"),
            ("a=http://b:1,b=http://b:1", "http://b:1", "share the address"),
            ("b=http://b", "http://b", "no port"),
            ("http://b:1", "http://b:1", "is not NAME=URL"),
            ("b=http://b:1", "http://b:2", "has the address b:2"),
        ] {
            let flags = ["--name", "b", "--initial-cluster", list, "--initial-advertise-peer-urls", url];
            let error = resolve(&flags).unwrap_err();
            assert!(error.contains(expected), "{list}: {error}");
        }
    }
}
