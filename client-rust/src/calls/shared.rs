//! The state that all calls of one client share.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_common::secret;
use d_engine_proto::v1;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::claims::Claims;
use super::control::{ControlState, run_control_stream};
use super::deadline::Deadline;
use super::in_flight::InFlight;
use super::log::RecentWarnings;
use super::outage::Dependents;
use super::refresh::{run_refresh_loop, sweep};
use super::renewals::Renewals;
use super::retry::RetryBudget;
use super::running_work::RunningWork;
use super::session::Sessions;
use super::settings::Settings;
use super::turns::Turns;
use crate::connection::{Address, Connections, Login, Network, Tasks, WatchLinks, backoff};
use crate::observe::Counters;
use crate::topology::{RouteCache, Topology};
use crate::types::{Error, ErrorCause, ErrorKind, Leader, Member, Outcome};

pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) network: Arc<Network>,
    pub(crate) state: Mutex<State>,
    /// Lets most calls choose a node without locking `state`.
    pub(crate) routes: RouteCache,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) claims: Claims,
    pub(crate) update_turns: Turns,
    pub(super) work: RunningWork,
    /// Whether closing the client has given up on work or on a request.
    pub(super) has_interrupted: AtomicBool,
    /// Whether a write was in flight when the client was closed. It may still be applied.
    pub(super) has_interrupted_write: AtomicBool,
    pub(crate) dependents: Dependents,
    pub(super) warnings: Mutex<RecentWarnings>,
    pub(crate) renewals: Renewals,
    pub(crate) sessions: Sessions,
    /// Wakes calls that wait for an available node.
    pub(crate) changed: Notify,
    /// Notified after each refresh in which only nodes of another cluster or epoch responded.
    pub(crate) cluster_replaced: Notify,
    pub(super) restores: AtomicU32,
    /// The leases that registrations share, by TTL. Their type belongs to a higher layer.
    pub(crate) registration_leases: Mutex<BTreeMap<Duration, Weak<dyn Any + Send + Sync>>>,
    pub(crate) counters: Counters,
    pub(crate) max_revision_seen: AtomicU64,
    /// Whether the client was closed because its runtime ended.
    runtime_ended: AtomicBool,
}

/// The client's view of the cluster. Its lock is held for a few hundred nanoseconds and never across an await.
pub(crate) struct State {
    pub(crate) topology: Topology,
    pub(crate) control: ControlState,
    pub(crate) budget: RetryBudget,
    pub(crate) rng: fastrand::Rng,
    pub(super) is_unreachable: bool,
}

/// Closes the client when it is dropped. Held by the background task, which normally ends only with the client. If it
/// is dropped earlier, the runtime has ended and the client is closed, as it cannot work any more.
pub(super) struct CloseOnDrop(pub(super) Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if !self.0.closed().is_cancelled() {
            self.0.runtime_ended.store(true, Ordering::Relaxed);
        }
        // An embedded engine that stops has only cancelled the token.
        self.0.close();
    }
}

impl Shared {
    pub(crate) fn start(seeds: Vec<Address>, settings: Settings, login: Option<Login>, runtime: &Handle) -> Arc<Self> {
        let mut tasks = Tasks::new(runtime);
        let routes = RouteCache::default();
        let topology = match &settings.in_process {
            Some(node) => {
                tasks.closed = node.stopped.child_token();
                Topology::in_process(routes.clone())
            }
            None => Topology::new(seeds, settings.only_endpoints, routes.clone()),
        };
        let (connect_timeouts, security) = (settings.connect_timeouts, settings.security.clone());
        let on_discard = {
            let routes = routes.clone();
            move || routes.clear()
        };
        let may_be_balancer = |shared: Weak<Self>| {
            move |address: &Address| {
                shared.upgrade().is_some_and(|it| it.state.lock().topology.may_be_balancer(address))
            }
        };
        let shared = Arc::new_cyclic(|shared| Self {
            claims: Claims::new(&tasks.closed),
            network: Arc::new(Network {
                connections: Connections::new(connect_timeouts, security, login, tasks.clone(), on_discard)
                    .with_balancers(may_be_balancer(shared.clone()))
                    .with_clear_text(settings.allows_clear_text)
                    .with_in_process(settings.in_process.clone()),
                watches: WatchLinks::default(),
                refresh_requested: Notify::new(),
                tasks,
            }),
            in_flight: Arc::new(InFlight::new(settings.calls_in_flight_max, settings.bytes_in_flight_max)),
            update_turns: Turns::default(),
            work: RunningWork::default(),
            has_interrupted: AtomicBool::new(false),
            has_interrupted_write: AtomicBool::new(false),
            dependents: Dependents::default(),
            warnings: Mutex::default(),
            renewals: Renewals::new(),
            sessions: Sessions::default(),
            state: Mutex::new(State {
                topology,
                control: ControlState::default(),
                budget: RetryBudget::new(Instant::now()),
                rng: fastrand::Rng::new(),
                is_unreachable: false,
            }),
            routes,
            changed: Notify::new(),
            cluster_replaced: Notify::new(),
            restores: AtomicU32::new(0),
            registration_leases: Mutex::default(),
            counters: Counters::default(),
            max_revision_seen: AtomicU64::new(0),
            runtime_ended: AtomicBool::new(false),
            settings,
        });
        shared.network.tasks.spawn_until_closed(run_refresh_loop(CloseOnDrop(Arc::clone(&shared))));
        shared.network.tasks.spawn_until_closed(run_control_stream(Arc::clone(&shared)));
        shared.network.tasks.spawn_until_closed(sweep(Arc::clone(&shared)));
        if shared.network.connections.can_log_in() {
            let network = Arc::clone(&shared.network);
            shared.network.tasks.spawn_until_closed(async move { network.connections.keep_token_fresh().await });
        }
        shared
    }

