//! A few applications apply every command and recipe to the same few keys and leases. The [oracle](crate::oracle) knows
//! what has happened, so an action can check its results whatever the others do.

mod application;
pub(crate) mod caches;
pub(crate) mod compactions;
pub(crate) mod elections;
pub(crate) mod etcd;
mod etcd_messages;
pub(crate) mod history;
mod holders;
pub(crate) mod jobs;
pub(crate) mod leases;
pub(crate) mod locks;
mod random;
pub(crate) mod reads;
pub(crate) mod registrations;
pub(crate) mod updates;
pub(crate) mod users;
pub(crate) mod watches;
pub(crate) mod writes;

use std::cell::{Cell, RefCell};
use std::future::{Ready, ready};
use std::time::Duration;

use d_engine_client::{Client, Error};
use d_engine_tests::wait;
use futures_util::FutureExt;

use self::application::Application;
use self::holders::Holder;
use crate::actions::Turn;
use crate::clock;
use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::settings::{one_in, time_between};

const APPLICATIONS: usize = 3;
/// How often a task that waits for a change asks the oracle.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Workload {
    applications: RefCell<[Option<Application>; APPLICATIONS]>,
    holders: RefCell<Vec<Holder>>,
    /// The leases that actions have got, in order.
    leases: RefCell<Vec<u64>>,
    /// The index of the application that runs, and whether it has been told to close its client.
    running: Cell<(usize, bool)>,
    pub(crate) has_large_values: Cell<bool>,
}

impl Workload {
    pub(crate) fn step(&self, step: Duration) {
        for (index, application) in self.applications.borrow_mut().iter_mut().enumerate() {
            application.take_if(|application| {
                self.running.set((index, application.is_closing));
                application.process.step(step).is_some()
            });
        }
    }

    /// The user of the application that runs.
    fn user(&self) -> &'static str {
        users::USERS[self.running.get().0]
    }

    /// Whether the application that runs closes its client.
    fn is_closing(&self) -> bool {
        self.running.get().1
    }

    /// To be called after every step. Also asks the holders that are paused, because they could resume now.
    pub(crate) fn check_holders(&self, oracle: &mut Oracle) -> Result<(), String> {
        self.holders.borrow_mut().retain(Holder::exists);
        self.holders.borrow().iter().try_for_each(|holder| holder.check(oracle))
    }

    /// Once the cluster has recovered, every task must end, and then every lease, although the clients are still open.
    pub(crate) async fn finish(&self, cluster: &Cluster) -> Result<(), String> {
        if cluster.ledger.borrow().has_authentication {
            wait::until("the users", wait::TIMEOUT, || async { users::restore(cluster).await.ok() }).await;
        }
        let end = clock::elapsed() + wait::TIMEOUT;
        while let Some(rest) = self.unfinished(cluster) {
            if clock::elapsed() > end {
                return Err(format!("{:?} after the cluster has recovered, {rest} has not ended", wait::TIMEOUT));
            }
            wait::pass(10 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn unfinished(&self, cluster: &Cluster) -> Option<String> {
        let (applications, oracle) = (self.applications.borrow(), cluster.oracle.borrow());
        let lease = oracle.state().leases.iter().find(|(_, lease)| lease.ttl <= random::TTL_MAX);
        applications.iter().flatten().find_map(Application::oldest_task).or(lease.map(|(id, _)| format!("lease {id}")))
    }

    pub(crate) fn kill(&self) {
        self.applications.take();
        self.holders.take();
        self.leases.take();
    }
}

/// Makes an action that starts `task` in one application, or in all at once. Any request may fail during faults, so an
/// error only ends the task.
pub(crate) fn with_client<T, F>(task: T) -> impl FnOnce(Turn) -> Ready<()>
where
    T: Fn(Turn, Client) -> F + Copy + 'static,
    F: Future<Output = Result<(), Error>> + 'static,
{
    move |turn| {
        let one = fastrand::usize(..APPLICATIONS);
        let chosen = if one_in(4) { 0..APPLICATIONS } else { one..one + 1 };
        for index in chosen {
            let (mut applications, turn) = (turn.cluster.workload.applications.borrow_mut(), turn.clone());
            let application =
                applications[index].get_or_insert_with(|| Application::start(turn.cluster, users::USERS[index]));
            application
                .run(std::any::type_name::<T>(), Box::new(move |client| task(turn, client).map(drop).boxed_local()));
        }
        ready(())
    }
}

pub(crate) async fn pause_client(turn: Turn) {
    if let Some(application) = &turn.cluster.workload.applications.borrow()[fastrand::usize(..APPLICATIONS)] {
        application.process.pause.extend(turn.end.min(clock::elapsed() + time_between(50, 6400)));
    }
}

/// An application crashes, or closes its client while its tasks run.
pub(crate) async fn end_client(turn: Turn) {
    match &mut turn.cluster.workload.applications.borrow_mut()[fastrand::usize(..APPLICATIONS)] {
        Some(application) if fastrand::bool() => application.close(),
        application => *application = None,
    }
}

/// Waits for `time`, or sometimes only until a key with this prefix changes. The next request then races with that
/// change.
async fn pass_or_race(cluster: &Cluster, time: Duration, prefix: &[u8]) {
    if fastrand::bool() {
        return wait::pass(time).await;
    }
    let (revision, end) = (cluster.oracle.borrow().state().revision, clock::elapsed() + time);
    let has_changed = || cluster.oracle.borrow().events_after(revision).iter().any(|it| it.key.starts_with(prefix));
    while clock::elapsed() < end && !has_changed() {
        wait::pass(POLL_INTERVAL).await;
    }
}

/// For how long a holder works, or a claimant waits.
fn working_time() -> Duration {
    time_between(100, 5000)
}
