//! The driver of the Rust client, and three broken ones: `retries-writes` sends a write again without being asked,
//! `loses-an-event` drops one, and `hides-a-loss` reports every release as a success. They
//! show that the suite can fail.
#![expect(clippy::print_stdout, reason = "it speaks by standard output")]

mod calls;
mod history;
mod lines;
mod updates;

use std::collections::HashMap;
use std::io::BufRead;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use d_engine::EmbeddedEngine;
use d_engine_client::{CancellationToken, Client, Error, WorkGuard};
use d_engine_conformance::languages::ABILITIES;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::calls::Resource;
use crate::lines::{Call, Line, Verb, failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    None,
    RetriesWrites,
    LosesAnEvent,
    HidesALoss,
}

/// Work that lasts for several commands. It ends as work under `while_held` or `execute` does, unless it closes its own
/// client, which only work under `begin_work` can outlast.
#[derive(Debug)]
struct Block {
    work: WorkGuard,
    closes_client: bool,
}

#[derive(Debug)]
struct Driver {
    flaw: Flaw,
    engine: OnceCell<EmbeddedEngine>,
    clients: Mutex<HashMap<String, Client>>,
    cancels: Mutex<HashMap<u64, CancellationToken>>,
    resources: Mutex<HashMap<u64, Resource>>,
    /// The running blocks, by handle.
    blocks: Mutex<HashMap<u64, Block>>,
    /// The last handle that was assigned.
    last: AtomicU64,
    /// Events seen so far.
    events: AtomicU64,
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    tracing_subscriber::fmt().with_env_filter("d_engine_client=warn").with_writer(std::io::stderr).init();
    let flaw = match std::env::args().nth(1).as_deref() {
        Some("retries-writes") => Flaw::RetriesWrites,
        Some("loses-an-event") => Flaw::LosesAnEvent,
        Some("hides-a-loss") => Flaw::HidesALoss,
        _ => Flaw::None,
    };
    let driver = Arc::new(Driver {
        flaw,
        engine: OnceCell::new(),
        clients: Mutex::default(),
        cancels: Mutex::default(),
        resources: Mutex::default(),
        blocks: Mutex::default(),
        last: AtomicU64::default(),
        events: AtomicU64::default(),
    });
    let (lines, mut said) = tokio::sync::mpsc::channel(64);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if lines.blocking_send(line).is_err() {
                return;
            }
        }
    });
    while let Some(line) = said.recv().await {
        match serde_json::from_str::<Line>(&line) {
            Ok(Line { verb: Verb::Exit {}, .. }) => return,
            Ok(line) => {
                // Before the next line is read, as it may cancel this one.
                let cancel = CancellationToken::new();
                lock(&driver.cancels).insert(line.id, cancel.clone());
                tokio::spawn(Arc::clone(&driver).answer(line, cancel));
            }
            Err(error) => println!("{error}: {line}"),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Driver {
    async fn answer(self: Arc<Self>, line: Line, cancel: CancellationToken) {
        let id = line.id;
        let answered = match self.execute(line, cancel).await {
            Ok(answer) => json!({ "id": id, "answer": answer }),
            Err(error) => json!({ "id": id, "error": failure(&error) }),
        };
        lock(&self.cancels).remove(&id);
        println!("{answered}");
    }

    async fn execute(&self, line: Line, cancel: CancellationToken) -> Result<Value, Error> {
        match line.verb {
            Verb::Hello {} => {
                let can: Vec<_> = ABILITIES.into_iter().filter(|ability| *ability != "fork").collect();
                return Ok(json!({ "schema": 1, "can": can }));
            }
            Verb::Open(open) => {
                let client = open.build(&self.engine).await?;
                lock(&self.clients).insert(line.client, client);
            }
            Verb::Close { within_ms, namespace, inside } => {
                if let Some(block) = lock(&self.blocks).get_mut(&inside) {
                    block.work.skip_wait();
                    block.closes_client = true;
                }
                let client = self.client(&line.client);
                match (namespace, within_ms) {
                    (Some(prefix), _) => client.namespace(prefix.0).close().await,
                    (None, None | Some(0)) => client.close().await,
                    (None, Some(ms)) => client.close_within(Duration::from_millis(ms)).await,
                };
            }
            Verb::Cancel { id } => {
                if let Some(cancel) = lock(&self.cancels).get(&id) {
                    cancel.cancel();
                }
            }
            // Blocks the thread without yielding, as programs with a Tokio runtime may do.
            Verb::Idle { ms } => tokio::task::block_in_place(|| {
                let (_kept, nothing) = std::sync::mpsc::sync_channel::<()>(1);
                let _ = nothing.recv_timeout(Duration::from_millis(ms));
            }),
            Verb::Exit {} => {}
            Verb::Call(mut call) => {
                let client = self.client(&line.client).cancelled_by(cancel);
                let timeout = (line.timeout_ms != 0).then(|| Duration::from_millis(line.timeout_ms));
                let (begins_block, ending_block) = match &call {
                    Call::Lock(claim) | Call::Campaign(claim) => (claim.block, None),
                    Call::KeepLease(grant) => (grant.block, None),
                    Call::Once(claim) => (claim.block, None),
                    Call::Release(of) => (false, lock(&self.blocks).remove(&of.handle)),
                    Call::Finish(of) => (false, lock(&self.blocks).remove(&of.handle)),
                    _ => (false, None),
                };
                let mut verdict = Ok(());
                if ending_block.as_ref().is_some_and(|block| !block.closes_client) && self.flaw != Flaw::HidesALoss {
                    match &mut call {
                        Call::Finish(finish) => finish.block = true,
                        Call::Release(of) => verdict = self.end_work(of.handle).await,
                        _ => {}
                    }
                }
                let answer = calls::call(self, client, timeout, call).await?;
                verdict?;
                if let Some(handle) = answer["handle"].as_u64().filter(|handle| begins_block && *handle != 0) {
                    self.begin_block(handle)?;
                }
                return Ok(answer);
            }
        }
        Ok(json!({}))
    }

    fn client(&self, name: &str) -> Client {
        lock(&self.clients).get(name).cloned().unwrap_or_else(|| panic!("no client is called {name}"))
    }

    fn begin_block(&self, handle: u64) -> Result<(), Error> {
        let work = match self.resource(handle) {
            Resource::Lease(lease) => lease.begin_work()?,
            Resource::Lock(lock) => lock.begin_work()?,
            Resource::Run(run) => run.begin_work()?,
            Resource::Leadership(leadership) => leadership.begin_work()?,
            _ => return Ok(()),
        };
        lock(&self.blocks).insert(handle, Block { work, closes_client: false });
        Ok(())
    }

    /// Returns from the work under a lock or a leadership, and fails if that does not count as finished.
    async fn end_work(&self, handle: u64) -> Result<(), Error> {
        match self.resource(handle) {
            Resource::Lock(lock) if lock.while_held(async {}).await.is_none() => lock.check(),
            Resource::Leadership(leads) if leads.while_leader(async {}).await.is_none() => leads.check(),
            _ => Ok(()),
        }
    }

    fn keep(&self, resource: Resource) -> u64 {
        let handle = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.resources).insert(handle, resource);
        handle
    }

    fn resource(&self, handle: u64) -> Resource {
        lock(&self.resources).get(&handle).cloned().unwrap_or_else(|| panic!("nothing has the handle {handle}"))
    }

    /// Counts an event, and returns whether it is the one to lose.
    fn loses_this_one(&self) -> bool {
        self.events.fetch_add(1, Ordering::Relaxed) == 1 && self.flaw == Flaw::LosesAnEvent
    }
}
