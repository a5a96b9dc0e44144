//! The addresses of the members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use d_engine_cli_common::arguments::is_host;
use d_engine_common::text;
use rustls::pki_types::DnsName;

use crate::failure::Failure;
use crate::output::quoted;

const DEFAULT_PORT: u16 = 9081;
/// A member's monitoring port is this much above its port.
const MONITORING_OFFSET: u16 = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    /// A host name in lowercase, or an IP address without brackets.
    pub(super) name: String,
    pub(super) port: u16,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(typed: &str) -> Result<Self, String> {
        let typed = typed.trim().to_ascii_lowercase();
        let invalid = || {
            let typed = text::visible(&typed);
            format!("`{typed}` is not HOST or HOST:PORT, such as db1.example.org, 10.0.0.1:9081 or [fd00::1]:9081")
        };
        let bare = typed.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&typed);
        let (name, port) = match (bare.parse::<IpAddr>(), typed.parse::<SocketAddr>(), typed.split_once(':')) {
            (Ok(ip), ..) => (ip.to_string(), DEFAULT_PORT),
            (_, Ok(address), _) if !typed.contains('%') => (address.ip().to_string(), address.port()),
            (.., Some((name, port))) => (name.to_owned(), port.parse().map_err(|_| invalid())?),
            (.., None) => (typed.clone(), DEFAULT_PORT),
        };
        let host = Self { name: name.strip_suffix('.').unwrap_or(&name).to_owned(), port };
        match host.ip() {
            Some(ip) if ip.is_unspecified() || ip.is_multicast() => {
                Err(format!("{ip} is not the address of one host: pass the address at which the others reach it"))
            }
            None if !is_host(&host.name) || DnsName::try_from(host.name.as_str()).is_err() => Err(invalid()),
            _ if !(1..=u16::MAX - MONITORING_OFFSET).contains(&port) => Err(format!(
                "the port must be 1 to {}, because the monitoring port is {MONITORING_OFFSET} above it",
                u16::MAX - MONITORING_OFFSET
            )),
            _ => Ok(host),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_ipv6() {
            true => write!(f, "[{}]:{}", self.name, self.port),
            false => write!(f, "{}:{}", self.name, self.port),
        }
    }
}

impl Host {
    fn ip(&self) -> Option<IpAddr> {
        self.name.parse().ok()
    }

    pub(super) fn is_ipv6(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_ipv6())
    }

    fn is_loopback(&self) -> bool {
        self.name == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    pub(crate) fn monitoring(&self) -> Self {
        Self { name: self.name.clone(), port: self.port + MONITORING_OFFSET }
    }

    /// Runs a command there as root.
    pub(super) fn ssh(&self, command: &str) -> String {
        format!("ssh root@{} {}", self.name, quoted(command))
    }
}

/// The hosts of a cluster, by member ID. They are all on this machine, for a trial, or each on its own.
#[derive(Clone, Debug)]
pub(crate) struct Members(BTreeMap<u32, Host>);

impl Members {
    pub(crate) fn new(hosts: Vec<Host>) -> Result<Self, Failure> {
        if ![1, 3, 5].contains(&hosts.len()) {
            return Err(Failure::Usage(format!(
                "{} hosts were given, but a cluster starts with 1, 3 or 5: three members tolerate one failure, and \
                 five tolerate two",
                hosts.len()
            )));
        }
        let members = Self((1..).zip(hosts).collect());
        members.check(members.share_a_machine()).map(|()| members)
    }

    pub(super) fn listed(hosts: BTreeMap<u32, Host>) -> Self {
        Self(hosts)
    }

    /// Returns the ID of the new member.
    pub(super) fn add(&mut self, host: Host) -> Result<u32, Failure> {
        let (share_a_machine, id) = (self.share_a_machine(), self.ids().max().unwrap_or(0).saturating_add(1));
        if let Some((used, _)) = self.0.iter().find(|(_, other)| **other == host) {
            return Err(Failure::Usage(format!(
                "member {used} has the address {host}: if you have removed that member, delete its directory n{used} first"
            )));
        }
        self.0.insert(id, host);
        self.check(share_a_machine).map(|()| id)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    /// `id` must be one of [`ids`](Self::ids).
    pub(crate) fn host(&self, id: u32) -> &Host {
        &self.0[&id]
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.0.values()
    }

    /// Their addresses, as a client takes them.
    pub(super) fn endpoints(&self) -> String {
        self.hosts().map(Host::to_string).collect::<Vec<_>>().join(",")
    }

    /// Whether they run on this machine, from the directory that has their files.
    pub(crate) fn share_a_machine(&self) -> bool {
        self.hosts().all(Host::is_loopback) || (self.0.len() > 1 && self.name_count() == 1)
    }

    fn name_count(&self) -> usize {
        self.hosts().map(|host| &host.name).collect::<BTreeSet<_>>().len()
    }

    fn check(&self, share_a_machine: bool) -> Result<(), Failure> {
        let mut taken = BTreeSet::new();
        let mut addresses = self.hosts().flat_map(|host| [host.to_string(), host.monitoring().to_string()]);
        if let Some(address) = addresses.find(|address| !taken.insert(address.replace("localhost:", "127.0.0.1:"))) {
            return Err(Failure::Usage(format!(
                "two members would use {address}: give each its own host or port, and keep the port that is \
                 {MONITORING_OFFSET} above it free for monitoring"
            )));
        }
        let are_apart = self.name_count() == self.0.len() && !self.hosts().any(Host::is_loopback);
        let is_consistent = if share_a_machine { self.share_a_machine() } else { are_apart };
        let problem = "only some of the members would share a machine: give each its own host, with an address that \
                       the others can reach, or put all of them on this machine for a trial";
        if is_consistent { Ok(()) } else { Err(Failure::Usage(problem.to_owned())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_people_type_them() {
        for (typed, address) in [
            (" DB1.Example.org. ", "db1.example.org:9081"),
            ("db1:7000", "db1:7000"),
            ("10.0.0.1", "10.0.0.1:9081"),
            ("FD00:0::1", "[fd00::1]:9081"),
            ("[fd00::1]", "[fd00::1]:9081"),
            ("[fd00::1]:7000", "[fd00::1]:7000"),
        ] {
            assert_eq!(typed.parse::<Host>().unwrap().to_string(), address);
        }
        for typed in
            ["", "0.0.0.0", "10.0.0.256", "a:0", "a:65500", "a:b", "-oX", "a;b", "*.a", "https://a", "[fe80::1%1]:1"]
        {
            assert!(typed.parse::<Host>().is_err(), "{typed}");
        }
    }

    #[test]
    fn members_are_all_on_this_machine_or_each_on_its_own() {
        let share = |hosts: &str| {
            let hosts = hosts.split(' ').map(|host| host.parse().unwrap()).collect();
            Members::new(hosts).ok().map(|members| members.share_a_machine())
        };
        assert_eq!(["a", "a b c"].map(share), [Some(false); 2]);
        assert_eq!(["localhost", "127.0.0.1 127.0.0.2 ::1", "a:1 a:2 a:3"].map(share), [Some(true); 3]);
        assert_eq!(["a b", "a a a", "a:1 a:2 b", "a b localhost", "a:1 a:2 a:101"].map(share), [None; 5]);
    }
}
