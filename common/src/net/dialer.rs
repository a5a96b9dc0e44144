//! Connects to a `host:port` although DNS is slow or down, or some of the name's addresses are dead.
//!
//! Lookups run in the background, one at a time for each name, and outlive the caller that started them. Only the first
//! connection has to wait for one. Later connections give the lookup a short head start, and then use the last known
//! addresses. The addresses are tried in parallel, as in RFC 8305.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Dialed, search};

/// How long a lookup may take before the last known addresses are used. A healthy name server is faster, so a name
/// that has moved is found at once.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(50);
/// Shortest pause between two lookups of a name: callers retry a dead server many times a second.
const LOOKUP_PAUSE: Duration = Duration::from_millis(250);
/// How long the result of a lookup counts as confirmed while the next lookup is pending.
const CONFIRMED_FOR: Duration = Duration::from_secs(5);
/// How long an attempt runs alone before the next address is tried too: the minimum that RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Connects to one `host:port`, and remembers the addresses of its host name. Clones share them.
#[derive(Clone)]
pub struct Dialer(Arc<Name>);

struct Name {
    address: String,
    /// Set if the host is an IP address.
    literal: Option<SocketAddr>,
    resolve: Box<Resolve>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The result of the last lookup that succeeded, or the fallback.
    addresses: Vec<SocketAddr>,
    /// When the pending lookup began.
    pending_since: Option<Instant>,
    /// When the last lookup ended, and why it failed.
    ended: Option<Instant>,
    error: Option<String>,
}

impl State {
    fn is_confirmed(&self) -> bool {
        self.error.is_none() && self.ended.is_some_and(|ended| ended.elapsed() < CONFIRMED_FOR)
    }
}

impl Dialer {
    /// Returns a dialer for `host:port`. It uses `fallback`, such as an address saved by an earlier process, until a
    /// lookup succeeds.
    #[must_use]
    pub fn new(address: &str, fallback: Option<SocketAddr>) -> Self {
        Self::resolving_with(address, fallback, Box::new(search::resolve))
    }

    fn resolving_with(address: &str, fallback: Option<SocketAddr>, resolve: Box<Resolve>) -> Self {
        let state = watch::Sender::new(State { addresses: Vec::from_iter(fallback), ..State::default() });
        Self(Arc::new(Name { address: address.to_owned(), literal: address.parse().ok(), resolve, state }))
    }

    /// Connects to the first address that accepts the connection. Each address gets `timeout`. The first call also waits
    /// as [`resolve`](Self::resolve) does. Cancel-safe.
    ///
    /// # Errors
    /// If the name has never been resolved, or no address accepts the connection.
    pub async fn connect(&self, timeout: Duration) -> io::Result<Dialed> {
        let (addresses, is_unconfirmed) = self.addresses().await?;
        let stream = race(&addresses, timeout).await.map_err(|error| match self.dns_problem() {
            Some(problem) if is_unconfirmed => {
                io::Error::new(error.kind(), format!("{error} at the last known address, and {problem}"))
            }
            _ => error,
        })?;
        stream.set_nodelay(true)?;
        Ok(Dialed { stream, is_unconfirmed })
    }

    /// Waits until there is an address to connect to. If none is known, that takes as long as the system's resolver
    /// does. Cancel-safe: the lookup continues, and the next call uses its result.
    ///
    /// # Errors
    /// If the lookup fails and no address is known.
    pub async fn resolve(&self) -> io::Result<()> {
        self.addresses().await.map(drop)
    }

    /// Whether there is an address to connect to, so that [`connect`](Self::connect) does not wait for DNS.
    #[must_use]
    pub fn has_address(&self) -> bool {
        self.0.literal.is_some() || !self.0.state.borrow().addresses.is_empty()
    }

    /// Describes the last lookup if it failed, or the pending one if it is slow.
    #[must_use]
    pub fn dns_problem(&self) -> Option<String> {
        let (state, host) = (self.0.state.borrow(), self.0.host());
        let is_slow = state.pending_since.is_some_and(|since| since.elapsed() >= LOOKUP_HEAD_START);
        match &state.error {
            Some(error) => Some(format!("the DNS lookup of {host} failed: {error}")),
            None => is_slow.then(|| format!("the DNS lookup of {host} has not finished: check the name servers")),
        }
    }

