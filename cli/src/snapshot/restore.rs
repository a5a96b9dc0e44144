//! `snapshot restore`: creates the data directory of the first node of a new cluster.

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};
use d_engine_cli_common::units;
use d_engine_server::backup::{NewNode, Restored, force_recover, forget_users, recover, restore_archive};
use d_engine_server::config::LogEngine;
use d_engine_server::migration::etcd_member_directory;
use serde_json::json;

use super::backup_failure;
use super::etcd::{self, EtcdArgs, Input, Source};
use super::members::{MemberArgs, Members};
use crate::args::{OutputFormat, path, trimmed, word};
use crate::failure::Failure;
use crate::output::{self, quoted};

pub(super) const ABOUT: &str = "\
Restore a backup, a surviving member's data or etcd's data as a new cluster

The command creates the data directory of one node, which is the only voter of a cluster with a new cluster ID and a \
higher restore epoch. Start that node, then add empty nodes with `d-engine member add`.

Revisions, and with them fencing tokens, jump to a number that follows the clock, above any that the old cluster issued. \
If the clock is behind the data's revision, the command fails without --bump-revision. Older history is compacted, sessions end, and leases restart \
with their full TTL. Members of the old cluster cannot join, and its clients fail until they are restarted.

All writes made after the backup are lost.

Use --from-data-dir for disaster recovery, when the quorum is permanently lost. Writes that the surviving member had \
not received are lost, even if they were acknowledged. Writes that it had received are kept, even if they were never \
committed. Of several survivors, use the one whose last log entry has the highest term, and then the highest index: \
`d-engine snapshot inspect` shows both. First make sure that no other member of the old cluster is running or can restart: otherwise two clusters \
would serve the same clients (split brain).

The command also reads the snapshot files of etcd 3.4 to 3.7, and a stopped etcd member's directory as \
--from-data-dir. It keeps etcd's leases, users and passwords, and needs one of two options. Pass --bump-revision if etcd \
may have taken later writes. Pass --continue-revisions for a planned migration, which keeps the history. For a cluster \
of several members, run the command on each member with the same data and options.

A backup that d-engine has written in etcd's format is restored like any backup. For several members, it needs one of \
the same two options.";

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("source").required(true).args(["file", "from_data_dir"]))]
pub(crate) struct RestoreArgs {
    /// Backup file or etcd snapshot to restore; `-` reads standard input
    #[arg(value_parser = path())]
    file: Option<PathBuf>,
    /// Recover from the data directory of a stopped surviving member, or etcd member; the directory is not modified
    #[arg(long, value_name = "PATH", value_parser = path())]
    from_data_dir: Option<PathBuf>,
    /// With --from-data-dir: use the directory even if it is marked as diverged
    #[arg(long, conflicts_with = "file")]
    force: bool,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "PATH", value_parser = path())]
    data_dir: PathBuf,
    #[command(flatten)]
    members: MemberArgs,
    /// Client address of the new node [default: the peer address]
    #[arg(long, value_name = "HOST:PORT", value_parser = word())]
    advertise_address: Option<String>,
    /// Drop all users and roles and disable authentication, to test a backup or to recover from a lost root password
    #[arg(long)]
    without_users: bool,
    /// Storage engine of the Raft log
    #[arg(long, value_name = "ENGINE", default_value = "Segments", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(Engine)))]
    engine: Engine,
    #[command(flatten)]
    etcd: EtcdArgs,
}

/// As the configuration names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    #[value(name = "RocksDB")]
    RocksDb,
    #[value(name = "Segments")]
    Segments,
}

pub(super) fn run(args: RestoreArgs, format: OutputFormat) -> Result<(), Failure> {
    let members = args.members.resolve()?;
    let peer_address = members.own_address().to_owned();
    let client_address = args.advertise_address.unwrap_or_else(|| peer_address.clone());
    let node = NewNode {
        data_directory: args.data_dir,
        node_id: members.own,
        peer_address,
        client_address,
        log_engine: match args.engine {
            Engine::RocksDb => LogEngine::RocksDb,
            Engine::Segments => LogEngine::Segments,
        },
        revision_jump: args.etcd.revision_jump(),
    };
    let hint = match args.members.etcd_flags(&members) {
        Some(mut flags) => {
            flags.push(format!("--data-dir={}", node.data_directory.display()));
            let flags: Vec<_> = flags.iter().map(|flag| quoted(flag)).collect();
            format!("start it, adding your flags for clients and TLS: d-engine etcd {}", flags.join(" "))
        }
        None => {
            format!("start it, with the FILE that has its settings, such as TLS: {}", start_command(&node, &members))
        }
    };
    let from_etcd = |source| etcd::restore(source, &node, &members, &args.etcd, args.without_users, &hint, format);
    let restored = match (&args.file, &args.from_data_dir) {
        (Some(directory), _) if directory.is_dir() && etcd_member_directory(directory).is_none() => {
            return Err(Failure::Usage(format!(
                "{} is a directory: pass a file written by `d-engine snapshot save`, or pass the data directory \
                 of a surviving member as --from-data-dir",
                directory.display()
            )));
        }
        (Some(file), _) => match Input::open(file)? {
            Input::Etcd(source) => return from_etcd(source),
            Input::Backup(archive) => {
                args.etcd.check_unused(&members)?;
                restore_archive(*archive, &node)
            }
        },
        (None, Some(survivor)) => match Source::in_directory(survivor)? {
            Some(_) if args.force => {
                let problem = "--force is only for d-engine's data directories: for etcd's, see --ignore-wal";
                return Err(Failure::Usage(problem.to_owned()));
            }
            Some(source) => return from_etcd(source),
            None => {
                args.etcd.check_unused(&members)?;
                if args.force { force_recover(survivor, &node) } else { recover(survivor, &node) }
            }
        },
        (None, None) => return Err(Failure::Usage("pass a backup file or --from-data-dir".to_owned())),
    };
    let Restored { cluster_id, epoch, revision_before, revision, keys, leases } = restored.map_err(backup_failure)?;
    if args.without_users {
        forget_users(&node.data_directory).map_err(backup_failure)?;
    }
    if format == OutputFormat::Json {
        return output::json(&json!({
            "data_dir": node.data_directory.to_string_lossy(),
            "node_id": node.node_id.get(),
            "cluster_id": format!("{cluster_id:016x}"),
            "epoch": epoch.get(),
            "revision_before": revision_before.get(),
            "revision": revision.get(),
            "keys": keys,
            "leases": leases,
        }));
    }
    output::line(&format!(
        "created {}: node {} of the new cluster {cluster_id:016x}, restore epoch {epoch}, with {} of \
         revision {revision_before}; revisions continue from {revision}",
        node.data_directory.display(),
        node.node_id,
        units::keys(keys),
    ))?;
    output::line(&hint)?;
    if !args.without_users {
        output::line("any users are kept: to read a test copy without credentials, restore with --without-users")?;
    }
    // With etcd, every machine restores the backup.
    output::line("do not restore other nodes, as each would form its own cluster: add empty nodes instead")
}

fn start_command(node: &NewNode, members: &Members) -> String {
    let (id, list) = (node.node_id.to_string(), members.list());
    let data = node.data_directory.to_string_lossy();
    let mut words = vec!["--config", "FILE", "--node-id", &id, "--initial-cluster", &list];
    if node.client_address != node.peer_address {
        words.extend(["--advertise-address", &node.client_address]);
    }
    words.extend(["--initial-cluster-state", "existing", "--data-dir", &data]);
    let words: Vec<_> = words.into_iter().map(quoted).collect();
    format!("d-engine server {}", words.join(" "))
}
