//! A cache of the IP addresses at which the members were last reached, saved so that a node can restart while DNS is
//! down.
//!
//! The file is only a hint. An address is used until DNS lists another address, the identity of the node at the other
//! end is still verified, and unreadable lines are ignored.
//!
//! Each line has a member's `host:port`, the socket address that it resolved to, and the IP address from which this
//! node connected. A line is used only on a host that would connect from that IP address again, so that a copy of the
//! disk on another host does not reach the original cluster. For example, a staging cluster may have production's host
//! names and copies of its disks. Until staging's DNS lists those names, the file would otherwise lead its nodes to
//! production.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use d_engine_common::net::Dialer;
use d_engine_common::text;
use parking_lot::Mutex;

use crate::storage::FileIoGate;
use crate::storage::durable_file;
use crate::storage::layout::PEER_ADDRESSES_FILE;

/// The maximum bytes to read from the file: enough for hundreds of members.
const FILE_BYTES_MAX: u64 = 256 << 10;

const OWN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoints {
    pub(super) remote: SocketAddr,
    pub(super) local: IpAddr,
}

type Entries = BTreeMap<String, Endpoints>;

/// The last known addresses of the members, this node included, by their `host:port`.
#[derive(Debug)]
pub(crate) struct AddressBook {
    path: PathBuf,
    entries: Mutex<Entries>,
    saved: Mutex<Entries>,
}

impl AddressBook {
    pub(crate) async fn load(data_directory: &Path) -> Self {
        let path = data_directory.join(PEER_ADDRESSES_FILE);
        let to_read = path.clone();
        let entries = match cfg!(simulation) {
            true => Entries::new(),
            false => crate::work::spawn_blocking(move || read(&to_read).unwrap_or_default()).await.unwrap_or_default(),
        };
        Self { path, saved: Mutex::new(entries.clone()), entries: Mutex::new(entries) }
    }

    /// The address to listen on: `configured`, or its last known IP address if the name cannot be resolved now.
    pub(crate) async fn listen_address(&self, configured: &str) -> String {
        let Some(last) = self.get(configured) else { return configured.to_owned() };
        let dialer = Dialer::new(configured, None);
        let is_resolved = matches!(tokio::time::timeout(OWN_LOOKUP_TIMEOUT, dialer.resolve()).await, Ok(Ok(())));
        if is_resolved {
            return configured.to_owned();
        }
        let reason = dialer.dns_problem();
        tracing::warn!(reason, "cannot resolve {configured}: listening on its last known address, {last}");
        last.to_string()
    }

    /// Whether connections to `address` arrive at one of these listen addresses of this host. Does not see through
    /// NAT.
    pub(crate) async fn resolves_to_listener(address: &str, listeners: &[String]) -> bool {
        let mut bound: Vec<SocketAddr> = Vec::new();
        for listener in listeners {
            bound.extend(resolve(listener).await);
        }
        resolve(address).await.into_iter().any(|target| {
            let is_local = target.ip().is_loopback() || source_address(target).is_ok_and(|ip| ip == target.ip());
            let has_wildcard = bound.iter().any(|it| it.ip().is_unspecified() && it.port() == target.port());
            bound.contains(&target) || (is_local && has_wildcard)
        })
    }

    pub(crate) fn get(&self, address: &str) -> Option<SocketAddr> {
        self.entries.lock().get(address).map(|endpoints| endpoints.remote)
    }

    pub(crate) fn members_at(&self, ip: IpAddr) -> Vec<String> {
        let entries = self.entries.lock();
        let found = entries.iter().filter(|(_, endpoints)| endpoints.remote.ip().to_canonical() == ip);
        found.map(|(address, _)| address.clone()).collect()
    }

    /// Records where the member with this `host:port` has responded, unless its host is an IP address.
    pub(super) fn record(&self, address: &str, endpoints: Endpoints) {
        // A simulation has no DNS, and its IP addresses are not this host's.
        if !cfg!(simulation) && address.parse::<SocketAddr>().is_err() {
            self.entries.lock().insert(address.to_owned(), endpoints);
        }
    }

    /// Drops the entry for this `host:port` if the last successful DNS lookup of `dialer` did not list the cached IP
    /// address. Does not wait for DNS, but may start a lookup for a later call.
    pub(super) fn drop_outdated(&self, address: &str, dialer: &Dialer) {
        if self.get(address).is_some_and(|remote| dialer.is_outdated(remote)) {
            self.entries.lock().remove(address);
        }
    }

