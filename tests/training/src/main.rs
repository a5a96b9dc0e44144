//! The workload on which profile-guided builds are trained: `d-engine-training [COMMAND...]`.
//!
//! It runs three servers of the binary in `D_ENGINE`, first in plain text and then with mutual TLS. Without a command,
//! it trains those servers. With one, it runs that command against each cluster, to train a client library with a
//! program from `clients/`.
//!
//! The compiler optimises for size whatever the training never reaches, so the mix is broad. It shares no code with the
//! benchmarks, which would flatter their results. No process is killed, because it would write no profile.

mod cluster;
mod etcd;
mod native;

use std::process::Command;
use std::time::Duration;

use cluster::{Cluster, Security};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// How long each mix of requests runs.
const PHASE: Duration = Duration::from_secs(2);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let command: Vec<_> = std::env::args_os().skip(1).collect();
    for security in [Security::PlainText, Security::MutualTls] {
        let mut cluster = Cluster::start(security).await?;
        match command.split_first() {
            Some((program, args)) => {
                cluster::run(Command::new(program).args(args).envs(cluster.environment()))?;
            }
            None => train_servers(&mut cluster, security).await?,
        }
        cluster.stop().await?;
    }
    Ok(())
}

async fn train_servers(cluster: &mut Cluster, security: Security) -> Result {
    let shared = cluster.client()?;
    let separate = (0..32).map(|_| cluster.client()).collect::<Result<Vec<_>>>()?;
    for clients in [&separate[..1], &separate[..], &vec![shared.clone(); 200][..]] {
        native::run(clients).await?;
    }
    if security == Security::PlainText {
        for callers in [1, 30] {
            etcd::run(cluster.addresses(), callers).await?;
        }
    }
    cluster.save_backup()?;

    // The leader hangs until the others have replaced it. It then exits, and later needs a snapshot to catch up.
    let leader = usize::try_from(shared.leader().ok_or("no leader is known")?.id.get())? - 1;
    cluster.member(leader).pause();
    let written = shared.put("failover", "done").await;
    cluster.member(leader).resume();
    written?;
    cluster.stop_member(leader).await?;
    native::run(&separate).await?;
    cluster.restart_member(leader).await;
    native::run(&separate).await
}
