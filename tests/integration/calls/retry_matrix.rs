//! The retry matrix: what a client does after each error and each fault, and what its caller sees, on real servers.
//!
//! The expectations in `retry_matrix/table.rs` were written by hand: for each fault, with the same leader and with a
//! new one, for a write without a session, a write under a session, and a read. Impossible combinations are marked
//! there with the reason. This test produces each of the others, through the fault points of the servers and through
//! proxies, with a client and a key of its own, and then reads the store past the proxies.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use comfy_table::{Table, presets};
use d_engine_client::{Client, Consistency, Error, Outcome};
use d_engine_proto::{ErrorCode, v1};
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, LeaderTerm, Shape};
use d_engine_tests::faults::proxy::{Proxy, ProxyFault, Way};
use d_engine_tests::seed::{sample, seed, size};
use d_engine_tests::wait;

mod table;

/// The timeout of a call that is meant to time out.
const CALL_TIMES_OUT: Duration = Duration::from_secs(2);
/// The timeout of a call of which only one attempt is meant to time out: an attempt gets a quarter of it.
const ATTEMPT_TIMES_OUT: Duration = Duration::from_secs(6);
/// The same, but over before a keep-alive can end the connection.
const ATTEMPT_TIMES_OUT_BEFORE_KEEP_ALIVE: Duration = Duration::from_secs(4);
/// A delay longer than an attempt under [`ATTEMPT_TIMES_OUT`], but short enough for the second attempt to be answered.
const ANSWER_DELAY: Duration = Duration::from_millis(2400);
/// The timeout of any other call: no attempt times out, however busy the machine is.
const NOTHING_TIMES_OUT: Duration = Duration::from_secs(40);
/// What a busy machine may add to a deadline.
const MARGIN: Duration = Duration::from_secs(3);
/// How often a case is tried until it happens as planned.
const TRIES: usize = 5;
/// How many lines a sample has. `ONLY` selects lines by their place and fault instead.
const SAMPLED_LINES: usize = 12;

/// The lines that no cluster has taken yet. The last ones of the table take longest, and are taken first.
type Lines = Arc<Mutex<Vec<(Route, &'static table::Line)>>>;

/// How a call reaches the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Direct(Transport),
    /// The client knows one follower, which forwards writes.
    Follower,
}

/// The kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Write,
    WriteUnderSession,
    Read,
}

impl Call {
    const ALL: [Self; 3] = [Self::Write, Self::WriteUnderSession, Self::Read];

    fn method(self) -> &'static str {
        if self == Self::Read { "Get" } else { "Put" }
    }
}

/// The expected or the observed result of one case.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Course {
    /// `ok`, or the kind of the error and the outcome.
    seen: String,
    attempts: usize,
    /// Whether more attempts are allowed.
    at_least: bool,
    /// How often the write was applied, by the version of its key.
    applied: u64,
}

impl Course {
    /// Parses a cell: `ok`, or kind and outcome; the attempts; how often applied. `None` if it has another form.
    fn read(cell: &str) -> Option<Self> {
        let words: Vec<&str> = cell.split_whitespace().collect();
        let [seen @ .., attempts, applied] = &words[..] else { return None };
        let applied = ["never", "once"].iter().position(|known| known == applied)? as u64;
        let at_least = attempts.ends_with('+');
        let attempts = attempts.trim_end_matches('+').parse().ok()?;
        let seen = seen.join(" ");
        (!seen.is_empty()).then_some(Self { seen, attempts, at_least, applied })
    }

    fn allows(&self, seen: &Self) -> bool {
        let attempts = if self.at_least { seen.attempts >= self.attempts } else { seen.attempts == self.attempts };
        attempts && (&self.seen, self.applied) == (&seen.seen, seen.applied)
    }
}

impl fmt::Display for Course {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let applied = match self.applied {
            0 => "never",
            1 => "once",
            _ => "TWICE",
        };
        write!(f, "{} {} {applied}", self.seen, self.attempts)
    }
}

/// Where a fault happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultSite {
    /// At a fault point of the leader.
    Point(&'static str),
    /// On the way to or from the leader.
    Proxy(Way),
    /// At the leader's port, before there is a connection.
    Port,
}

/// A fault, as the table names it.
#[derive(Clone, Copy, Debug)]
struct Fault {
    place: FaultSite,
    what: &'static str,
}

impl Fault {
    fn new(place: &'static str, what: &'static str) -> Self {
        let place = match place {
            "request" => FaultSite::Proxy(Way::Request),
            "answer" => FaultSite::Proxy(Way::Answer),
            "connect" => FaultSite::Port,
            point => FaultSite::Point(point),
        };
        Self { place, what }
    }