    /// Whether the name no longer has the address `remote`. Repeats the lookup every few seconds until one succeeds, so
    /// the future is pending for as long as DNS is down. Cancel-safe.
    pub async fn has_moved_from(&self, remote: SocketAddr) -> bool {
        loop {
            lookup_ended(self.start_lookup()).await;
            {
                let state = self.0.state.borrow();
                if state.error.is_none() {
                    return !state.addresses.contains(&remote);
                }
            }
            tokio::time::sleep(CONFIRMED_FOR).await;
        }
    }

    /// Whether the last lookup that succeeded did not list `remote`. Never waits: it starts the next lookup if the last
    /// one is a few seconds old, so a caller that asks regularly learns of a move.
    #[must_use]
    pub fn is_outdated(&self, remote: SocketAddr) -> bool {
        if self.0.literal.is_some() {
            return false;
        }
        let (is_listed, ended) = {
            let state = self.0.state.borrow();
            (state.addresses.contains(&remote), state.ended)
        };
        if ended.is_none_or(|ended| ended.elapsed() >= CONFIRMED_FOR) {
            self.start_lookup();
        }
        !is_listed
    }

    /// The addresses to try, and whether they are unconfirmed.
    async fn addresses(&self) -> io::Result<(Vec<SocketAddr>, bool)> {
        if let Some(literal) = self.0.literal {
            return Ok((vec![literal], false));
        }
        let lookup = self.start_lookup();
        let (is_known, pending_for) = {
            let state = lookup.borrow();
            (!state.addresses.is_empty(), state.pending_since.map(|since| since.elapsed()).unwrap_or_default())
        };
        if is_known {
            // Whether or not the lookup ends in time, the state has the addresses to use.
            let _ = tokio::time::timeout(LOOKUP_HEAD_START.saturating_sub(pending_for), lookup_ended(lookup)).await;
        } else {
            lookup_ended(lookup).await;
        }
        let (addresses, is_confirmed) = {
            let state = self.0.state.borrow();
            (state.addresses.clone(), state.is_confirmed())
        };
        if addresses.is_empty() {
            return Err(io::Error::other(self.dns_problem().unwrap_or_default()));
        }
        Ok((addresses, !is_confirmed))
    }

    /// Starts a lookup, unless one is pending or has only just ended.
    fn start_lookup(&self) -> watch::Receiver<State> {
        let is_due = self.0.state.send_if_modified(|state| {
            let is_due =
                state.pending_since.is_none() && state.ended.is_none_or(|ended| ended.elapsed() >= LOOKUP_PAUSE);
            if is_due {
                state.pending_since = Some(Instant::now());
            }
            is_due
        });
        if is_due {
            // Not on Tokio's blocking threads: a runtime waits for those when it shuts down.
            let name = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("d-engine-dns".to_owned());
            if let Err(error) = thread.spawn(move || name.end_lookup((name.resolve)(&name.address))) {
                self.0.end_lookup(Err(error));
            }
        }
        self.0.state.subscribe()
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dialer").field(&self.0.address).finish()
    }
}

impl Name {
    fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host)
    }

    fn end_lookup(&self, result: io::Result<Vec<SocketAddr>>) {
        self.state.send_modify(|state| {
            (state.pending_since, state.ended) = (None, Some(Instant::now()));
            match result {
                Ok(addresses) if addresses.is_empty() => state.error = Some("the name has no address".to_owned()),
                Ok(addresses) => (state.addresses, state.error) = (addresses, None),
                Err(error) => {
                    let error = error.to_string();
                    state.error = Some(error.trim_start_matches("failed to lookup address information: ").to_owned());
                }
            }
        });
    }
}

async fn lookup_ended(mut state: watch::Receiver<State>) {
    // The sender lives as long as the dialer.
    let _ = state.wait_for(|state| state.pending_since.is_none()).await;
}

/// Connects to the first of the addresses that accepts. The next attempt begins when one fails or takes a while.
async fn race(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    // Callers may give up after `timeout`, so every attempt begins in its first half.
    let delay = ATTEMPT_DELAY.min(timeout / 2 / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1));
    let mut untried = addresses.iter().copied();
    let mut attempts = JoinSet::new();
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(attempt(address, timeout));
        }
        tokio::select! {
            biased;
            ended = attempts.join_next() => match ended.transpose()? {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = tokio::time::sleep(delay), if untried.len() > 0 => {}
        }
    }
}

