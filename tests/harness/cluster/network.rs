//! A network of our own in which links can be cut: one network namespace per node, joined by a bridge, inside a
//! namespace that belongs to this process. Nothing outside sees it, and it vanishes with the process.
//!
//! ```text
//!   clients and nemesis  10.77.0.254 ── bridge ─┬─ n1 10.77.0.1
//!                                               ├─ n2 10.77.0.2
//!                                               └─ n3 10.77.0.3
//! ```
//!
//! A link is cut in one direction by giving its end a wrong hardware address, so that packets are sent but never
//! arrive: neither side gets an error, as with an unplugged cable.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Set inside the namespaces. For a test, its value is the file by which the test shows that it runs.
const ENTERED: &str = "D_ENGINE_TEST_NETWORK";
const WRONG_HARDWARE: &str = "02:de:ad:00:00:00";

/// An end of a link: a node, or the side of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The node of this id.
    Node(u32),
    /// This process.
    Clients,
}

impl End {
    fn host(self) -> u8 {
        match self {
            Self::Node(id) => u8::try_from(id).ok().filter(|id| *id < 254).expect("a test cluster is small"),
            Self::Clients => 254,
        }
    }

    /// Its address in the private network.
    #[must_use]
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, self.host())
    }

    fn hardware(self) -> String {
        format!("02:77:00:00:00:{:02x}", self.host())
    }

    fn device(self) -> &'static str {
        if self == Self::Clients { "bridge" } else { "eth0" }
    }
}

/// Runs this program again in namespaces of its own, unless it is in them already. Call it first in `main`; it returns
/// only inside, or with the reason why that is impossible here.
///
/// # Errors
/// When the system grants no namespaces.
pub fn enter() -> Result<(), String> {
    if entered() {
        run("ip", "link set lo up");
        return Ok(());
    }
    let error = again()?.args(std::env::args_os().skip(1)).exec();
    Err(format!("unshare: {error}"))
}

/// Runs the body of a test in namespaces of its own, where every port is free: the test program starts itself again for
/// this one test, which `body` must be a closure in. Where the system does not allow namespaces, prints that past the
/// output capture.
///
/// # Panics
/// When the test fails.
pub fn inside<F: Future<Output = ()>, B: FnOnce() -> F>(body: B) {
    run_parts(std::any::type_name::<B>(), 1, |_| body());
}

/// Like [`inside`], for a test that mostly waits: runs `body` for each number below `parts`, all at the same time, and
/// each in its own process and namespaces.
///
/// # Panics
/// When a part fails.
pub fn inside_each<F: Future<Output = ()>, B: FnOnce(usize) -> F>(parts: usize, body: B) {
    run_parts(std::any::type_name::<B>(), parts, body);
}

fn run_parts<F: Future<Output = ()>>(closure: &str, parts: usize, body: impl FnOnce(usize) -> F) {
    // The variable names a file, which is named after the part.
    if let Some(begun) = std::env::var_os(ENTERED).map(std::path::PathBuf::from) {
        let part = begun.file_name().and_then(|name| name.to_str()?.parse().ok()).expect("the number of a part");
        std::fs::write(begun, "").expect("it can tell that it runs");
        run("ip", "link set lo up");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        return runtime.expect("a runtime").block_on(body(part));
    }
    // The type of a closure is named after the function that it is in.
    let (_, test) = closure.split_once("::").expect("a closure in a test");
    let test = test.trim_end_matches("::{{closure}}");
    let run_part = |part: usize| match again() {
        Ok(mut command) => {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let begun = directory.path().join(part.to_string());
            command.args(["--exact", test, "--nocapture"]).env(ENTERED, &begun);
            let status = command.status().expect("unshare runs");
            assert!(status.success(), "part {part} of {test} failed in its own network, see above");
            // A test program that is asked for a test it does not have succeeds, too.
            assert!(begun.exists(), "no test has the name {test}");
        }
        // Bypasses the output capture of the test runner: a test that was not run must be visible.
        Err(reason) => drop(writeln!(std::io::stderr(), "{test}: not run: no network namespaces here ({reason})")),
    };
    std::thread::scope(|scope| {
        for part in 0..parts {
            scope.spawn(move || run_part(part));
        }
    });
}

pub(crate) fn entered() -> bool {
    std::env::var_os(ENTERED).is_some()
}

/// The flags of `unshare` that give a program its own network and mounts.
///
/// # Errors
/// The reason, when the system does not allow them.
pub fn namespaces() -> Result<Vec<&'static str>, String> {
    let mut flags = vec!["--net", "--mount"];
    if !rustix::process::geteuid().is_root() {
        flags.extend(["--user", "--map-root-user"]);
    }
    match Command::new("unshare").args(&flags).args(["--", "ip", "link"]).output() {
        Ok(output) if output.status.success() => Ok(flags),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("unshare: {error}")),
    }
}

/// A command that runs this program, without arguments, in namespaces of its own.
fn again() -> Result<Command, String> {
    let exe = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new("unshare");
    command.args(namespaces()?).arg("--").arg(exe).env(ENTERED, "1");
    Ok(command)
}

/// The private network of this process.
#[derive(Debug)]
pub struct PrivateNetwork {
    ends: Vec<End>,
}

