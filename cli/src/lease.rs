//! `d-engine lease`: leases by hand.

use std::time::Duration;

use clap::Subcommand;
use d_engine_cli_common::units::{self, format_age, format_duration};
use d_engine_client::{ErrorKind, LeaseId};
use d_engine_common::text::parse_duration;
use serde_json::json;
use tokio::time::Instant;

use crate::args::{BuilderExt, ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, HeaderJson, KeyJson, milliseconds};
use crate::table;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grant a lease; keys attached with `kv put --lease` are deleted when it expires or is revoked
    Grant {
        /// Time to live (TTL), such as 30s or 10m: the lease expires unless it is renewed within this time
        #[arg(value_name = "TTL", value_parser = parse_duration)]
        ttl: Duration,
        /// ID to assign to the lease [default: a new ID]
        #[arg(long, value_parser = lease_id)]
        id: Option<LeaseId>,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// ID of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// Keep renewing a lease until Ctrl-C; exits with 1 if it has expired or was revoked
    KeepAlive {
        /// ID of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
    /// Show the TTL of a lease and its remaining time
    Ttl {
        /// ID of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Also list the attached keys
        #[arg(long)]
        keys: bool,
    },
    /// List the leases, except those that `kv put --ttl` creates
    List,
}

/// Parses the decimal ID of a lease. A leading zero marks the hexadecimal form, in which the key of a lock ends and which
/// `etcdctl` prints. Read as decimal, that form would name another lease.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId, String> {
    const EXPECTED: &str = "expected a positive decimal number without leading zeros, as printed by `lease list`";
    let text = text.trim();
    match (text.parse(), u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16)) {
        (Ok(number @ 1..), _) if !text.starts_with('0') => Ok(LeaseId(number)),
        (_, Ok(number @ 1..)) => Err(format!(
            "{EXPECTED}. If this ID is hexadecimal, as in the key of a lock or from etcdctl, pass {number}"
        )),
        _ => Err(EXPECTED.to_owned()),
    }
}

pub(crate) async fn run(command: LeaseCommand, args: &ClientArgs) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { ttl, id } => grant(ttl, id, args).await.map_err(Failure::after_write),
        LeaseCommand::Revoke { id } => revoke(id, args).await.map_err(Failure::after_write),
        LeaseCommand::KeepAlive { id, once } => keep_alive(id, once, args).await,
        LeaseCommand::Ttl { id, keys } => time_to_live(id, keys, args).await,
        LeaseCommand::List => list(args).await,
    }
}

async fn grant(ttl: Duration, id: Option<LeaseId>, args: &ClientArgs) -> Result<(), Failure> {
    let answer = args.client()?.grant_lease(ttl).set_some(id, |grant, id| grant.id(id)).await?;
    let json = json!({
        "header": HeaderJson::from(answer.header),
        "lease": answer.lease.get(),
        "lease_id": answer.lease.to_string(),
        "ttl_ms": milliseconds(answer.ttl),
    });
    args.output.print(&json, &format!("lease {} granted for {}", answer.lease, format_duration(answer.ttl)))
}

async fn revoke(id: LeaseId, args: &ClientArgs) -> Result<(), Failure> {
    let answer = args.client()?.revoke_lease(id).await?;
    let (deleted, revision) = (units::keys(answer.deleted), answer.header.revision);
    let json = json!({ "header": HeaderJson::from(answer.header), "deleted": answer.deleted });
    args.output.print(&json, &format!("lease {id} revoked, {deleted} deleted, revision {revision}"))
}

async fn keep_alive(id: LeaseId, once: bool, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let (mut renewed, mut ttl) = (Instant::now(), Duration::ZERO);
    loop {
        let sent = Instant::now();
        match client.renew_lease(id).await {
            Ok(answer) => {
                (renewed, ttl) = (sent, answer.ttl);
                let json = json!({ "lease": id.get(), "lease_id": id.to_string(), "ttl_ms": milliseconds(ttl) });
                args.output.print_event(&json, &format!("lease {id} renewed, TTL {}", format_duration(ttl)))?;
            }
            Err(error) if error.kind() == ErrorKind::LeaseNotFound || renewed.elapsed() >= ttl => {
                return Err(error.into());
            }
            // While the lease may be alive, try again.
            Err(error) => output::message(&format!("d-engine: renewing lease {id} failed, retrying: {error}")),
        }
        if once {
            return Ok(());
        }
        tokio::time::sleep_until(sent + ttl / 3).await;
    }
}

async fn time_to_live(id: LeaseId, keys: bool, args: &ClientArgs) -> Result<(), Failure> {
    let request = args.client()?.lease_time_to_live(id).min_revision(args.min_revision());
    let answer = if keys { request.keys() } else { request }.await?;
    match args.output {
        OutputFormat::Json => output::json(&json!({
            "header": HeaderJson::from(answer.header),
            "lease": id.get(),
            "lease_id": id.to_string(),
            "ttl_ms": milliseconds(answer.ttl),
            "remaining_ms": milliseconds(answer.remaining),
            "key_count": answer.key_count,
            "keys": keys.then(|| answer.keys.iter().map(|key| KeyJson::of(key)).collect::<Vec<_>>()),
        })),
        OutputFormat::Table => {
            table::print(COLUMNS, [row(id, answer.ttl, answer.remaining, answer.key_count)])?;
            table::lines(answer.keys.iter().map(|key| args.encoding.encode(key)))
        }
    }
}

async fn list(args: &ClientArgs) -> Result<(), Failure> {
    let leases = args.client()?.leases().min_revision(args.min_revision()).all().await?;
    match args.output {
        OutputFormat::Json => {
            let lease = |lease: &d_engine_client::LeaseSummary| {
                json!({
                    "lease": lease.lease.get(),
                    "lease_id": lease.lease.to_string(),
                    "ttl_ms": milliseconds(lease.ttl),
                    "remaining_ms": milliseconds(lease.remaining),
                    "key_count": lease.key_count,
                })
            };
            output::json(&leases.iter().map(lease).collect::<Vec<_>>())
        }
        OutputFormat::Table => {
            table::print(COLUMNS, leases.iter().map(|it| row(it.lease, it.ttl, it.remaining, it.key_count)))
        }
    }
}

const COLUMNS: [&str; 4] = ["LEASE", "TTL", "LEFT", "KEYS"];

fn row(id: LeaseId, ttl: Duration, remaining: Duration, keys: u64) -> [String; 4] {
    // Rounded, because it changes while it is read.
    let left = if remaining < Duration::from_secs(60) { format!("{remaining:.1?}") } else { format_age(remaining) };
    [id.to_string(), format_duration(ttl), left, keys.to_string()]
}