async fn attempt(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {timeout:?}"));
    tokio::time::timeout(timeout, TcpStream::connect(address)).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3600);

    type Answers = mpsc::SyncSender<io::Result<Vec<SocketAddr>>>;

    /// A dialer whose lookups hang until the test sends their results.
    fn dialer(fallback: Option<SocketAddr>) -> (Dialer, Answers) {
        let (answers, answered) = mpsc::sync_channel(8);
        let answered = Mutex::new(answered);
        let resolve = move |_: &str| answered.lock().unwrap().recv().unwrap_or_else(|_| Ok(Vec::new()));
        (Dialer::resolving_with("node.test:1", fallback, Box::new(resolve)), answers)
    }

    async fn server() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    async fn reached(dialer: &Dialer) -> (SocketAddr, bool) {
        let dialed = tokio::time::timeout(Duration::from_secs(60), dialer.connect(TIMEOUT)).await.unwrap().unwrap();
        (dialed.stream.peer_addr().unwrap(), dialed.is_unconfirmed)
    }

    #[tokio::test]
    async fn last_known_address_is_used_while_a_lookup_hangs_and_after_it_fails() {
        let (_listener, address) = server().await;
        let (dialer, answers) = dialer(Some(address));
        assert_eq!(reached(&dialer).await, (address, true));
        let lookup = dialer.start_lookup();
        answers.send(Err(io::Error::other("no such name"))).unwrap();
        lookup_ended(lookup).await;
        assert_eq!(reached(&dialer).await, (address, true));
        assert_eq!(dialer.dns_problem().unwrap(), "the DNS lookup of node.test failed: no such name");
    }

    #[tokio::test]
    async fn slow_lookup_outlives_its_caller_and_is_named() {
        let (_listener, address) = server().await;
        let (dialer, answers) = dialer(None);
        assert!(tokio::time::timeout(2 * LOOKUP_HEAD_START, dialer.connect(TIMEOUT)).await.is_err());
        while dialer.dns_problem().is_none() {
            tokio::task::yield_now().await;
        }
        assert!(dialer.dns_problem().unwrap().starts_with("the DNS lookup of node.test has not finished"));
        answers.send(Ok(vec![address])).unwrap();
        assert_eq!(reached(&dialer).await.0, address);
    }

    #[tokio::test]
    async fn name_that_has_moved_is_followed() {
        let ((_old_listener, old), (_new_listener, new)) = (server().await, server().await);
        let (dialer, answers) = dialer(Some(old));
        assert_eq!(reached(&dialer).await, (old, true));
        assert!(!dialer.is_outdated(old), "the lookup is pending");
        answers.send(Ok(vec![new])).unwrap();
        answers.send(Ok(vec![new])).unwrap();
        assert!(dialer.has_moved_from(old).await);
        assert!(dialer.is_outdated(old) && !dialer.is_outdated(new));
        assert_eq!(reached(&dialer).await.0, new);
    }

    #[tokio::test]
    async fn name_that_never_resolved_fails_with_the_dns_error() {
        let (dialer, answers) = dialer(None);
        answers.send(Err(io::Error::other("no such name"))).unwrap();
        let error = dialer.connect(TIMEOUT).await.unwrap_err();
        assert_eq!(error.to_string(), "the DNS lookup of node.test failed: no such name");
    }

    #[tokio::test]
    async fn addresses_that_refuse_or_drop_packets_do_not_hide_a_live_one() {
        let bound = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket
        };
        let refusing = bound();
        // Once its backlog is full, a listener drops connection requests.
        let dropping = bound().listen(1).unwrap();
        let mut backlog = Vec::new();
        while let Ok(stream) = attempt(dropping.local_addr().unwrap(), ATTEMPT_DELAY).await {
            backlog.push(stream);
        }
        let (_listener, live) = server().await;
        let (dialer, answers) = dialer(None);
        answers.send(Ok(vec![dropping.local_addr().unwrap(), refusing.local_addr().unwrap(), live])).unwrap();
        assert_eq!(reached(&dialer).await.0, live);
    }
}
