//! All machines of a run, and what is known about them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use d_engine_client::{Client, NodeId};
use d_engine_common::simulation;
use d_engine_server::config::InitialClusterState;
use d_engine_server::consensus::{Membership, MembershipRefused, StartError};
use d_engine_server::node::NodeError;
use d_engine_server::storage::StorageError;
use d_engine_tests::cluster::endpoints::{Endpoints, NodeEndpoint};
use tokio::sync::Notify;

use crate::actions::access;
use crate::clock::{self, ClockError, Until};
use crate::fault_model::FaultModel;
use crate::host::Host;
use crate::invariants::Invariants;
use crate::ledger::Ledger;
use crate::machine::Machine;
use crate::oracle::{self, Oracle};
use crate::settings::{Joining, Placement, Settings, client_address, peer_address, time_between};
use crate::workload::Workload;
use crate::{network, trace};

/// Timeout of an operator's requests.
pub(crate) const OPERATOR_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    /// The directory for all files.
    pub(crate) place: PathBuf,
    pub(crate) model: RefCell<FaultModel>,
    pub(crate) invariants: RefCell<Invariants>,
    pub(crate) ledger: RefCell<Ledger>,
    pub(crate) oracle: RefCell<Oracle>,
    pub(crate) workload: Workload,
    /// Notified when a protocol takes a rare step, such as an election. That is a good moment for a fault.
    pub(crate) event: Notify,
    /// Safety must not depend on pre-votes, because a granted one may be outdated when it arrives. Without them, there
    /// are many more elections.
    pub(crate) no_pre_vote: Until,
    machines: RefCell<Vec<Rc<Machine>>>,
    /// Machines outside the cluster: left from before a restore, or used for staging or a drill.
    leftovers: RefCell<Vec<Rc<Machine>>>,
    /// How many events the marks have caused.
    marks: Cell<u64>,
    last_host: Cell<u16>,
    /// For each node ID.
    starts: Vec<Arc<AtomicU64>>,
}

impl Cluster {
    /// A cluster without machines.
    pub(crate) fn new(settings: Settings, place: &Path) -> Self {
        Self {
            settings,
            place: place.to_owned(),
            model: RefCell::default(),
            invariants: RefCell::default(),
            ledger: RefCell::default(),
            oracle: RefCell::default(),
            workload: Workload::default(),
            event: Notify::new(),
            no_pre_vote: Until::default(),
            machines: RefCell::default(),
            leftovers: RefCell::default(),
            marks: Cell::new(0),
            last_host: Cell::new(0),
            starts: (0..settings.nodes).map(|_| Arc::default()).collect(),
        }
    }

    /// Runs every node and application for one step, and checks the invariants.
    pub(crate) fn step(&self, step: Duration) -> Result<(), String> {
        for machine in self.machines_and_leftovers() {
            let result = machine.step(step);
            // The invariants would miss what a node has committed in its last step.
            if result.is_some()
                && self.has(&machine)
                && let Some(node) = machine.node()
            {
                self.invariants.borrow_mut().follow_membership(self, &machine, &node);
            }
            match result {
                None if machine.has_log_conflict.get() && machine.node().is_some() => {
                    return Err(format!("{machine} runs again, so a snapshot may replace the writes that only it has"));
                }
                None => {}
                Some(Ok(())) => machine.reconfigure(),
                Some(Err(error)) => self.handle_failure(&machine, &error)?,
            }
        }
        self.workload.step(step);
        let marks = simulation::rare_branches();
        if self.marks.replace(marks) < marks {
            self.event.notify_waiters();
        }
        let machines = self.machines();
        machines.iter().for_each(|machine| machine.skip_pre_vote(self.no_pre_vote.is_active()));
        // An old level is only advertised. As the leader, such a node would propose newer commands.
        if let Some(leader) = self.leader() {
            leader.host.old_level.take();
        }
        self.model.borrow_mut().observe(self, &machines)?;
        self.invariants.borrow_mut().check(self, &machines, step)?;
        let observed = oracle::take_observed();
        self.check(|oracle| {
            oracle.follow(observed, &machines)?;
            self.workload.check_holders(oracle)
        });
        Ok(())
    }

    fn handle_failure(&self, machine: &Rc<Machine>, error: &NodeError) -> Result<(), String> {
        trace::say(&format!("{machine} has stopped: {error}"));
        if !self.model.borrow().explains_failure(self, machine, error) {
            return Err(format!("{machine} stopped by itself: {error}"));
        }
        machine.kill(clock::elapsed() + time_between(500, 4000));
        if let NodeError::Consensus(StartError::Storage(error)) = error
            && let StorageError::LostByOthers { .. } = **error
        {
            machine.has_log_conflict.set(true);
        }
        if let NodeError::Consensus(StartError::Refused(MembershipRefused::InUse { node_id, here, there })) = error
            && *node_id != machine.id
        {
            let is_named = |other: &&Rc<Machine>| [here, there].contains(&&other.peer_address());
            self.machines().iter().filter(is_named).for_each(|twin| twin.is_reported_as_copy.set(true));
        }
        if matches!(error, NodeError::Consensus(StartError::Refused(_))) {
            machine.is_refused.set(true);
            if let Some(retries @ 1..) = machine.retries.get() {
                machine.retries.set(Some(retries - 1));
            } else if self.machine(machine.id) != *machine && self.holder(machine.id).as_ref() != Some(machine) {
                self.destroy(machine);
            }
        }
        Ok(())
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.settings.nodes
    }

