//! `d-engine import`: copies the data of an etcd while it is running.
//!
//! ```text
//! run ──► copy    all keys as of one revision, page by page
//!     └─► follow  every change after it, until the user ends the import and nothing is left to follow
//!
//! source   etcd: whichever member answers, for as long as one does
//! target   the cluster, where leases are kept alive meanwhile (leases)
//! ```
//!
//! If etcd compacts a revision before it was read, everything is copied again, and only differences are written. The
//! same happens if a lease runs out here; without `--replace`, only if it had no keys, because their deletion looks
//! like a write of another client.

mod access;
mod certificates;
mod copy;
mod follow;
mod leases;
mod passwords;
mod shutdown;
mod source;
mod target;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, value_parser};
use d_engine_cli_common::credentials::UserArg;
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units;
use d_engine_client::{Client, ClientBuilder, Error, Revision, TlsOptions};
use d_engine_common::text;
use d_engine_server::state_machine::kv::REVISION_GAP;
use indicatif::ProgressBar;
use serde_json::json;

use crate::access::ROOT;
use crate::args::{ClientArgs, OutputFormat, path, trimmed, word};
use crate::failure::Failure;
use crate::{output, password};

use leases::Leases;
use passwords::PasswordsFile;
use shutdown::Shutdown;
use source::{Count, EtcdError, Login, Source};
use target::Target;

pub(crate) const ABOUT: &str = "\
Migrate keys, leases, users and roles from a running etcd cluster

The import copies keys and leases through etcd's API, then follows every change until you stop it with Ctrl-C or \
SIGTERM. It first finishes copying what is left, so stop etcd's clients before that. Point the clients at d-engine only \
after the import has exited: it fails if another client writes to d-engine.

Revisions continue far above etcd's, so no client sees a revision twice. For clients that keep revisions in 32 bits, \
pass a smaller --bump-revision. The history of keys is not copied; to keep it, use `d-engine snapshot restore`.

With --etcd-user root, users, roles and permissions are validated at the start and copied at the end. etcd does not \
reveal passwords, so supply them with --passwords-file.

If authentication is enabled in etcd, the import enables it in d-engine before the first key, with root's password from \
that file or from --etcd-user root. Without that password it fails, unless d-engine has authentication enabled already \
or you pass --without-users. It also fails if only client certificates protect etcd, and d-engine requires neither a \
certificate nor a user.

To finish an interrupted import, run it again with --replace, and with --user root if it has enabled authentication.";

/// The timeout of a request to the cluster, unless --timeout is given: a leader change must not end a long copy.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many failed copies in a row, the import gives up.
const COPIES_MAX: u32 = 5;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Addresses of etcd members; one that responds is enough
    ///
    /// Without TLS, the password of --etcd-user goes to another host only if an address is written with http://.
    #[arg(long, required = true, value_name = "HOST:PORT,...", value_parser = word())]
    from_etcd: Vec<String>,
    /// Use TLS for etcd, and verify its certificates against the CAs in this PEM file
    #[arg(long, value_name = "PATH", value_parser = path())]
    etcd_ca: Option<PathBuf>,
    /// Client certificate for etcd, as a PEM file
    #[arg(long, value_name = "PATH", value_parser = path(), requires = "etcd_ca", requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// Private key of --etcd-cert, as a PEM file
    #[arg(long, value_name = "PATH", value_parser = path(), requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// Name to verify in etcd's certificates, instead of the endpoint's host
    #[arg(long, value_name = "NAME", value_parser = word(), requires = "etcd_ca")]
    etcd_server_name: Option<String>,
    /// User to authenticate to etcd as; it needs permission to read all keys
    ///
    /// With --etcd-password-file, a colon is part of the name. Otherwise the password is the text after the first
    /// colon, or you are prompted for it.
    #[arg(long, value_name = "NAME[:PASSWORD]", value_parser = word().map(UserArg::from))]
    etcd_user: Option<UserArg>,
    /// File that contains the password of --etcd-user
    #[arg(long, value_name = "PATH", value_parser = path(), requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    /// File with the passwords of the copied users, one USER:PASSWORD per line
    #[arg(long, value_name = "PATH", value_parser = path(), requires = "etcd_user")]
    passwords_file: Option<PathBuf>,
    /// Do not copy users and roles, and import the keys even if d-engine does not protect them
    #[arg(long, conflicts_with = "passwords_file")]
    without_users: bool,
    /// Exit as soon as everything is copied; use it if etcd's clients are already stopped
    #[arg(long)]
    once: bool,
    /// Import into a cluster that has keys: revoke all its leases, and delete the keys that etcd does not have
    #[arg(long)]
    replace: bool,
    /// Start this far above etcd's revision, such as 1000000 for clients with 32-bit revisions [default: 2^40]
    #[arg(long, value_name = "NUMBER", value_parser = trimmed(value_parser!(u64).range(..=REVISION_GAP)))]
    bump_revision: Option<u64>,
}

