//! The scheduler of the guide on three nodes, through a failover and a rolling upgrade that adds a command.

use d_engine::machine::{Outcome, contract};
use d_engine::proto::ErrorCode;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::time::timeout;

use crate::replica::{config, make_leader, stop};

include!("guide.rs");

/// The next version, in which a job can be cancelled.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Upgraded(Scheduler);

#[derive(Serialize, Deserialize)]
enum UpgradedCommand {
    Cancel {
        job: String,
    },
    #[serde(untagged)]
    Old(Command),
}

impl Machine for Upgraded {
    const NAME: &'static str = Scheduler::NAME;
    const VERSION: u32 = 1;
    type Command = UpgradedCommand;
    type Response = Result<(), String>;

    fn required_version(command: &UpgradedCommand) -> u32 {
        matches!(command, UpgradedCommand::Cancel { .. }).into()
    }

    fn apply(&mut self, command: UpgradedCommand, context: &Context) -> Self::Response {
        match command {
            UpgradedCommand::Cancel { job } => self.0.jobs.remove(&job).map(drop).ok_or("there is no such job".into()),
            UpgradedCommand::Old(command) => self.0.apply(command, context),
        }
    }

    fn next_timer(&self) -> Option<(StoreTime, UpgradedCommand)> {
        self.0.next_timer().map(|(due, command)| (due, UpgradedCommand::Old(command)))
    }
}

async fn start(fleet: &Fleet, id: u32) -> Replica<Scheduler> {
    let replica = Replica::start(config(fleet, id), Scheduler::default()).await.unwrap();
    tokio::spawn(schedule(replica.clone()));
    replica
}

async fn upgrade(fleet: &Fleet, old: &Replica<Scheduler>) -> Replica<Upgraded> {
    stop([old.engine()]).await;
    Replica::start(config(fleet, old.engine().node_id()), Upgraded::default()).await.unwrap()
}

/// Sends heartbeats until the job runs on this worker.
async fn work(replica: &Replica<Scheduler>, worker: &str) {
    let heartbeats = wait::until("the job", TIMEOUT, || async {
        replica.execute(Command::Heartbeat { worker: worker.into() }).await.unwrap().unwrap();
        None
    });
    let assigned = replica.wait_for(|state| state.jobs["backup"].clone().filter(|assigned| assigned == worker));
    tokio::select! {
        () = heartbeats => {}
        assigned = assigned => drop(assigned.unwrap()),
    }
}

#[test]
fn the_guide_shows_this_scheduler_and_it_keeps_the_contract() {
    assert!(include_str!("../../../../../docs/guides/state-machines.md").contains(include_str!("guide.rs")));
    let (job, worker) = (|| "backup".to_owned(), || "first".to_owned());
    let commands = [
        Command::Submit { job: job() },
        Command::Heartbeat { worker: worker() },
        Command::Assign { job: job(), worker: worker() },
        Command::Submit { job: job() },
    ];
    contract::check_machine(Scheduler::default, commands).unwrap();
}

#[tokio::test]
async fn a_dead_workers_job_is_reassigned_after_a_change_of_leader() {
    let fleet = Fleet::prepared(3);
    let [first, second, third] = [start(&fleet, 1).await, start(&fleet, 2).await, start(&fleet, 3).await];
    make_leader(first.engine(), &[second.engine(), third.engine()]).await;
    third.execute(Command::Submit { job: "backup".into() }).await.unwrap().unwrap();
    work(&third, "dies").await;
    stop([first.engine()]).await;
    work(&third, "survives").await;
    timeout(TIMEOUT, second.wait_for(|state| state.workers.is_empty().then_some(()))).await.unwrap().unwrap();
    stop([second.engine(), third.engine()]).await;
}

#[tokio::test]
async fn a_new_command_is_rejected_until_the_last_member_is_upgraded() {
    let fleet = Fleet::prepared(3);
    let old = [start(&fleet, 1).await, start(&fleet, 2).await, start(&fleet, 3).await];
    old[0].execute(Command::Submit { job: "backup".into() }).await.unwrap().unwrap();
    let cancel = || UpgradedCommand::Cancel { job: "backup".into() };

    let first = upgrade(&fleet, &old[0]).await;
    // Under an old leader, and under an upgraded one.
    for (leader, other) in [(old[1].engine(), first.engine()), (first.engine(), old[1].engine())] {
        make_leader(leader, &[other, old[2].engine()]).await;
        let error = first.execute(cancel()).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), (ErrorCode::Unsupported, Outcome::NotApplied), "{error}");
        assert!(error.to_string().contains("needs version 1 of the machine"), "{error}");
    }
    let second = upgrade(&fleet, &old[1]).await;
    second.execute(UpgradedCommand::Old(Command::Submit { job: "report".into() })).await.unwrap().unwrap();
    assert_eq!(old[2].read(|state| state.jobs.len()).await.unwrap(), 2);

    let third = upgrade(&fleet, &old[2]).await;
    third.execute(cancel()).await.unwrap().unwrap();
    assert!(first.read(|Upgraded(state)| state.jobs.keys().eq(["report"])).await.unwrap());

    stop([third.engine()]).await;
    let rolled_back = async { Replica::start(config(&fleet, 3), Scheduler::default()).await?.engine().ended().await };
    let error = rolled_back.await.unwrap_err().to_string();
    assert!(error.contains("needs version 1 of the machine, but this node has version 0"), "{error}");
    stop([first.engine(), second.engine()]).await;
}
