// Examples of a release's documentation. tidy: long because they are kept as they were

// server/src/embedded/replica.rs:21
pub mod server_src_embedded_replica_21 {
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::embedded::Replica;
use d_engine_server::state_machine::{Context, Machine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter {
    total: u64,
}

impl Machine for Counter {
    const NAME: &'static str = "counter";
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64, _: &Context) -> u64 {
        self.total = self.total.saturating_add(amount);
        self.total
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let replica = Replica::start(RaftNodeConfig::dev(directory.path()), Counter::default()).await?;
assert_eq!(replica.execute(5).await?, 5);
assert_eq!(replica.read(|counter| counter.total).await?, 5);
replica.engine().stop().await?;
Ok(()) }
}

pub const ALL: &[(&str, fn())] = &[
    ("server_src_embedded_replica_21", || assert!(Ended::well(server_src_embedded_replica_21::main()))),
];