enum Stop {
    /// Changes were missed: everything has to be copied again.
    Again(String),
    Failed(Failure),
}

impl From<EtcdError> for Stop {
    fn from(error: EtcdError) -> Self {
        if matches!(error, EtcdError::Compacted) { Self::Again(error.to_string()) } else { Self::Failed(error.into()) }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}

impl From<EtcdError> for Failure {
    fn from(error: EtcdError) -> Self {
        Self::Stopped(error.to_string())
    }
}

pub(crate) async fn run(import: ImportArgs, args: &ClientArgs) -> Result<(), Failure> {
    let bar = ProgressBar::no_length();
    // Both may prompt for a password, which Ctrl-C must still be able to interrupt.
    let builder = args.builder()?.call_timeout(args.timeout.unwrap_or(CALL_TIMEOUT));
    let source = Rc::new(import.source(bar.clone())?);
    let mut signals = EndSignals::listen()?;
    let shutdown = Shutdown::default();
    if import.once {
        shutdown.request();
    }
    let on_stop = || notify(&bar, "waiting until nothing is left to copy; press Ctrl-C again to abort");
    tokio::select! {
        done = take_over(import, source, builder, args, &bar, &shutdown) => done,
        signal = shutdown.aborted(&mut signals, on_stop) => {
            notify(&bar, "the import was aborted: the copy may be incomplete");
            Err(Failure::Interrupted { signal })
        }
    }
}

async fn take_over(
    import: ImportArgs,
    source: Rc<Source>,
    builder: ClientBuilder,
    args: &ClientArgs,
    bar: &ProgressBar,
    shutdown: &Shutdown,
) -> Result<(), Failure> {
    let passwords = import.passwords_file.as_deref().map(PasswordsFile::read).transpose()?.unwrap_or_default();
    let target_of = |client: Client| Target::new(client.clone(), Leases::new(client, Rc::clone(&source)));
    let mut target = target_of(builder.clone().build()?);

    let found = target.count().await?;
    import.check_empty(&found)?;
    let first = source.count(0).await?;
    if first.cluster_id == found.cluster_id {
        let problem = "--from-etcd and --endpoints name the same cluster: --from-etcd takes the addresses of etcd";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let copies_users = match (import.without_users, &import.etcd_user) {
        (true, _) => false,
        (false, Some(_)) => access::check(&source, &target.client, &passwords, |warning| notify(bar, warning)).await?,
        (false, None) => access::check_not_exposed(&source, &target.client).await.map(|()| false)?,
    };
    let revision = first.revision.unsigned_abs();
    let chosen_bump = import.bump_revision;
    let bump = chosen_bump.unwrap_or(REVISION_GAP);
    if bump < REVISION_GAP / 2 && found.revision.get() >= revision + REVISION_GAP / 2 {
        return Err(Failure::Usage(format!(
            "--bump-revision cannot lower the cluster's revision, which is already {}: import into a new cluster",
            found.revision
        )));
    }
    if copies_users && let Some(password) = access::protect(&source, &target.client, &passwords).await? {
        notify(bar, "authentication is now enabled in d-engine, as in etcd: pass --user root to further commands");
        target = target_of(builder.user(ROOT).password(password).build()?);
    }
    if import.etcd_cert.is_some() && !import.without_users {
        let anonymous = Source::new(import.etcd_endpoints(), import.anonymous_tls(), None, bar.clone());
        certificates::check_not_exposed(&anonymous, &target.client, args).await?;
    }
    // An import that was begun earlier has already raised it.
    let begins = match found.revision.get() < revision + bump / 2 {
        true => target.raise(Revision(revision + bump)).await?,
        false => found.revision,
    };
    if !import.replace {
        // Another client may have written before the revision was raised.
        import.check_empty(&target.count().await?)?;
        target.expect(begins);
    }

    let mut import = Import { source, target, bar, shutdown, clean: found.keys == 0 };
    let mut copies = 0;
    let reached = loop {
        let leases = import.target.leases.clone();
        let reason = tokio::select! {
            done = import.copy_and_follow(&mut copies) => match done {
                Ok(reached) => break reached,
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Again(reason)) => reason,
            },
            reason = leases.keep() => reason?,
        };
        import.clean = false;
        copies += 1;
        if copies == COPIES_MAX {
            return Err(EtcdError::TooManyCopies { copies, reason }.into());
        }
        notify(bar, &format!("{reason}: the difference is copied again"));
    };
    if chosen_bump.is_some() {
        // etcd may have reached the revisions of the copy meanwhile. A watch that resumes after one of etcd's revisions
        // must find it compacted, and not be shown another history.
        let last = import.target.count().await?.revision.get().max(reached.revision.unsigned_abs());
        import.target.raise(Revision(last + 2)).await?;
        if reached.revision.unsigned_abs() > begins.get() {
            let warning = "etcd took more writes during the import than --bump-revision allows for: restart its clients, \
                           because a watch of one key that resumes may miss a change";
            notify(bar, warning);
        }
    }
    import.summarize(&reached, copies_users.then_some(&passwords), args.output).await
}

struct Import<'a> {
    source: Rc<Source>,
    target: Target,
    bar: &'a ProgressBar,
    shutdown: &'a Shutdown,
    /// Whether the target holds nothing but what this copy writes.
    clean: bool,
}