    /// The fault point that `call` passes: a read is neither proposed nor committed.
    fn point(point: &str, call: Call) -> &str {
        match (call, point) {
            (Call::Read, "before-propose") => "received",
            (Call::Read, "after-commit") => "before-reply",
            _ => point,
        }
    }

    fn mishap(self) -> ProxyFault {
        match self.what {
            "reset" => ProxyFault::Reset,
            "truncate" => ProxyFault::Truncate,
            "black hole" => ProxyFault::BlackHole,
            "half open" => ProxyFault::HalfOpen,
            "late" => ProxyFault::Delay(ANSWER_DELAY),
            "goaway" => ProxyFault::GoAway,
            "goaway later" => ProxyFault::GoAwayLater,
            "refuse stream" => ProxyFault::RefuseStream,
            other => panic!("no such mishap: {other}"),
        }
    }

    /// Whether the connection delivers nothing any more.
    fn kills_the_connection(self) -> bool {
        ["black hole", "half open"].contains(&self.what)
    }

    /// Whether calls are meant to time out.
    fn is_silent(self) -> bool {
        ["silence", "black hole", "half open", "late"].contains(&self.what) || self.what.starts_with("delay")
    }
}

struct Matrix {
    cluster: Cluster,
    /// Of the current line.
    route: Route,
    cases: usize,
}

impl Matrix {
    fn proxy(&self, id: u32) -> Proxy {
        self.cluster.node(id).proxy.clone().unwrap()
    }

    fn ids(&self) -> Vec<u32> {
        self.cluster.nodes().iter().map(|node| node.id).collect()
    }

    /// A client that knows the leader and has a session, and that leader. A fault at a former leader would not happen.
    async fn client(&self, call: Call, timeout: Duration) -> (Client, LeaderTerm) {
        wait::until("a client of the current leader", wait::TIMEOUT, || async {
            let leader_term = self.cluster.leader_term().await;
            let client = match self.route {
                Route::Direct(transport) => transport.client().endpoints(self.cluster.addresses()),
                Route::Follower => Client::builder()
                    .endpoints([self.proxy(leader_term.leader % 3 + 1).address().to_string()])
                    .only_endpoints(true),
            };
            let client = client.sessions(call == Call::WriteUnderSession);
            let client = client.default_consistency(Consistency::Linearizable).call_timeout(timeout);
            let client = client.connect().await.ok()?;
            // Learned now, since a later request for it would tell the client of a new leader too soon.
            wait::until("the client to know the leader", wait::TIMEOUT, || async { client.leader() }).await;
            let written = client.put("warm", "").timeout(NOTHING_TIMES_OUT).await;
            if self.cluster.leader_term().await != leader_term {
                return None;
            }
            // Only now: an election fails a write without a session.
            written.unwrap();
            Some((client, leader_term))
        })
        .await
    }

    /// Ends all faults, for the next case.
    async fn heal(&mut self, points: &[String]) {
        for id in self.ids() {
            self.proxy(id).accept().await;
            self.proxy(id).hide_announcements(false);
            if self.cluster.node(id).runs() {
                for point in points {
                    self.cluster.node_mut(id).faults().disarm(point).await;
                }
            }
        }
        self.cluster.start_all().await;
    }

    /// How often calls of this method have reached any node. The output of a node that died has been read to its end.
    async fn arrived(&mut self, call: Call) -> usize {
        let point = format!("received/{}", call.method());
        let mut arrived = 0;
        for id in self.ids() {
            let runs = self.cluster.node(id).runs();
            let faults = self.cluster.node_mut(id).faults();
            if runs {
                // The answer follows everything that the node has reported before.
                faults.disarm("received/Nothing").await;
            }
            arrived += faults.reached(&point);
        }
        arrived
    }

    /// Moves leadership to another node without telling any client.
    async fn depose(&mut self, leader_term: LeaderTerm) {
        self.ids().into_iter().for_each(|id| self.proxy(id).hide_announcements(true));
        let point = "received/Delete";
        self.cluster.node_mut(leader_term.leader).faults().arm(point, 1, "step-down").await;
        let leader = self.cluster.node(leader_term.leader).direct(wait::TIMEOUT);
        let request = leader.timed(v1::DeleteRequest { key: "nobody".into(), ..v1::DeleteRequest::default() });
        // The call is refused, since the node has stepped down.
        let _ = leader.kv().delete(request).await;
    }

