use d_engine::machine::{Context, Leader, Machine, Replica, StoreTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const WORKER_TTL: Duration = Duration::from_secs(2);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Scheduler {
    /// When each worker counts as dead, unless it sends a heartbeat.
    workers: BTreeMap<String, StoreTime>,
    /// The worker of each job, once it has one.
    jobs: BTreeMap<String, Option<String>>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Submit { job: String },
    Heartbeat { worker: String },
    Assign { job: String, worker: String },
    ExpireWorkers,
}

impl Machine for Scheduler {
    const NAME: &'static str = "scheduler";
    type Command = Command;
    type Response = Result<(), String>;

    fn apply(&mut self, command: Command, context: &Context) -> Self::Response {
        match command {
            Command::Submit { job } => _ = self.jobs.entry(job).or_default(),
            Command::Heartbeat { worker } => _ = self.workers.insert(worker, context.time.after(WORKER_TTL)),
            Command::Assign { job, worker } => {
                self.workers.get(&worker).ok_or("the worker is dead")?;
                *self.jobs.get_mut(&job).ok_or("there is no such job")? = Some(worker);
            }
            Command::ExpireWorkers => {
                self.workers.retain(|_, expiry| *expiry > context.time);
                for worker in self.jobs.values_mut() {
                    worker.take_if(|worker| !self.workers.contains_key(worker));
                }
            }
        }
        Ok(())
    }

    fn next_timer(&self) -> Option<(StoreTime, Command)> {
        Some((*self.workers.values().min()?, Command::ExpireWorkers))
    }
}

impl Scheduler {
    /// Gives a waiting job to the worker with the fewest jobs.
    fn next_assignment(&self) -> Option<Command> {
        let (job, _) = self.jobs.iter().find(|(_, worker)| worker.is_none())?;
        let load = |worker: &&String| self.jobs.values().flatten().filter(|other| other == worker).count();
        Some(Command::Assign { job: job.clone(), worker: self.workers.keys().min_by_key(load)?.clone() })
    }
}

/// Runs on every member until its node stops. Only the leader decides.
async fn schedule(replica: Replica<Scheduler>) {
    let decide = async |leader: Leader<Scheduler>| {
        while let Ok(assignment) = replica.wait_for(Scheduler::next_assignment).await {
            if let Err(error) = leader.execute(assignment).await {
                eprintln!("cannot assign a job: {error}");
            }
        }
    };
    while replica.while_leader(decide).await.is_ok() {}
}
