//! `d-engine lock` and `d-engine elect`: hold a lock or a permit of a semaphore, or lead, until a signal or while a
//! command runs.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_cli_common::encoding::base64;
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{
    Client, ElectionLeader, Error, ErrorKind, FencingToken, Leadership, Lock, LockClaimant, LockGuard, LockStatus,
};
use d_engine_common::text::{parse_duration, visible};
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::{Failure, UnlessEnded};
use crate::guarded::{self, End, WorkArgs};
use crate::{output, table};

/// The default of --timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time to look up the holders for the message after --wait has passed.
const HOLDERS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = guarded::EXIT_CODES)]
pub(crate) struct LockArgs {
    /// Name of the lock; its keys have the prefix NAME/
    name: String,
    /// Allow up to this many holders at once (a semaphore); all clients of NAME must use the same number
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = trimmed(value_parser!(u32).range(1..=i64::from(Lock::PERMITS_MAX))))]
    permits: u32,
    /// Text that other clients see next to this holder's user, host and process, such as the name of the job
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Do not acquire the lock: list its holders and waiters
    #[arg(long, conflicts_with_all = ["label", "ttl", "try_only", "wait", "command"])]
    holders: bool,
    /// The lock is lost if its lease is not renewed for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    ttl: Duration,
    /// Do not wait: exit with 3 if another client holds the lock, or no permit is free
    #[arg(long = "try")]
    try_only: bool,
    /// Wait at most this long for the lock, then exit with 3 [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "try_only")]
    wait: Option<Duration>,
    #[command(flatten)]
    work: WorkArgs,
}

#[derive(Debug, Args)]
#[command(after_help = guarded::EXIT_CODES)]
#[command(override_usage = "d-engine elect [OPTIONS] <NAME> <VALUE|--observe> [-- <COMMAND>...]")]
pub(crate) struct ElectArgs {
    /// Name of the election; its keys have the prefix NAME/
    name: String,
    /// Value that observers see while this candidate is the leader, such as its address
    #[arg(required_unless_present = "observe", conflicts_with = "observe")]
    value: Option<String>,
    /// Do not campaign: print the current leader and every new one, until Ctrl-C
    #[arg(long, conflicts_with_all = ["ttl", "wait", "command"])]
    observe: bool,
    /// With --observe: exit after this many lines
    #[arg(long, value_name = "LINES", requires = "observe", value_parser = trimmed(value_parser!(u64).range(1..)))]
    count: Option<u64>,
    /// Leadership is lost if the candidate's lease is not renewed for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    ttl: Duration,
    /// Wait at most this long for another leader to resign, then exit with 3 [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    work: WorkArgs,
}