    /// Runs one case; `None` if an election or a refresh has kept it from happening as planned.
    async fn run(&mut self, fault: Fault, other_leader: bool, call: Call, expected: &Course) -> Option<Course> {
        self.cases += 1;
        let key = format!("case {:04}", self.cases);
        let timeout = match (fault.is_silent(), &*expected.seen) {
            (false, _) => NOTHING_TIMES_OUT,
            (true, "ok") if fault.kills_the_connection() && !other_leader => ATTEMPT_TIMES_OUT_BEFORE_KEEP_ALIVE,
            (true, "ok") => ATTEMPT_TIMES_OUT,
            (true, _) => CALL_TIMES_OUT,
        };
        let (client, leader_term) = self.client(call, timeout).await;
        let proxy = self.proxy(leader_term.leader);
        let (before, stats) = (self.arrived(call).await, client.stats());
        let mut armed = vec!["received/Delete".to_owned()];
        let faults_before = proxy.cancel_planned_fault();
        match fault.place {
            FaultSite::Point(point) => {
                let point = format!("{}/{}", Fault::point(point, call), call.method());
                // A leader that dies is replaced in any case.
                let first = if other_leader && fault.what != "die" { "step-down " } else { "" };
                let action = format!("{first}{}", fault.what);
                self.cluster.node_mut(leader_term.leader).faults().arm(&point, 1, &action).await;
                armed.push(point);
            }
            FaultSite::Proxy(_) | FaultSite::Port if other_leader => self.depose(leader_term).await,
            FaultSite::Proxy(_) | FaultSite::Port => {}
        }
        match fault.place {
            FaultSite::Proxy(way) => proxy.plan_fault(way, &key, fault.mishap()),
            FaultSite::Port => {
                proxy.refuse().await;
                proxy.cut();
                // Otherwise the call could be sent on the connection that ends, and the client could not be certain
                // that it did not arrive.
                let address = proxy.address().to_string();
                wait::until("the client to notice", wait::TIMEOUT, || async {
                    client.status(&address).await.is_err().then_some(())
                })
                .await;
            }
            FaultSite::Point(_) => {}
        }

        let started = Instant::now();
        let result: Result<(), Error> = match call {
            Call::Read => client.get(&key).await.map(drop),
            Call::Write | Call::WriteUnderSession => client.put(&key, "value").await.map(drop),
        };
        let took = started.elapsed();
        assert!(took <= timeout + MARGIN, "{key}: the call took {took:?} of {timeout:?}");
        let attempts = 1 + usize::try_from(client.stats().retries - stats.retries).unwrap();
        // Requests that are still in a connection must not arrive after the count.
        client.abort();
        let happened = proxy.cancel_planned_fault() - faults_before;
        if matches!(fault.place, FaultSite::Proxy(_)) {
            proxy.cut();
        }
        if fault.what == "die" {
            self.cluster.node_mut(leader_term.leader).process().exit(wait::TIMEOUT).await;
            self.cluster.node_mut(leader_term.leader).faults().read_to_end().await;
        }
        self.cluster.accept_exits();
        let arrived = self.arrived(call).await - before;
        // A request lost on its way did not arrive, and registering a session may have cost the client a retry, too.
        assert!(arrived <= attempts, "{key}: {arrived} of {attempts} attempts arrived");
        let counted_there = matches!(fault.place, FaultSite::Point(_)) && fault.what != "die";
        let attempts = if counted_there { arrived } else { attempts };
        self.heal(&armed).await;
        let after = self.cluster.leader_term().await;
        assert!(!other_leader || after.term > leader_term.term, "{key}: nobody else came to lead");
        if !other_leader && after != leader_term {
            return None;
        }
        if let FaultSite::Proxy(_) = fault.place {
            // A slow response makes the client refresh its member list, which may name the new leader before the call.
            if other_leader && happened == 0 {
                return None;
            }
            assert_eq!(happened, 1, "{key}: it did not happen: {result:?} after {attempts} attempts");
        }
        let seen = match result {
            Ok(()) => "ok".to_owned(),
            Err(error) => {
                let outcome = match error.outcome() {
                    Outcome::NotApplied => "NotApplied",
                    Outcome::Applied => "Applied",
                    Outcome::Unknown => "Unknown",
                };
                format!("{} {outcome}", error.kind().name())
            }
        };
        let leader = self.cluster.node(after.leader).direct(wait::TIMEOUT);
        let read = || async { leader.get(&key, v1::Consistency::Linearizable, 0).await.ok() };
        let kv = wait::until("a linearizable read", wait::TIMEOUT, read).await.kv;
        Some(Course { seen, attempts, at_least: false, applied: kv.map_or(0, |kv| kv.version) })
    }
}

