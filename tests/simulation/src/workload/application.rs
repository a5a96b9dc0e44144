//! A process with one client, whose tasks share its session, its connections and its control stream.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::Client;
use d_engine_tests::wait;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::actions::access::PASSWORD;
use crate::cluster::Cluster;
use crate::process::Process;
use crate::settings::{one_in, time_between};
use crate::{clock, host};

const TASKS_MAX: usize = 32;
/// Tasks that wait for long must leave room for the others.
const TASKS_OF_A_KIND_MAX: usize = 4;

type Task = Box<dyn FnOnce(Client) -> LocalBoxFuture<'static, ()>>;
/// A task's function, and when it began.
type Label = (&'static str, Duration);

pub(super) struct Application {
    pub(super) process: Process<()>,
    tasks: mpsc::Sender<(Label, Task)>,
    running: Rc<RefCell<Vec<Label>>>,
    told_to_close: Rc<Notify>,
    pub(super) is_closing: bool,
}

impl Application {
    pub(super) fn start(cluster: &'static Cluster, user: &'static str) -> Self {
        let (tasks, queue) = mpsc::channel(TASKS_MAX);
        let (running, told_to_close) = (Rc::<RefCell<Vec<Label>>>::default(), Rc::new(Notify::new()));
        let (labels, closing) = (Rc::clone(&running), Rc::clone(&told_to_close));
        let main = async move {
            // With a short timeout, many outcomes are unknown.
            let builder =
                Client::builder().call_timeout(time_between(200, 6400)).monotonic_reads(true).pipelined(!one_in(8));
            let builder = if one_in(6) { builder.calls_in_flight_max(fastrand::u32(2..8)) } else { builder };
            let has_users = cluster.ledger.borrow().has_authentication;
            let builder = if has_users { builder.user(user).password(PASSWORD) } else { builder };
            let client =
                builder.endpoints(cluster.urls()).sessions(!one_in(12)).build().expect("the options are valid");
            let run = async |(label, task): (Label, Task)| {
                task(client.clone()).await;
                labels.borrow_mut().retain(|other| *other != label);
            };
            let close = async {
                closing.notified().await;
                client.close_within(time_between(50, 1600)).await;
                // Work that cannot be cancelled goes on.
                wait::pass(time_between(50, 1600)).await;
            };
            tokio::select! {
                biased;
                () = ReceiverStream::new(queue).for_each_concurrent(None, run) => {}
                () = close => {}
            }
        };
        Self { process: Process::start(host::current(), main), tasks, running, told_to_close, is_closing: false }
    }

    /// Starts a task, unless the application has enough.
    pub(super) fn run(&self, name: &'static str, task: Task) {
        let (mut running, label) = (self.running.borrow_mut(), (name, clock::elapsed()));
        let has_room = running.iter().filter(|(other, _)| *other == name).count() < TASKS_OF_A_KIND_MAX;
        if has_room && !running.contains(&label) && self.tasks.try_send((label, task)).is_ok() {
            running.push(label);
        }
    }

    pub(super) fn close(&mut self) {
        self.is_closing = true;
        self.told_to_close.notify_one();
    }

    pub(super) fn oldest_task(&self) -> Option<String> {
        self.running.borrow().first().map(|(name, began)| format!("the task {name} of {began:?}"))
    }
}
