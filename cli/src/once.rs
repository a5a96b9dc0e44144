//! `d-engine once` and `d-engine jobs`: run a command on one of the machines that start it, and list the last runs.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::supervisor::TERMINATED;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{Client, Error, ErrorKind, JobRun, Once, OnceResult, RunRecord};
use d_engine_common::text::{parse_duration, visible};
use futures_util::FutureExt;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::args::{BuilderExt, ClientArgs, OutputFormat};
use crate::failure::{Failure, UnlessEnded};
use crate::guarded::{self, End, WorkArgs};
use crate::{output, table};

/// The default of --retry-for with --at and --takeover.
const TAKEOVER_RETRY: Duration = Duration::from_secs(3600);
/// How long a claim may take before the command checks whether the cluster responds.
const PROBE_DELAY: Duration = Duration::from_secs(1);

const EXIT_CODES: &str = "\
Exit codes:
  the exit code of COMMAND, or 128 + n if signal n terminated it or interrupted the wait
  0         also if the run was skipped because its time is running or has succeeded elsewhere
  3         the run was skipped for another reason, such as an earlier failure of its time
  7         the run's lease was lost; COMMAND was terminated
  126, 127  COMMAND could not be run, or was not found
Other failures have the exit codes that `d-engine --help` lists.";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES, group = ArgGroup::new("schedule").required(true))]
#[command(mut_arg("command", |command| command.required(true)))]
pub(crate) struct OnceArgs {
    /// Name of the job; its keys have the prefix once/NAME@
    name: String,
    /// Run at most once in each period of this length, counted from 1970 in UTC; this does not repeat the command
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, group = "schedule")]
    every: Option<Duration>,
    /// Run for this scheduled time, such as 2026-01-01T03:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "schedule")]
    at: Option<Timestamp>,
    /// Start even while a run for an earlier time is in progress
    #[arg(long)]
    overlap: bool,
    /// Wait for the winner, and run the command again if the winner dies before it finishes
    #[arg(long)]
    takeover: bool,
    /// Text that other clients see next to the winner's user, host and process
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// The run is abandoned if its lease is not renewed for this long, plus --grace
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10s")]
    ttl: Duration,
    /// Keep trying for this long while the cluster is unavailable; with --takeover, the default is the period of
    /// --every, or an hour
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    retry_for: Option<Duration>,
    /// Delete the keys of a one-off job this long after its run; its time can then be won again
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "every")]
    retention: Option<Duration>,
    /// Print nothing if this time is running or has succeeded elsewhere
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    work: WorkArgs,
}