pub(crate) async fn lock(lock: LockArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let name = args.encoding.decode(&lock.name)?;
    let (client, lease_ttl) = lock.work.client(lock.ttl, args)?;
    let request = client.semaphore(name, lock.permits).ttl(lease_ttl).label(lock.label.as_deref().unwrap_or_default());
    if lock.holders {
        print_status(&request.status().await?, args)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut signals = EndSignals::listen()?;
    let guard = signals.unless_ended(acquire(&client, request, &lock)).await?;
    let holding = Holding { variable: "D_ENGINE_LOCK_NAME", name: &lock.name, ttl: lock.ttl, held: guard };
    holding.keep(&lock.work, args, &mut signals).await
}

async fn acquire(client: &Client, request: Lock, lock: &LockArgs) -> Result<LockGuard, Failure> {
    if lock.try_only {
        return request.acquire_now().await.map_err(|error| match error.kind() {
            ErrorKind::Locked => Failure::ConditionFailed(format!("{}. Omit --try to wait for it", error.message())),
            _ => error.into(),
        });
    }
    let Some(wait) = lock.wait else {
        // Wrong endpoints must fail, not wait without end.
        client.check_connection().await?;
        return Ok(request.acquire().await?);
    };
    // The first attempt has the request timeout. So a free lock is acquired however short --wait is, and an
    // unreachable cluster is not reported as a held lock.
    let began = Instant::now();
    let was_held = match request.clone().acquire_now().await {
        Ok(guard) => return Ok(guard),
        Err(error) if error.kind() == ErrorKind::Locked => true,
        Err(error) if error.kind().is_outage() && began.elapsed() < wait => false,
        Err(error) => return Err(error.into()),
    };
    let late = match request.clone().timeout(rest(wait, began)).acquire().await {
        Err(late) if late.kind() == ErrorKind::DeadlineExceeded => late,
        acquired => return Ok(acquired?),
    };
    let status = timeout(HOLDERS_TIMEOUT, request.status()).await.ok().and_then(Result::ok).unwrap_or_default();
    let holders = match &status.holders[..] {
        [] if !was_held => return Err(late.into()),
        [] => "another client".to_owned(),
        [holder] => describe(holder),
        [first, others @ ..] => format!("{} and {} more", describe(first), others.len()),
    };
    let (noun, name, wait) = (if lock.permits == 1 { "lock" } else { "semaphore" }, &lock.name, format_duration(wait));
    Err(Failure::ConditionFailed(format!(
        "{noun} \"{name}\" was not acquired within {wait} (--wait): it is held by {holders}"
    )))
}

pub(crate) async fn elect(elect: ElectArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let (client, lease_ttl) = elect.work.client(elect.ttl, args)?;
    let election = client.election(args.encoding.decode(&elect.name)?).ttl(lease_ttl);
    let Some(value) = &elect.value else {
        let mut leaders = election.observe().await?;
        let mut left = elect.count.unwrap_or(u64::MAX);
        while left > 0
            && let Some(leader) = leaders.next().await
        {
            print_leader(leader?.as_ref(), args)?;
            left -= 1;
        }
        return Ok(ExitCode::SUCCESS);
    };
    let value = args.encoding.decode_value(value)?;
    let mut signals = EndSignals::listen()?;
    let campaign = async {
        let Some(wait) = elect.wait else {
            client.check_connection().await?;
            return election.campaign(value).await.map(Some);
        };
        // As for a lock: an election without a leader can be won however short --wait is.
        let began = Instant::now();
        let (limit, has_responded) = match election.leader().await {
            Ok(Some(_)) => (rest(wait, began), true),
            Ok(None) => (rest(wait, began).max(args.timeout.unwrap_or(REQUEST_TIMEOUT)), true),
            Err(error) if error.kind().is_outage() && began.elapsed() < wait => (rest(wait, began), false),
            Err(error) => return Err(error),
        };
        let late = match election.clone().timeout(limit).campaign(value).await {
            Err(late) if late.kind() == ErrorKind::DeadlineExceeded => late,
            won => return won.map(Some),
        };
        let has_leader = has_responded || matches!(timeout(HOLDERS_TIMEOUT, election.leader()).await, Ok(Ok(Some(_))));
        if has_leader { Ok(None) } else { Err(late) }
    };
    let leadership = signals.unless_ended(campaign).await?.ok_or_else(|| {
        let (name, wait) = (&elect.name, format_duration(elect.wait.unwrap_or_default()));
        Failure::ConditionFailed(format!(
            "election {name} was not won within {wait} (--wait): another candidate is the leader"
        ))
    })?;
    let holding = Holding { variable: "D_ENGINE_ELECTION_NAME", name: &elect.name, ttl: elect.ttl, held: leadership };
    holding.keep(&elect.work, args, &mut signals).await
}

/// The remaining time of --wait. It is never zero, which would mean another attempt with the request timeout.
fn rest(wait: Duration, began: Instant) -> Duration {
    wait.saturating_sub(began.elapsed()).max(Duration::from_millis(1))
}

/// A claimant by its description, on one line. etcd's clients have none.
fn describe(claimant: &LockClaimant) -> String {
    match claimant.description.is_empty() {
        true => "an unnamed client".to_owned(),
        false => visible(&String::from_utf8_lossy(&claimant.description)),
    }
}

fn print_status(status: &LockStatus, args: &ClientArgs) -> Result<(), Failure> {
    let claimants = || {
        let holders = status.holders.iter().map(|holder| ("holding", holder));
        holders.chain(status.waiters.iter().map(|waiter| ("waiting", waiter)))
    };
    match args.output {
        OutputFormat::Json => {
            let claimants = claimants().map(|(state, claimant)| {
                json!({
                    "state": state,
                    "token": claimant.token.to_string(),
                    "permits": claimant.permits,
                    "lease": claimant.lease.map(|lease| lease.get()),
                    "client": output::text(&claimant.description),
                    "client_base64": base64(&claimant.description),
                })
            });
            output::json(&claimants.collect::<Vec<_>>())
        }
        OutputFormat::Table => table::print(
            ["STATE", "TOKEN", "PERMITS", "LEASE", "CLIENT"],
            claimants().map(|(state, claimant)| {
                let lease = claimant.lease.map(|lease| lease.to_string()).unwrap_or_default();
                [state.to_owned(), claimant.token.to_string(), claimant.permits.to_string(), lease, describe(claimant)]
            }),
        ),
    }
}

fn print_leader(leader: Option<&ElectionLeader>, args: &ClientArgs) -> Result<(), Failure> {
    match (args.output, leader) {
        (OutputFormat::Json, leader) => output::json_line(&json!({
            "leader": leader.and_then(|leader| output::text(&leader.value)),
            "leader_base64": leader.map(|leader| base64(&leader.value)),
            "token": leader.map(|leader| leader.token.to_string()),
        })),
        (OutputFormat::Table, None) => output::line("no leader"),
        (OutputFormat::Table, Some(leader)) => {
            table::lines([format!("{} is the leader, token {}", args.encoding.encode(&leader.value), leader.token)])
        }
    }
}

trait Held {
    fn token(&self) -> FencingToken;
    /// For how long it is certainly still held, by the clock.
    fn remaining(&self) -> Duration;
    fn lost(&self) -> impl Future<Output = ()>;
    async fn release(&self, timeout: Duration) -> Result<(), Error>;
}

impl Held for LockGuard {
    fn token(&self) -> FencingToken {
        self.token()
    }
    fn remaining(&self) -> Duration {
        self.remaining()
    }
    fn lost(&self) -> impl Future<Output = ()> {
        self.lost()
    }
    async fn release(&self, timeout: Duration) -> Result<(), Error> {
        self.release_within(timeout).await
    }
}

impl Held for Leadership {
    fn token(&self) -> FencingToken {
        self.token()
    }
    fn remaining(&self) -> Duration {
        self.remaining()
    }
    fn lost(&self) -> impl Future<Output = ()> {
        self.lost()
    }
    async fn release(&self, timeout: Duration) -> Result<(), Error> {
        self.resign_within(timeout).await
    }
}

/// A held lock or leadership, and the variable in which the command finds its name.
struct Holding<'a, H> {
    variable: &'static str,
    name: &'a str,
    ttl: Duration,
    held: H,
}

