//! The machines of a run, and the ways to switch them and their links off and on.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::Client;
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::endpoints::{Endpoints, NodeEndpoint};
use d_engine_tests::wait;

use crate::invariants::Invariants;
use crate::machine::Machine;
use crate::settings::{Settings, address};
use crate::trace;

/// The host of all clients.
pub(crate) const CLIENTS: &str = "clients";
/// How long a message usually takes at most.
pub(crate) const LATENCY_MAX: Duration = Duration::from_millis(15);
/// Timeout of an operator's calls.
pub(crate) const OPERATOR_TIMEOUT: Duration = Duration::from_secs(5);

/// What only the run itself can do, between two steps.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Order {
    /// Ends a node without any notice.
    Crash(u32),
    /// Starts it, or starts it again.
    Start(u32),
    /// From now on, messages from the first to the second are kept back. Those in the other direction arrive.
    Deafen(u32, u32),
    /// From now on, connections that one machine opens to another work, although their link is cut.
    Admit { from: u32, to: u32 },
    /// Ends either of these.
    Hear,
    /// Messages between a machine and all others take up to so long.
    Slow(u32, Duration),
}

/// All machines.
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) machines: Vec<Rc<Machine>>,
    pub(crate) invariants: RefCell<Invariants>,
    /// What is to be done after this step.
    pub(crate) orders: RefCell<Vec<Order>>,
}

impl Cluster {
    /// The machines keep their files in `place`.
    pub(crate) fn new(settings: Settings, place: &Path) -> Rc<Self> {
        let machines = (1..=settings.nodes).map(|id| Machine::new(id, settings, place)).collect();
        Rc::new(Self { settings, machines, invariants: RefCell::default(), orders: RefCell::default() })
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.settings.nodes
    }

    pub(crate) fn machine(&self, id: u32) -> &Machine {
        &self.machines[id as usize - 1]
    }

    pub(crate) fn any(&self) -> u32 {
        fastrand::u32(1..=self.settings.nodes)
    }

    /// The last one that was seen to lead; any node before that.
    pub(crate) fn leader(&self) -> u32 {
        self.invariants.borrow().last_leader().unwrap_or(1)
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        let node = |id| NodeEndpoint { id, address: address(id), starts: Arc::clone(&self.machine(id).starts) };
        Endpoints { clients: self.ids().map(address).collect(), nodes: self.ids().map(node).collect() }
    }

    /// A new connection to one node.
    pub(crate) fn direct(&self, id: u32) -> DirectNode {
        DirectNode::new(&address(id), OPERATOR_TIMEOUT, Arc::clone(&self.machine(id).starts))
    }

    /// A new client for an operator.
    pub(crate) fn client(&self) -> Client {
        self.endpoints().client(OPERATOR_TIMEOUT)
    }

    pub(crate) fn order(&self, order: Order) {
        self.orders.borrow_mut().push(order);
    }

    /// Ends a node: the machine loses power, or only the process is killed.
    pub(crate) fn crash(&self, id: u32) {
        trace::count("crash");
        let disk = &self.machine(id).disk;
        if !self.settings.syncs_later && fastrand::bool() {
            let lost = disk.cut_power();
            trace::say(&format!("n{id} loses power, and {lost} operations"));
        } else {
            disk.kill();
            trace::say(&format!("n{id} is killed"));
        }
        self.order(Order::Crash(id));
    }

    /// As [`crash`](Self::crash), and returns once the node is gone.
    pub(crate) async fn crash_and_wait(&self, id: u32) {
        self.crash(id);
        wait::pass(2 * self.settings.step).await;
    }

    pub(crate) fn start(&self, id: u32) {
        trace::say(&format!("n{id} starts"));
        self.order(Order::Start(id));
    }

    /// Waits until a node has ended by itself.
    pub(crate) async fn ended(&self, id: u32) {
        let has_ended = || async { self.machine(id).node().is_none().then_some(()) };
        wait::until(&format!("n{id} to end"), wait::PATIENCE, has_ended).await;
    }

    /// Waits until a node has every entry that was committed before the call.
    pub(crate) async fn caught_up(&self, id: u32) {
        let committed = self.invariants.borrow().committed();
        let has_them = || async { self.machine(id).stored().filter(|(_, last)| *last >= committed) };
        wait::until(&format!("n{id} to catch up"), wait::PATIENCE, has_them).await;
    }
}

/// Lets no message pass between two groups of hosts while `meanwhile` is awaited. Then they all arrive, as with TCP.
pub(crate) async fn cut<T>(some: &[String], others: &[String], meanwhile: impl Future<Output = T>) -> T {
    let links = || some.iter().flat_map(|one| others.iter().map(|other| (one.as_str(), other.as_str())));
    let between = format!("between {} and {}", some.join(", "), others.join(", "));
    trace::count("cut");
    trace::say(&format!("the network is cut {between}"));
    links().for_each(|(one, other)| turmoil::hold(one, other));
    let result = meanwhile.await;
    links().for_each(|(one, other)| turmoil::release(one, other));
    trace::say(&format!("the cut {between} ends"));
    result
}