impl Import<'_> {
    /// Copies, and follows until the cluster has caught up. Returns etcd's key count and revision at that point.
    async fn copy_and_follow(&mut self, copies: &mut u32) -> Result<Count, Stop> {
        let revision = self.copy().await?;
        self.shutdown.has_copied.set(true);
        if !self.shutdown.is_requested() {
            let next =
                "stop etcd's clients, press Ctrl-C here, and start the clients on d-engine after the import exits";
            notify(self.bar, &format!("everything is copied, and changes are followed. To switch over: {next}"));
        }
        self.follow(revision, copies).await
    }

    /// Verifies the copy, adds users and roles if there are `passwords`, and prints the result.
    async fn summarize(
        &self,
        there: &Count,
        passwords: Option<&PasswordsFile>,
        format: OutputFormat,
    ) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        let here = self.target.count().await?;
        let etcd_revision = there.revision;
        let leases = self.target.leases.count();
        if there.keys != here.keys {
            return Err(Failure::Unhealthy(format!(
                "d-engine has {} now, and etcd has {}: another client may have written to d-engine. Stop it, and \
                 import again with --replace, which deletes the keys that etcd does not have",
                units::keys(here.keys),
                there.keys
            )));
        }
        let access = match passwords {
            Some(passwords) => Some(access::copy(&self.source, &self.target.client, passwords).await?),
            None => None,
        };
        if format == OutputFormat::Json {
            let (keys, revision) = (here.keys, here.revision.get());
            return output::json(&json!({
                "access": access, "keys": keys, "leases": leases, "etcd_revision": etcd_revision, "revision": revision,
            }));
        }
        let (keys, noun) = (units::keys(here.keys), if leases == 1 { "lease" } else { "leases" });
        output::line(&format!(
            "imported {keys} and {leases} {noun} at etcd's revision {etcd_revision}; d-engine's revision is {}",
            here.revision
        ))?;
        access.iter().flat_map(access::Copied::lines).try_for_each(|line| output::line(&line))
    }
}

impl ImportArgs {
    fn check_empty(&self, found: &target::Count) -> Result<(), Failure> {
        if found.keys == 0 || self.replace {
            return Ok(());
        }
        let keys = units::keys(found.keys);
        Err(Failure::Usage(format!(
            "the cluster to import into has {keys}. Import into an empty one, or use --replace, which revokes its leases \
             and deletes the keys that etcd does not have"
        )))
    }

    fn etcd_endpoints(&self) -> Vec<String> {
        self.from_etcd.iter().flat_map(|text| text::list(text)).map(str::to_owned).collect()
    }

    fn anonymous_tls(&self) -> Option<TlsOptions> {
        let tls = TlsOptions::new().ca_file(self.etcd_ca.as_ref()?);
        Some(self.etcd_server_name.iter().fold(tls, |tls, name| tls.server_name(name)))
    }

    fn source(&self, bar: ProgressBar) -> Result<Source, Failure> {
        let endpoints = self.etcd_endpoints();
        if endpoints.is_empty() {
            return Err(Failure::Usage(
                "--from-etcd is empty: pass the address of an etcd member as HOST:PORT".to_owned(),
            ));
        }
        let tls = self.anonymous_tls().map(|tls| match (&self.etcd_cert, &self.etcd_key) {
            (Some(certificate), Some(key)) => tls.identity_files(certificate, key),
            _ => tls,
        });
        if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.starts_with("https:") && tls.is_none()) {
            return Err(Failure::Usage(format!("{endpoint} uses TLS: pass its CA certificate as --etcd-ca")));
        }
        Ok(Source::new(endpoints, tls, self.login()?, bar))
    }

    fn login(&self) -> Result<Option<Login>, Failure> {
        let Some(user) = &self.etcd_user else { return Ok(None) };
        let (user, password) = match (&self.etcd_password_file, user.split()) {
            (Some(file), _) => (user.as_str(), password::read_file(file)?),
            (None, (name, Some(password))) => (name, password.to_owned()),
            (None, (name, None)) => {
                (name, password::ask(&format!("etcd password for {}", text::visible(name)), "--etcd-password-file")?)
            }
        };
        Ok(Some(Login { user: user.to_owned(), password }))
    }
}

/// Prints a message for the user; standard output is for the result.
fn notify(bar: &ProgressBar, line: &str) {
    bar.suspend(|| output::message(&format!("d-engine: {}", text::visible(line))));
}