    pub(super) async fn save(&self, io_gate: &FileIoGate, is_member: impl Fn(&str) -> bool) {
        let entries = {
            let mut entries = self.entries.lock();
            entries.retain(|address, _| is_member(address));
            entries.clone()
        };
        let previously_saved = std::mem::replace(&mut *self.saved.lock(), entries.clone());
        if previously_saved == entries {
            return;
        }
        let path = self.path.clone();
        let saving = io_gate.unless_closed(move || write(&path, &entries));
        if let Ok(Ok(Err(error))) = crate::work::spawn_blocking(saving).await {
            let file = text::path(&self.path);
            tracing::warn!(%file, %error, "cannot save the members' IP addresses; a restart will depend on DNS");
        }
    }
}

async fn resolve(address: &str) -> Vec<SocketAddr> {
    if cfg!(simulation) {
        return Vec::new();
    }
    match tokio::time::timeout(OWN_LOOKUP_TIMEOUT, tokio::net::lookup_host(address.to_owned())).await {
        Ok(Ok(found)) => found.collect(),
        _ => Vec::new(),
    }
}

/// Reads the file, and keeps only the lines whose local IP address this host would connect from again.
fn read(path: &Path) -> io::Result<Entries> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let entry = |line: &str| {
        let mut words = line.split_whitespace();
        let (address, remote, local) = (words.next()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let is_this_machine = source_address(remote).is_ok_and(|source| source == local);
        is_this_machine.then(|| (address.to_owned(), Endpoints { remote, local }))
    };
    Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').lines().filter_map(entry).collect())
}

/// The IP address from which this host would connect to `remote`. Sends nothing. Binding an address would not prove
/// that it is local: with `ip_nonlocal_bind`, every address can be bound.
fn source_address(remote: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

fn write(path: &Path, entries: &Entries) -> io::Result<()> {
    let lines = entries.iter().map(|(address, Endpoints { remote, local })| format!("{address} {remote} {local}\n"));
    durable_file::replace(path, &path.with_extension("new"), lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(remote: &str, local: &str) -> Endpoints {
        Endpoints { remote: remote.parse().unwrap(), local: local.parse().unwrap() }
    }

    #[tokio::test]
    async fn addresses_of_members_survive_a_restart_on_the_same_machine() {
        let directory = tempfile::tempdir().unwrap();
        let book = AddressBook::load(directory.path()).await;
        book.record("10.0.0.9:1", endpoints("10.0.0.9:1", "127.0.0.1"));
        book.save(&FileIoGate::default(), |_| true).await;
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "IP addresses need no file");

        book.record("kept:1", endpoints("127.0.0.1:1", "127.0.0.1"));
        book.record("removed:1", endpoints("127.0.0.1:2", "127.0.0.1"));
        book.record("seen-from-elsewhere:1", endpoints("127.0.0.1:3", "203.0.113.77"));
        book.save(&FileIoGate::default(), |address| address != "removed:1").await;
        let book = AddressBook::load(directory.path()).await;
        let known = ["kept:1", "removed:1", "seen-from-elsewhere:1"].map(|address| book.get(address));
        assert_eq!(known, ["127.0.0.1:1".parse().ok(), None, None]);
    }

    #[tokio::test]
    async fn a_member_is_found_only_at_its_own_ip_address() {
        let book = AddressBook::load(tempfile::tempdir().unwrap().path()).await;
        book.record("a:1", endpoints("[::ffff:127.0.0.1]:1", "127.0.0.1"));
        book.record("b:1", endpoints("127.0.0.2:1", "127.0.0.1"));
        assert_eq!(book.members_at(Ipv4Addr::LOCALHOST.into()), ["a:1"]);
    }

    #[tokio::test]
    async fn corrupt_lines_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let content = b"\xff\0\0\na:1 nonsense 127.0.0.1\nb:1 127.0.0.1:2 127.0.0.1\r\nc:1 127.0.0.1:3 127.0";
        fs::write(directory.path().join(PEER_ADDRESSES_FILE), content).unwrap();
        let book = AddressBook::load(directory.path()).await;
        assert_eq!(["a:1", "b:1", "c:1"].map(|address| book.get(address)), [None, "127.0.0.1:2".parse().ok(), None]);
    }
}