    pub(crate) fn machines(&self) -> Vec<Rc<Machine>> {
        self.machines.borrow().clone()
    }

    pub(crate) fn machines_and_leftovers(&self) -> Vec<Rc<Machine>> {
        [&self.machines.borrow()[..], &self.leftovers.borrow()[..]].concat()
    }

    /// The machine that clients and operators take for this member.
    pub(crate) fn machine(&self, id: u32) -> Rc<Machine> {
        let host = network::resolve(&client_address(id));
        self.machines().into_iter().find(|machine| Some(machine.host.number) == host).expect("each ID has a machine")
    }

    /// The machine with the data of this member. Of several copies, it is the one at the member's address.
    pub(crate) fn holder(&self, id: u32) -> Option<Rc<Machine>> {
        // Until the first membership is committed, it may be in one log only.
        let logged = self.machines().into_iter().map(|machine| machine.configuration().members.clone());
        let members = [(*self.members()).clone()].into_iter().chain(logged).find(|it| !it.members.is_empty())?;
        let member = members.get(NodeId(id))?;
        let copies = self.machines().into_iter().filter(|machine| machine.id == id && machine.is_in(&members));
        // The cluster never accepts such a copy again, so the member must be replaced if it has no other.
        let copies = copies.filter(|machine| !self.invariants.borrow().is_left_behind(machine));
        copies.max_by_key(|machine| (machine.peer_address() == member.peer_address, machine.has_to_move(member)))
    }

    pub(crate) fn any(&self) -> Rc<Machine> {
        fastrand::choice(self.machines()).expect("there are machines")
    }

    /// The last machine that was elected, unless it was destroyed.
    pub(crate) fn leader(&self) -> Option<Rc<Machine>> {
        self.invariants.borrow().last_leader().filter(|leader| self.has(leader))
    }

    /// The last term that has had a leader.
    pub(crate) fn last_term(&self) -> u64 {
        self.invariants.borrow().last_term()
    }

    /// Every machine that believes that it leads, also one from before a restore.
    pub(crate) fn leaders(&self) -> Vec<Rc<Machine>> {
        self.machines_and_leftovers().into_iter().filter(|machine| machine.leads()).collect()
    }

    pub(crate) fn has_leftover(&self) -> bool {
        !self.leftovers.borrow().is_empty()
    }

    pub(crate) fn has(&self, machine: &Rc<Machine>) -> bool {
        self.machines.borrow().contains(machine)
    }

    /// The last committed membership.
    pub(crate) fn members(&self) -> Rc<Membership> {
        self.invariants.borrow().memberships().last().cloned().unwrap_or_default()
    }

    /// Adds an empty machine that is configured with the known addresses of all members. It does not have its own yet.
    pub(crate) fn add_machine(&self, id: u32) -> Rc<Machine> {
        self.last_host.update(|last| last + 1);
        let number = self.last_host.get();
        let host = Host { number, name: format!("n{id}-{number}"), ..Host::default() };
        // Clocks drift apart by less than the lease allows for. None is faster than those of clients, whose leases
        // would end early.
        host.clock.set(ClockError { slow_ppm: fastrand::u32(..40_000), wall_seconds: 0 });
        let members = self.members();
        let known = |id| members.get(NodeId(id)).map(|member| member.peer_address.clone());
        let is_current = |it: &&Rc<Machine>| network::resolve(&client_address(it.id)) == Some(it.host.number);
        let moved = |id| self.machines().iter().filter(is_current).find(|it| it.id == id).map(|it| it.peer_address());
        let is_assigned = |address: &String| network::resolve(address).is_some();
        let address = |id| known(id).filter(is_assigned).or_else(|| moved(id)).unwrap_or(peer_address(id));
        let peers = self.ids().map(|id| (id, address(id))).collect();
        let is_new = members.members.is_empty() || fastrand::bool();
        let state = if is_new { InitialClusterState::New } else { InitialClusterState::Existing };
        let placement = Placement { client_address: client_address(id), peers, joining: Joining::NoMember, state };
        let starts = Arc::clone(&self.starts[id as usize - 1]);
        let machine = Machine::new(id, host, self.settings, placement, starts, &self.place);
        self.machines.borrow_mut().push(Rc::clone(&machine));
        machine
    }