impl<H: Held> Holding<'_, H> {
    /// Holds it while the command runs; without one, until a signal comes.
    async fn keep(self, work: &WorkArgs, args: &ClientArgs, signals: &mut EndSignals) -> Result<ExitCode, Failure> {
        let token = self.held.token();
        let mut release_timeout = args.timeout.unwrap_or(REQUEST_TIMEOUT);
        let code = if work.command.is_empty() {
            args.output.print_event(&json!({ "name": self.name, "token": token.to_string() }), &token.to_string())?;
            tokio::select! {
                () = self.held.lost() => return Err(self.lost()),
                _ = signals.next() => Some(0),
            }
        } else {
            let remaining = || self.held.remaining();
            let end =
                work.run(self.ttl, &[(self.variable, self.name)], token, remaining, self.held.lost(), signals).await?;
            if !matches!(end, End::Interrupted(_)) {
                release_timeout = guarded::release_timeout(self.ttl, args);
            }
            match end {
                End::Lost => None,
                End::Finished(code) | End::Interrupted(code) => Some(code),
            }
        };
        let released = tokio::select! {
            released = self.held.release(release_timeout) => released,
            _ = signals.next() => self.held.release(guarded::FINAL_WAIT).await,
        };
        let Some(code) = code else { return Err(self.lost()) };
        if let Err(error) = released {
            if error.kind() == ErrorKind::LeaseNotFound {
                return Err(self.lost());
            }
            // The command held its lock to the end. Releasing it only saves others from waiting until it expires.
            let name = self.name;
            output::message(&format!(
                "d-engine: {name} could not be released, and stays held until its lease expires: {error}"
            ));
        }
        Ok(code.into())
    }

    fn lost(&self) -> Failure {
        Failure::Lost { name: self.name.to_owned(), token: self.held.token().to_string() }
    }
}