/// Runs lines of the table and returns the cells that are wrong.
async fn go_through(mut matrix: Matrix, lines: Lines) -> Vec<String> {
    let (mut report, mut wrong) = (Table::new(), Vec::new());
    report.load_style(presets::ASCII_MARKDOWN);
    report.set_header(["over", "where", "what", "leader", "write", "write under a session", "read"]);
    for (route, &(place, what, kept, changed)) in std::iter::from_fn(|| lines.lock().unwrap().pop()) {
        matrix.route = route;
        let fault = Fault::new(place, what);
        for (leader, cells) in [("the same", kept), ("another", changed)] {
            let mut line = vec![format!("{route:?}"), place.to_owned(), what.to_owned(), leader.to_owned()];
            for (call, cell) in Call::ALL.into_iter().zip(cells) {
                let cell = if route == Route::Follower && call == Call::Read { table::NOT_FORWARDED } else { cell };
                if let Some(reason) = cell.strip_prefix("impossible: ") {
                    assert!(!reason.is_empty(), "{place} {what}: no reason");
                    line.push(cell.to_owned());
                    continue;
                }
                let expected = Course::read(cell).unwrap_or_else(|| panic!("{place} {what}: no expectation: {cell:?}"));
                let mut seen = None;
                for _ in 0..TRIES {
                    seen = matrix.run(fault, leader == "another", call, &expected).await;
                    if seen.is_some() {
                        break;
                    }
                }
                let seen = seen.expect("the case never happens as planned");
                if !expected.allows(&seen) {
                    wrong.push(format!("{route:?}, {place}, {what}, {leader} leader, {call:?}: {seen}, not {cell}"));
                }
                line.push(seen.to_string());
            }
            // Printed at once, so that a run that ends early shows its results, too.
            println!("{}", line.join(" | "));
            report.add_row(line);
        }
    }
    println!("what was seen, how many attempts, how often applied; {} cases\n{report}", matrix.cases);
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_each_fault_the_client_does_and_says_what_the_table_says() {
    let only = std::env::var("ONLY").ok();
    let shape = || Shape { proxied: true, faulty: true, ..Shape::default() };
    let mut lines = Vec::new();
    for line in table::TABLE {
        let (place, what, ..) = *line;
        if only.as_ref().is_some_and(|only| !format!("{place} {what}").contains(only)) {
            continue;
        }
        // A refusal is the same over each transport, as the tests of the client show, and everything else follows from
        // it.
        let is_refusal = what.starts_with("refuse ") && matches!(Fault::new(place, what).place, FaultSite::Point(_));
        let transports = if is_refusal { 1 } else { Transport::ALL.len() };
        lines.extend(Transport::ALL.into_iter().take(transports).map(|transport| (Route::Direct(transport), line)));
        // The proxies are in front of the ports for clients, which a forwarded write does not pass.
        if matches!(Fault::new(place, what).place, FaultSite::Point(_)) {
            lines.push((Route::Follower, line));
        }
    }
    if only.is_none() {
        lines = sample(seed(), SAMPLED_LINES, lines);
    }
    let (lines, mut runs) = (Arc::new(Mutex::new(lines)), Vec::new());
    // Requests spend most of the time waiting for a timeout, so several clusters share the lines.
    for _ in 0..size(2, 8) {
        let matrix = Matrix { cluster: Cluster::start_with(shape()).await, route: Route::Follower, cases: 0 };
        runs.push(tokio::spawn(go_through(matrix, Arc::clone(&lines))));
    }
    let mut wrong = Vec::new();
    for run in runs {
        wrong.extend(run.await.unwrap());
    }
    assert!(wrong.is_empty(), "{} cells are wrong:\n{}", wrong.len(), wrong.join("\n"));
}

/// Every error that a server can answer has a line for each outcome, or a reason why that cannot happen.
#[test]
fn no_error_is_without_an_expectation() {
    let mut missing = Vec::new();
    for code in ErrorCode::ALL {
        for outcome in ["NotApplied", "Applied", "Unknown"] {
            let what = format!("refuse {} {outcome}", code.name());
            let lines = table::TABLE.iter().filter(|(_, line, ..)| *line == what).count();
            let reasons = table::IMPOSSIBLE.iter().filter(|(codes, said, reason)| {
                assert!(!reason.is_empty());
                *said == outcome && codes.contains(code)
            });
            match (lines, reasons.count()) {
                (1.., 0) | (0, 1) => {}
                found => missing.push(format!("{what}: (lines, reasons) = {found:?}")),
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn a_cell_that_says_nothing_is_no_expectation_and_a_wrong_course_is_seen() {
    let read = |cell| Course::read(cell).unwrap();
    let expected = read("Unavailable Unknown 1 once");
    assert!(expected.allows(&read("Unavailable Unknown 1 once")));
    for seen in
        ["ok 1 once", "Unavailable NotApplied 1 once", "Unavailable Unknown 2 once", "Unavailable Unknown 1 never"]
    {
        assert!(!expected.allows(&read(seen)), "{seen}");
    }
    assert!(read("ok 2+ once").allows(&read("ok 3 once")));
    assert!(!read("ok 2+ once").allows(&read("ok 1 once")));
    for nothing in ["", "ok", "ok once", "1 once", "ok 1 twice", "ok some once"] {
        assert_eq!(Course::read(nothing), None, "{nothing:?}");
    }
}