    /// Adds an empty machine that is not meant to be part of the cluster, and lists only `peers`. Its supervisor never gives up.
    pub(crate) fn add_outsider(&self, id: u32, peers: BTreeMap<u32, String>) -> Rc<Machine> {
        let machine = self.add_machine(id);
        self.leftovers.borrow_mut().extend(self.machines.borrow_mut().pop());
        machine.placement.borrow_mut().client_address = machine.own_address();
        machine.placement.borrow_mut().peers = peers;
        machine.retries.set(Some(u32::MAX));
        network::assign(&machine.peer_address(), machine.host.number);
        machine
    }

    /// Adds an empty machine that takes over the addresses of a member.
    pub(crate) fn add_successor(&self, id: u32) -> Rc<Machine> {
        let successor = self.add_machine(id);
        self.assign_addresses(&successor);
        successor
    }

    /// Makes this the [`machine`](Self::machine) of its ID.
    pub(crate) fn assign_addresses(&self, machine: &Machine) {
        network::assign(&client_address(machine.id), machine.host.number);
        self.assign_peer_address(machine);
    }

    pub(crate) fn assign_peer_address(&self, machine: &Machine) {
        trace::say(&format!("{machine} gets the address {}", machine.peer_address()));
        network::assign(&machine.peer_address(), machine.host.number);
        self.invariants.borrow_mut().replacements.note_assignment(machine);
    }

    /// The machine and its data are gone for good.
    pub(crate) fn destroy(&self, machine: &Rc<Machine>) {
        trace::say(&format!("{machine} is destroyed"));
        machine.kill(clock::elapsed());
        machine.remove_files();
        machine.image.take();
        self.machines.borrow_mut().retain(|other| other != machine);
        self.leftovers.borrow_mut().retain(|other| other != machine);
    }

    /// Destroys all machines but `leftover`, and forgets the cluster that they were.
    pub(crate) fn abandon(&self, leftover: Option<&Rc<Machine>>) {
        self.workload.kill();
        for machine in self.machines_and_leftovers().iter().filter(|machine| Some(*machine) != leftover) {
            self.destroy(machine);
        }
        self.leftovers.replace(self.machines.take());
        self.invariants.take();
        let oracle = self.oracle.take();
        if self.has_one_history() {
            self.ledger.borrow_mut().former_clusters.push(oracle);
        }
        self.model.take();
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        let node = |(id, starts)| NodeEndpoint { id, address: client_address(id), starts: Arc::clone(starts) };
        let nodes = self.ids().zip(&self.starts).map(node).collect();
        Endpoints { clients: self.ids().map(client_address).collect(), nodes }
    }

    /// The simulated network has no TLS, and the scheme lets a client send passwords over it.
    pub(crate) fn urls(&self) -> impl Iterator<Item = String> {
        self.ids().map(|id| format!("http://{}", client_address(id)))
    }

    /// A new client with all permissions.
    pub(crate) fn client(&self) -> Client {
        self.client_with_timeout(OPERATOR_TIMEOUT)
    }

    pub(crate) fn client_with_timeout(&self, timeout: Duration) -> Client {
        let mut builder = Client::builder().endpoints(self.urls()).call_timeout(timeout);
        if self.ledger.borrow().has_authentication {
            builder = builder.user(access::ROOT).password(access::PASSWORD);
        }
        builder.build().expect("the options are valid")
    }

    fn has_one_history(&self) -> bool {
        self.model.borrow().promises_safety() && !self.model.borrow().has_divergence()
    }

    /// Fails the run if the oracle contradicts a client. It knows nothing once the members may have different states.
    pub(crate) fn check(&self, check: impl FnOnce(&mut Oracle) -> Result<(), String>) {
        if self.has_one_history()
            && let Err(violation) = check(&mut self.oracle.borrow_mut())
        {
            trace::fail(violation);
        }
    }

    /// Checks a command that needs a feature level, and has succeeded after these were the `members`.
    pub(crate) fn check_level(&self, members: &Membership, level: u32, feature: &str) {
        let is_old = |it: &Rc<Machine>| it.host.old_level.get().is_some_and(|old| old < level) && it.is_in(members);
        if let Some(old) = self.ids().filter_map(|id| self.holder(id)).find(is_old) {
            self.report(format!("the cluster uses {feature}, although {old} does not support them"));
        }
    }

    /// Checks a linearizable read whose response has just arrived.
    pub(crate) fn check_quorum(&self, began: Duration) {
        self.check(|_| self.invariants.borrow().a_quorum_has_confirmed(began, &network::heard()));
    }

    /// Fails the run because a client has seen a guarantee broken, unless the faults have exceeded the fault model.
    pub(crate) fn report(&self, violation: String) {
        if self.model.borrow().promises_safety() {
            trace::fail(violation);
        }
    }
}