    pub(crate) fn close(&self) {
        self.in_flight.stop_admitting();
        self.has_interrupted_write.fetch_or(self.in_flight.has_writes(), Ordering::SeqCst);
        self.closed().cancel();
        self.network.connections.retain(|_| false);
    }

    pub(crate) fn closed(&self) -> &CancellationToken {
        &self.network.tasks.closed
    }

    pub(crate) fn deadline(&self, at: Instant) -> Deadline<'_> {
        Deadline::new(at, None, self.closed())
    }

    pub(crate) fn address_of(&self, operation: &'static str, address: &str) -> Result<Address, Error> {
        match &self.settings.in_process {
            None => Address::parse(address).map_err(|message| Error::invalid(operation, message)),
            Some(node) if node.stopped.is_cancelled() => Err(self.explain(Error::closed(operation))),
            Some(node) if (node.has_address)(address) => Ok(Address::in_process()),
            Some(_) => {
                let message = format!(
                    "this request is for the node at {:?}, but the client of an embedded engine reaches only its own \
                     node: send it from that member, or with a network client",
                    secret::hidden(address)
                );
                Err(Error::new(operation, ErrorKind::Unsupported, Outcome::NotApplied, message))
            }
        }
    }

    /// Adds the reason to an error if the client was closed because its embedded engine or its runtime ended, or if
    /// the request was waiting for a login.
    pub(crate) fn explain(&self, error: Error) -> Error {
        if error.kind() == ErrorKind::Closed
            && let Some(node) = self.settings.in_process.as_ref().filter(|node| node.stopped.is_cancelled())
        {
            return error.with_message(&(node.stop_reason)());
        }
        if error.kind() == ErrorKind::Closed && self.runtime_ended.load(Ordering::Relaxed) {
            return error.with_message(
                "the Tokio runtime in which the client was built has shut down, which closed the client",
            );
        }
        // Every connection waits for a login, so no other failure has had the chance to show the cause.
        if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded)
            && error.outcome() == Outcome::NotApplied
            && self.network.connections.is_logging_in()
            && !matches!(error.cause(), Some(ErrorCause::LoginTimedOut | ErrorCause::NoLeader))
        {
            let message =
                format!("authentication timed out before the node responded to the login: {}", error.message());
            // A longer timeout is no remedy for a password that an earlier login has found wrong.
            let cause = error.cause().filter(|cause| *cause == ErrorCause::PasswordUnconfirmed);
            return error.with_message(&message).with_cause(cause.unwrap_or(ErrorCause::LoginTimedOut));
        }
        error
    }

    pub(crate) fn backoff(&self, failures: u32) -> Duration {
        backoff(failures, &mut self.state.lock().rng)
    }

    pub(crate) fn record_revision(&self, revision: u64) {
        // Most responses have no newer revision, and a load leaves the cache line shared.
        if revision > self.max_revision_seen.load(Ordering::Relaxed) {
            self.max_revision_seen.fetch_max(revision, Ordering::Relaxed);
        }
    }

    pub(crate) fn update_members(&self, response: &v1::MembersResponse) {
        let is_new_leader = {
            let mut state = self.state.lock();
            let hint = response.leader.clone().map(Leader::from);
            state.is_unreachable &= hint.is_none();
            // A node that was removed while it was down knows no leader, and only an old member list.
            if hint.is_some() || !state.topology.has_members() {
                state.topology.set_members(response.members.iter().cloned().map(Member::from));
            }
            hint.is_some_and(|leader| state.topology.record_leader_hint(leader, Instant::now()))
        };
        if is_new_leader {
            self.changed.notify_waiters();
            self.notice_leader();
        }
    }
}