impl PrivateNetwork {
    /// Creates the network for nodes 1 to `nodes`. Needs [`enter`] first.
    ///
    /// # Panics
    /// When a step fails.
    #[must_use]
    pub fn lay(nodes: u32) -> Self {
        assert!(entered(), "a private network needs namespaces of its own");
        run("mount", "-t tmpfs tmpfs /run");
        run("ip", "link add bridge type bridge");
        run("ip", &format!("link set bridge address {} up", End::Clients.hardware()));
        run("ip", &format!("addr add {}/24 dev bridge", End::Clients.address()));
        let mut ends = vec![End::Clients];
        for id in 1..=nodes {
            let node = End::Node(id);
            run("ip", &format!("netns add n{id}"));
            run("ip", &format!("link add n{id} type veth peer name eth0 netns n{id}"));
            run("ip", &format!("link set n{id} master bridge up"));
            run("ip", &format!("-n n{id} link set lo up"));
            run("ip", &format!("-n n{id} link set eth0 address {} up", node.hardware()));
            run("ip", &format!("-n n{id} addr add {}/24 dev eth0", node.address()));
            ends.push(node);
        }
        let network = Self { ends };
        network.heal();
        network
    }

    /// A command that runs `program` in the namespace of node `id`.
    #[must_use]
    pub fn command(id: u32) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/n{id}")).arg("--");
        command
    }

    /// Drops everything that `from` sends to `to`; the other direction stays intact.
    pub fn cut(&self, from: End, to: End) {
        point(from, to, WRONG_HARDWARE);
    }

    /// Cuts both directions.
    pub fn sever(&self, one: End, other: End) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Severs `end` from every other, clients included if `with_clients`.
    pub fn isolate(&self, end: End, with_clients: bool) {
        for other in self.ends.iter().filter(|other| **other != end) {
            if with_clients || *other != End::Clients {
                self.sever(end, *other);
            }
        }
    }

    /// Whether packets of more than 1300 bytes vanish between node `id` and the other nodes, as behind a switch port
    /// with a wrong MTU. Clients that connect afterwards send smaller packets, and get through.
    pub fn lose_large_packets(&self, id: u32, are_lost: bool) {
        // Segments that the kernel has not split yet would pass whatever their size.
        let (mtu, segments) = if are_lost { (1300, 1) } else { (1500, 65_535) };
        for end in &self.ends {
            if let End::Node(node) = end {
                run("ip", &format!("-n n{node} link set eth0 gso_max_segs {segments}"));
            }
        }
        run("ip", &format!("link set n{id} mtu {mtu}"));
    }

    /// Whether [`throttle`](Self::throttle) works with this kernel.
    #[must_use]
    pub fn can_throttle(&self) -> bool {
        let tc = |arguments: &str| Command::new("tc").args(arguments.split(' ')).output();
        let works = tc("qdisc add dev lo root tbf rate 1gbit burst 1m latency 1s").is_ok_and(|tc| tc.status.success());
        works && tc("qdisc del dev lo root").is_ok()
    }

    /// Limits what node `id` receives to a rate such as `1mbit`, or lifts that limit.
    pub fn throttle(&self, id: u32, rate: Option<&str>) {
        match rate {
            Some(rate) => run("tc", &format!("qdisc add dev n{id} root tbf rate {rate} burst 64k latency 50ms")),
            None => run("tc", &format!("qdisc del dev n{id} root")),
        };
    }

    /// Makes the data of later connections wait in the sender's socket, so that a transfer over a throttled link delays
    /// only its own connection. Otherwise it fills the link's queue, where heartbeats wait half a second or are dropped.
    ///
    /// # Panics
    /// When the sizes of the socket buffers cannot be set.
    pub fn queue_at_senders(&self) {
        let script = "cd /proc/sys/net/ipv4; echo 4096 12288 12288 >tcp_rmem; echo 4096 4194304 4194304 >tcp_wmem";
        for end in &self.ends {
            if let End::Node(node) = end {
                let status = Self::command(*node).args(["sh", "-ec", script]).status();
                assert!(status.is_ok_and(|status| status.success()), "cannot set the socket buffers of node {node}");
            }
        }
    }

    /// Bytes that node `id` has received since it was throttled.
    ///
    /// # Panics
    /// When `tc` does not report them.
    #[must_use]
    pub fn throttled_bytes(&self, id: u32) -> usize {
        let statistics = run("tc", &format!("-s qdisc show dev n{id}"));
        let bytes = statistics.split_whitespace().skip_while(|word| *word != "Sent").nth(1);
        bytes.and_then(|bytes| bytes.parse().ok()).expect("tc reports the bytes sent")
    }

    /// Restores every link that was cut.
    pub fn heal(&self) {
        for from in &self.ends {
            for to in self.ends.iter().filter(|to| *to != from) {
                point(*from, *to, &to.hardware());
            }
        }
    }
}

fn point(from: End, to: End, hardware: &str) {
    let place = match from {
        End::Node(id) => format!("-n n{id} "),
        End::Clients => String::new(),
    };
    let (address, device) = (to.address(), from.device());
    run("ip", &format!("{place}neigh replace {address} lladdr {hardware} dev {device} nud permanent"));
}

/// Returns the output.
fn run(program: &str, arguments: &str) -> String {
    let output = Command::new(program)
        .args(arguments.split(' '))
        .output()
        .unwrap_or_else(|error| panic!("{program} {arguments}: {error}"));
    assert!(output.status.success(), "{program} {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim());
    String::from_utf8_lossy(&output.stdout).into_owned()
}
