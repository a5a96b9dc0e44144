//! Resolves host names with the C library, and makes musl find the names that glibc finds.
//!
//! For a name with at least `ndots` dots (one by default), glibc tries the name as it is, and then in each search
//! domain. musl tries only the name as it is, so it cannot resolve `node1.dc1`. It also ignores `LOCALDOMAIN`, and
//! derives no search domain from the host name. So when musl fails, the search domains are tried here. Every lookup
//! of this module therefore uses the same search domains, whatever the C library is.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper_util::client::legacy::connect::dns::Name;
use tokio::net::{TcpListener, TcpStream};
use tower_service::Service;

/// The shortest timeout that `/etc/resolv.conf` can set for a name server.
const NAME_SERVER_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// As [`TcpListener::bind`] for `host:port`.
///
/// # Errors
/// If the lookup fails, or no address can be bound.
pub async fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(lookup(address.to_owned()).await?.as_slice()).await
}

/// As [`TcpStream::connect`] for `host:port`. Unlike a [`Dialer`](super::Dialer), it never uses an address that DNS
/// has not just confirmed.
///
/// # Errors
/// If the lookup fails, or no address accepts the connection.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(lookup(address.to_owned()).await?.as_slice()).await
}

/// Resolves names for hyper's connector.
#[derive(Clone, Copy, Debug)]
pub struct Resolver;

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move { lookup(format!("{name}:0")).await.map(Vec::into_iter) })
    }
}

/// The addresses of `host:port`.
///
/// # Errors
/// If the lookup fails.
pub async fn lookup(address: String) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(literal) => Ok(vec![literal]),
        Err(_) => tokio::task::spawn_blocking(move || resolve(&address)).await?,
    }
}

/// The addresses of `host:port`. Blocks for as long as the name servers take.
pub(super) fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let system = |address: &str| address.to_socket_addrs().map(Iterator::collect);
    if !cfg!(target_env = "musl") {
        return system(address);
    }
    let musl = |address: &str| {
        let begun = Instant::now();
        system(address).map_err(|error| {
            // musl has one error for a timeout and for SERVFAIL, and the standard library keeps only its text.
            let has_timed_out = error.to_string().ends_with("Try again") && begun.elapsed() >= NAME_SERVER_TIMEOUT_MIN;
            if has_timed_out { io::Error::new(io::ErrorKind::TimedOut, error) } else { error }
        })
    };
    search(address, musl, || {
        let configuration = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        search_domains(std::env::var("LOCALDOMAIN").ok().as_deref(), &configuration, &host_name)
    })
}

/// Resolves `address` as it is, and then in each of the `domains`. The error is that of the first attempt.
///
/// As with glibc, a timeout in a domain ends the search. A timeout of the name itself does not: a name server that
/// cannot reach the internet may still know the local domains.
fn search(
    address: &str,
    resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>>,
    domains: impl FnOnce() -> Vec<String>,
) -> io::Result<Vec<SocketAddr>> {
    resolve(address).or_else(|error| {
        let Some((host, port)) = address.rsplit_once(':').filter(|(host, _)| !host.ends_with(['.', ']'])) else {
            return Err(error);
        };
        // The final dot keeps the C library from appending a second domain.
        for domain in domains() {
            match resolve(&format!("{host}.{domain}.:{port}")) {
                Ok(addresses) => return Ok(addresses),
                Err(failure) if failure.kind() == io::ErrorKind::TimedOut => break,
                Err(_) => {}
            }
        }
        Err(error)
    })
}

/// glibc's search list: `LOCALDOMAIN`, else the last `search` or `domain` line, else the domain of the host name.
fn search_domains(local_domain: Option<&str>, resolv_conf: &[u8], host_name: &str) -> Vec<String> {
    let (configuration, _unknown_lines) = resolv_conf::Config::parse_with_errors(resolv_conf);
    let configured: Vec<&str> = configuration.get_last_search_or_domain().map(String::as_str).collect();
    let domains = match local_domain {
        Some(domains) => domains.split_whitespace().collect(),
        None if configured.is_empty() => host_name.trim().split_once('.').map(|(_, own)| own).into_iter().collect(),
        None => configured,
    };
    let domains = domains.into_iter().map(|domain| domain.trim_matches('.'));
    domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Whether `address` resolves if only `existing` exists, and what was looked up.
    fn find(address: &str, existing: &str) -> (bool, Vec<String>) {
        let lookups = RefCell::new(Vec::new());
        let resolve = |address: &str| {
            lookups.borrow_mut().push(address.to_owned());
            if address == existing { Ok(vec![([10, 0, 0, 1], 1).into()]) } else { Err(io::ErrorKind::NotFound.into()) }
        };
        let found = search(address, resolve, || vec!["a.test".to_owned(), "b.test".to_owned(), "c.test".to_owned()]);
        (found.is_ok(), lookups.into_inner())
    }

    #[test]
    fn dotted_name_is_tried_as_it_is_and_then_in_each_search_domain() {
        let (found, lookups) = find("node1.dc1:1", "node1.dc1.b.test.:1");
        assert!(found);
        assert_eq!(lookups, ["node1.dc1:1", "node1.dc1.a.test.:1", "node1.dc1.b.test.:1"]);
        assert_eq!(find("node1.dc1:1", "node1.dc1:1"), (true, vec!["node1.dc1:1".to_owned()]));
        assert!(!find("node1.dc1:1", "node2.dc1:1").0);
    }

    #[test]
    fn timeout_in_a_search_domain_ends_the_search() {
        let lookups = RefCell::new(Vec::new());
        let silent = |address: &str| {
            lookups.borrow_mut().push(address.to_owned());
            Err(io::ErrorKind::TimedOut.into())
        };
        search("node1.dc1:1", silent, || vec!["a.test".to_owned(), "b.test".to_owned()]).unwrap_err();
        assert_eq!(lookups.into_inner(), ["node1.dc1:1", "node1.dc1.a.test.:1"]);
    }

    #[test]
    fn absolute_name_is_not_searched() {
        assert_eq!(find("node1.dc1.:1", ""), (false, vec!["node1.dc1.:1".to_owned()]));
    }

    #[test]
    fn search_domains_come_from_where_glibc_takes_them() {
        let of_file = |file: &str| search_domains(None, file.as_bytes(), "host.own.test\n");
        assert_eq!(of_file("search a.test b.test.\nnameserver 10.0.0.1\n"), ["a.test", "b.test"]);
        assert_eq!(of_file("# comment\r\noptions unknown\r\nnonsense\r\nsearch\ta.test\r\n"), ["a.test"]);
        assert_eq!(of_file("search a.test\ndomain b.test\n"), ["b.test"]);
        assert_eq!(of_file("domain b.test\nsearch a.test\n"), ["a.test"]);
        assert_eq!(of_file(""), ["own.test"]);
        assert!(of_file("search .\n").is_empty());
        assert!(search_domains(None, b"", "host\n").is_empty());
        assert_eq!(search_domains(Some("x.test y.test"), b"search a.test\n", ""), ["x.test", "y.test"]);
    }
}