impl OnceArgs {
    fn retry_for(&self) -> Option<Duration> {
        self.retry_for.or_else(|| self.takeover.then(|| self.every.unwrap_or(TAKEOVER_RETRY)))
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    /// List only the jobs whose names have this prefix
    prefix: Option<String>,
    /// The same as the argument PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    prefix_option: Option<String>,
    /// List the jobs of the clients that use this namespace
    #[arg(long, value_name = "PREFIX")]
    namespace: Option<String>,
    /// Exit with 5 if a listed job has not succeeded within this time, and with 1 if no job is listed
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    succeeded_within: Option<Duration>,
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    text.trim().parse().map_err(|_| "a time with its offset from UTC is expected, such as 2026-01-01T03:00:00Z")
}

pub(crate) async fn once(once: OnceArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    // The local clock is the one by which cron has started this process.
    let scheduled = once.at.or_else(|| start_of_period(Timestamp::now(), once.every?));
    let scheduled = scheduled.ok_or_else(|| Failure::Usage("--every must be at least 1ms".to_owned()))?;
    let at =
        scheduled.try_into().map_err(|error| Failure::Usage(format!("cannot use the time {scheduled}: {error}")))?;
    let (client, lease_ttl) = once.work.client(once.ttl, args)?;
    let request = client.once(&once.name, at).overlap(once.overlap).takeover(once.takeover);
    let request = request.ttl(lease_ttl).label(once.label.as_deref().unwrap_or_default());
    // With --at, the next time is unknown, so another run can start as soon as the lease has ended.
    let request = request.period(once.every.unwrap_or_default());
    let request = request.set_some(once.retry_for(), Once::retry_for).set_some(once.retention, Once::retention);
    let mut signals = EndSignals::listen()?;
    let result = signals.unless_ended(claim(request, &client, &once.name)).await?;
    let (name, warning) = (visible(&once.name), result.warning());
    match result {
        OnceResult::Won(run) => return execute(&run, &once, args, &mut signals).await,
        OnceResult::Skipped { .. } if once.quiet => {}
        OnceResult::Skipped { reason, record } if args.output == OutputFormat::Json => {
            output::json_line(&json!({ "skipped": reason.name(), "last_run": document(&once.name, &record) }))?;
        }
        // The client has logged it.
        OnceResult::Skipped { .. } if warning.is_some() => {}
        OnceResult::Skipped { record, .. } => {
            let last = format!("{}, {}, by {}", time(record.scheduled), record.status.name(), record.holder);
            output::message(&format!("d-engine: skipped {name}: this time was already won. Last run: {last}"));
        }
    }
    Ok(if warning.is_some() { ExitCode::from(3) } else { ExitCode::SUCCESS })
}

/// Warns of an outage while the claim is retried. Otherwise wrong endpoints would show only when the retries end.
async fn claim(request: Once, client: &Client, name: &str) -> Result<OnceResult, Error> {
    let mut claiming = Box::pin(request.claim());
    let probe = Box::pin(async {
        tokio::time::sleep(PROBE_DELAY).await;
        client.jobs(name).await
    });
    let probed = tokio::select! {
        result = &mut claiming => return result,
        probed = probe => probed,
    };
    if let Err(error) = probed {
        let (name, cause) = (visible(name), error.message());
        output::message(&format!("d-engine: warning: {name} is delayed, and still waits for the cluster: {cause}"));
    }
    claiming.await
}

fn start_of_period(now: Timestamp, period: Duration) -> Option<Timestamp> {
    let (now, period) = (now.as_millisecond(), i64::try_from(period.as_millis()).unwrap_or(i64::MAX));
    Timestamp::from_millisecond(now - now.checked_rem_euclid(period)?).ok()
}

async fn execute(
    run: &JobRun,
    once: &OnceArgs,
    args: &ClientArgs,
    signals: &mut EndSignals,
) -> Result<ExitCode, Failure> {
    let (name, scheduled) = (once.name.as_str(), time(run.record().scheduled));
    let lost = || Failure::Lost { name: name.to_owned(), token: run.token().to_string() };
    let variables = [("D_ENGINE_JOB_NAME", name), ("D_ENGINE_SCHEDULED_TIME", scheduled.as_str())];
    let release_timeout = guarded::release_timeout(once.ttl, args);
    let code =
        match once.work.run(once.ttl, &variables, run.token(), || run.until_expiry(), run.lost(), signals).await? {
            End::Finished(code) => code,
            End::Lost => {
                // Until the lease is revoked, other machines take this run for one in progress.
                let _ = signals.unless_ended(run.release_within(release_timeout)).await;
                return Err(lost());
            }
            // A machine that shuts down abandons its run, so that another one can take over. Many commands exit with 0 on
            // SIGTERM, however little of their work is done.
            End::Interrupted(0) => return Ok(TERMINATED.into()),
            End::Interrupted(code) => return Ok(code.into()),
        };
    let result = if code == 0 { Ok(()) } else { Err(format!("exit code {code}")) };
    let timeout = once.retry_for().unwrap_or_default().max(release_timeout);
    let problem = tokio::select! {
        biased;
        finished = run.finish_within(result, timeout) => match finished {
            Ok(()) => return Ok(code.into()),
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => return Err(lost()),
            Err(error) if error.kind() == ErrorKind::DeadlineExceeded => {
                format!("the cluster was unavailable for {} (--retry-for)", format_duration(timeout))
            }
            Err(error) => error.to_string(),
        },
        () = signals.next().then(|_| tokio::time::sleep(guarded::FINAL_WAIT)) => "a signal ended the wait".to_owned(),
    };
    output::message(&format!("d-engine: the result of {name} may not have been recorded: {problem}"));
    Ok(code.into())
}

pub(crate) async fn jobs(jobs: JobsArgs, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?.namespace(args.encoding.decode(jobs.namespace.as_deref().unwrap_or_default())?);
    let prefix = jobs.prefix.as_deref().or(jobs.prefix_option.as_deref()).unwrap_or_default();
    let found = client.jobs(prefix).await?;
    print_jobs(&found, args)?;
    let Some(limit) = jobs.succeeded_within else { return Ok(()) };
    if found.is_empty() {
        return Err(Failure::NotFound(format!("a job with the prefix \"{}\"", visible(prefix))));
    }
    #[expect(clippy::disallowed_methods, reason = "schedules follow the wall clock")]
    let now = SystemTime::now();
    let overdue = found.iter().filter_map(|(name, last)| match last.last_success {
        Some(success) if now.duration_since(success).unwrap_or_default() <= limit => None,
        Some(success) => Some(format!("job {} last succeeded at {}", visible(name), time(success))),
        None => Some(format!("job {} has no recorded success", visible(name))),
    });
    let overdue: Vec<_> = overdue.collect();
    if overdue.is_empty() { Ok(()) } else { Err(Failure::Unhealthy(overdue.join("; "))) }
}

fn print_jobs(jobs: &BTreeMap<String, RunRecord>, args: &ClientArgs) -> Result<(), Failure> {
    match args.output {
        OutputFormat::Json => output::json(&jobs.iter().map(|(name, last)| document(name, last)).collect::<Vec<_>>()),
        OutputFormat::Table => table::print(
            ["JOB", "SCHEDULED", "RESULT", "ATTEMPT", "STARTED", "ENDED", "HOLDER", "MISSED"],
            jobs.iter().map(|(name, last)| {
                let separator = if last.error.is_empty() { "" } else { ": " };
                let missed = last.missed.last_key_value();
                [
                    name.clone(),
                    time(last.scheduled),
                    format!("{}{separator}{}", last.status.name(), last.error),
                    last.attempt.to_string(),
                    time(last.started),
                    last.ended.map(time).unwrap_or_default(),
                    last.holder.clone(),
                    missed.map(|(at, reason)| format!("{}: {}", time(*at), reason.name())).unwrap_or_default(),
                ]
            }),
        ),
    }
}

fn document(name: &str, last: &RunRecord) -> Value {
    let missed = last.missed.iter().map(|(at, reason)| json!({ "scheduled": time(*at), "reason": reason.name() }));
    json!({
        "name": name,
        "scheduled": time(last.scheduled),
        "status": last.status.name(),
        "error": last.error,
        "attempt": last.attempt,
        "started": time(last.started),
        "ended": last.ended.map(time),
        "holder": last.holder,
        "token": last.token.to_string(),
        "last_success": last.last_success.map(time),
        "missed": missed.collect::<Vec<_>>(),
    })
}

fn time(time: SystemTime) -> String {
    Timestamp::try_from(time).unwrap_or(Timestamp::MAX).to_string()
}
