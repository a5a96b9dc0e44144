//! The command line.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Args, Parser, Subcommand, ValueEnum, value_parser};
use d_engine_cli_common::credentials::{self, UserArg};
use d_engine_cli_common::encoding::{self, DecodeError, Encoding};
use d_engine_cli_common::supervisor::SuperviseArgs;
use d_engine_client::{Client, ClientBuilder, Consistency, Revision, TlsOptions};
use d_engine_common::text::parse_duration;
use d_engine_common::{text, variables};
use d_engine_server::config::DEFAULT_LISTEN_ADDRESS;

use crate::access::auth::AuthCommand;
use crate::access::role::RoleCommand;
use crate::access::user::UserCommand;
use crate::bench::BenchArgs;
use crate::cert::CertCommand;
use crate::compact::CompactArgs;
use crate::console::ConsoleArgs;
use crate::failure::{EXIT_CODES, Failure};
use crate::history::HistoryCommand;
use crate::import::ImportArgs;
use crate::init::InitArgs;
use crate::kubernetes::KubernetesCommand;
use crate::kv::KvCommand;
use crate::lease::LeaseCommand;
use crate::lock::{ElectArgs, LockArgs};
use crate::manual::ManualCommand;
use crate::member::MemberCommand;
use crate::once::{JobsArgs, OnceArgs};
use crate::password;
use crate::register::RegisterArgs;
use crate::register::watchdog::WatchdogArgs;
use crate::server::ServerArgs;
use crate::snapshot::SnapshotCommand;
use crate::watch::WatchArgs;

const ABOUT_BYTES: &str = "\
Keys and values are byte strings. --encoding sets how they are written in arguments and tables. Output shows an \
invisible byte as `\\xNN`, its hexadecimal value, and you can paste such a key into another command. Without \
--encoding, any other `\\xNN` is rejected as ambiguous, and all other text is taken literally. JSON output has `key` \
and `value` if they are valid UTF-8, and `key_base64` and `value_base64` for any bytes.";

const VERSION: &str = match d_engine_server::HAS_FAULT_POINTS {
    true => concat!(env!("CARGO_PKG_VERSION"), " with fault points, for tests only"),
    false => env!("CARGO_PKG_VERSION"),
};

/// Run a d-engine server, or send requests to a cluster
#[derive(Debug, Parser)]
#[command(name = "d-engine", version = VERSION, max_term_width = 100, after_help = EXIT_CODES)]
#[command(after_long_help = format!("{ABOUT_BYTES}\n\n{EXIT_CODES}"))]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a server
    Server(ServerArgs),
    /// Run a server that takes etcd's flags, ETCD_* variables and YAML file
    #[command(long_about = crate::etcd::ABOUT)]
    Etcd(crate::etcd::EtcdArgs),
    /// Write the certificates and configuration files of a new, secure cluster
    #[command(long_about = crate::init::ABOUT)]
    Init(InitArgs),
    /// Issue certificates for new members and applications, renew and revoke them, and show when they expire
    #[command(subcommand, after_help = EXIT_CODES)]
    Cert(CertCommand),
    /// Read, write, delete, copy, export and import keys
    #[command(subcommand, after_help = EXIT_CODES)]
    Kv(KvCommand),
    /// Keep the changes below a prefix with their time and author, and erase past values
    #[command(subcommand, after_help = EXIT_CODES)]
    History(HistoryCommand),
    /// Watch keys for changes, starting now or at a past revision
    Watch(WatchArgs),
    /// Grant, renew, revoke and inspect leases
    #[command(subcommand, after_help = EXIT_CODES)]
    Lease(LeaseCommand),
    /// Acquire a distributed lock and hold it while a command runs, or until Ctrl-C
    Lock(LockArgs),
    /// Campaign in a leader election and stay leader while a command runs, or until Ctrl-C
    Elect(ElectArgs),
    /// Keep a key present for service discovery while a command runs, or until Ctrl-C
    Register(RegisterArgs),
    /// Fill a template from keys, and keep a file current
    #[command(long_about = crate::render::ABOUT)]
    Render(crate::render::RenderArgs),
    /// Run a command with keys as environment variables
    #[command(long_about = crate::env::ABOUT)]
    Env(crate::env::EnvArgs),
    /// Run a scheduled command on only one of the machines that start it
    Once(OnceArgs),
    /// List scheduled jobs with their last runs
    Jobs(JobsArgs),
    /// Run and terminate the command of a lock or an election
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    /// Stop the command of a `register` that was killed
    #[command(hide = true)]
    Watchdog(WatchdogArgs),
    /// Compact the key history before a revision; current values are kept
    Compact(CompactArgs),
    /// Check for corruption by comparing the members' state hashes; a member that has diverged stops
    Check,
    /// Measure a cluster's throughput and latency, and check its disks and network against the timeouts
    #[command(long_about = crate::bench::ABOUT)]
    Bench(BenchArgs),
    /// Save, inspect and restore backups
    #[command(subcommand, after_help = EXIT_CODES)]
    Snapshot(SnapshotCommand),
    /// Migrate keys, leases, users and roles from a running etcd cluster
    #[command(long_about = crate::import::ABOUT)]
    Import(ImportArgs),
    /// Show the health of every member; also works without a quorum
    Status(crate::status::StatusArgs),
    /// List the busiest clients of all members, with their requests and bytes per second
    Top(crate::top::TopArgs),
    /// Open the web console: members, keys and their history, locks and leases
    Console(ConsoleArgs),
    /// Manage the cluster's membership and transfer leadership
    #[command(subcommand, after_help = EXIT_CODES)]
    Member(MemberCommand),
    /// Manage users, their passwords and their roles
    #[command(subcommand, after_help = EXIT_CODES)]
    User(UserCommand),
    /// Manage roles and their permissions (RBAC)
    #[command(subcommand, after_help = EXIT_CODES)]
    Role(RoleCommand),
    /// Enable or disable authentication, and check permissions
    #[command(subcommand, after_help = EXIT_CODES)]
    Auth(AuthCommand),
    /// Commands that the pods and hooks of the Helm chart run
    #[command(subcommand, after_help = EXIT_CODES)]
    Kubernetes(KubernetesCommand),
    /// Print a shell completion script
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    #[command(flatten)]
    Manual(ManualCommand),
}

/// How output is laid out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Human-readable text and tables
    #[default]
    Table,
    /// One JSON document, or one document per line for streaming commands
    Json,
}

/// How reads are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConsistencyArg {
    /// The latest committed value, confirmed by a quorum; does not rely on clocks
    #[value(alias = "LinearizableRead")]
    Linearizable,
    /// The latest committed value, served under the leader's lease
    #[value(alias = "LeaseRead")]
    Lease,
    /// A committed but possibly stale value, from the nearest node
    #[value(alias = "EventualConsistency")]
    Eventual,
}

/// The options of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options for client commands")]
pub(crate) struct ClientArgs {
    /// Addresses of cluster members; the others are discovered from any that responds
    #[arg(long, global = true, env = variables::ENDPOINTS, hide_env_values = true, value_name = "HOST:PORT,...")]
    #[arg(default_value = DEFAULT_LISTEN_ADDRESS, value_parser = word())]
    endpoints: Vec<String>,
    /// Connect only to --endpoints, without discovery: for a tunnel, a forwarded port or a load balancer
    #[arg(long, global = true, env = variables::ONLY_ENDPOINTS, hide_env_values = true)]
    #[arg(value_parser = variables::parse_switch)]
    pub(crate) only_endpoints: bool,
    /// Timeout of each request, such as 500ms or 5s [default: 5s, 4s for status, 60s for import]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Use TLS, and verify server certificates against the CAs in this PEM file
    #[arg(long, global = true, env = variables::TLS_CA, hide_env_values = true)]
    #[arg(value_name = "PATH", value_parser = path())]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Client certificate for mutual TLS, as a PEM file
    #[arg(long, global = true, env = variables::TLS_CERT, hide_env_values = true)]
    #[arg(value_name = "PATH", value_parser = path())]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, as a PEM file
    #[arg(long, global = true, env = variables::TLS_KEY, hide_env_values = true)]
    #[arg(value_name = "PATH", value_parser = path())]
    pub(crate) tls_key: Option<PathBuf>,
    /// Name to verify in server certificates, instead of the endpoint's host
    #[arg(long, global = true, env = variables::TLS_SERVER_NAME, hide_env_values = true)]
    #[arg(value_name = "NAME", value_parser = word())]
    pub(crate) tls_server_name: Option<String>,
    /// User to authenticate as, optionally with the password
    ///
    /// The password is read from --password-file, D_ENGINE_PASSWORD_FILE or D_ENGINE_PASSWORD; a colon is then part of
    /// the name. Otherwise the password is the text after the first colon, or you are prompted for it. Other users of
    /// this machine can see command-line arguments, so prefer a file.
    // Arguments of commands are called `user`, too.
    #[arg(id = "login", long = "user", global = true, env = variables::USER, hide_env_values = true)]
    #[arg(value_name = "NAME[:PASSWORD]", value_parser = word().map(UserArg::from))]
    user: Option<UserArg>,
    /// File that contains the password of --user [env: D_ENGINE_PASSWORD_FILE]
    #[arg(long, global = true, value_name = "PATH", value_parser = path())]
    password_file: Option<PathBuf>,
    /// Output format
    #[arg(long, short, global = true, value_name = "FORMAT", default_value = "table", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(OutputFormat)))]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) encoding: EncodingArg,
    /// Read consistency [default: the server's setting]
    #[arg(long, global = true, value_name = "POLICY", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(ConsistencyArg)))]
    pub(crate) consistency: Option<ConsistencyArg>,
    /// Read only from a node that has applied at least this revision
    #[arg(long, global = true, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = trimmed(value_parser!(u64)))]
    pub(crate) min_revision: u64,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct EncodingArg {
    /// Encoding of keys and values in arguments and tables [default: text]
    #[arg(long, global = true, value_name = "ENCODING", ignore_case = true)]
    #[arg(value_parser = trimmed(value_parser!(Encoding)))]
    encoding: Option<Encoding>,
}

impl EncodingArg {
    /// The encoding of output.
    pub(crate) fn get(self) -> Encoding {
        self.encoding.unwrap_or_default()
    }

    pub(crate) fn encode(self, bytes: &[u8]) -> String {
        self.get().encode(bytes)
    }

    /// Decodes a key, a prefix or a name.
    pub(crate) fn decode(self, key: &str) -> Result<Vec<u8>, DecodeError> {
        self.encoding.map_or_else(|| encoding::decode_key(key), |encoding| encoding.decode(key))
    }

    pub(crate) fn decode_value(self, value: &str) -> Result<Vec<u8>, DecodeError> {
        self.encoding.map_or_else(|| encoding::decode_value(value), |encoding| encoding.decode(value))
    }
}

/// A value, and the variable that it came from.
fn with_origin(value: &Path) -> String {
    format!("{}{}", text::path(value), variables::origin(&value.to_string_lossy()))
}

/// Whether a connection uses the client certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Identity {
    Presented,
    Withheld,
}

impl ClientArgs {
    /// Builds the client that these arguments describe. Must be called within a runtime.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        Ok(self.builder()?.build()?)
    }

    /// The nodes to start from. A variable that is set but empty counts as not set.
    pub(crate) fn endpoints(&self) -> Vec<&str> {
        let endpoints: Vec<_> = self.endpoints.iter().flat_map(|text| text::list(text)).collect();
        if endpoints.is_empty() { vec![DEFAULT_LISTEN_ADDRESS] } else { endpoints }
    }

    /// The TLS options; `None` if no TLS flag was given.
    fn tls(&self) -> Result<Option<TlsOptions>, Failure> {
        self.tls_options(Identity::Presented)
    }

    /// As [`tls`](Self::tls), without the client certificate.
    pub(crate) fn anonymous_tls(&self) -> Result<Option<TlsOptions>, Failure> {
        self.tls_options(Identity::Withheld)
    }

    fn tls_options(&self, identity: Identity) -> Result<Option<TlsOptions>, Failure> {
        let file = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        let (ca, certificate, key) = (file(&self.tls_ca), file(&self.tls_cert), file(&self.tls_key));
        let server_name = self.tls_server_name.as_ref().filter(|name| !name.is_empty());
        let Some(ca) = ca else {
            let others = [certificate, key, server_name.map(PathBuf::from)];
            let Some(other) = others.into_iter().flatten().next() else { return Ok(None) };
            let problem = format!("--tls-ca is missing: {} has no effect without it", with_origin(&other));
            return Err(Failure::Usage(problem));
        };
        let mut tls = TlsOptions::new().ca_file(ca);
        match (certificate, key) {
            (Some(certificate), Some(key)) if identity == Identity::Presented => {
                tls = tls.identity_files(certificate, key);
            }
            (Some(_), Some(_)) | (None, None) => {}
            (Some(alone), None) | (None, Some(alone)) => {
                let problem = format!(
                    "--tls-cert and --tls-key must be used together, but only {} is given",
                    with_origin(&alone)
                );
                return Err(Failure::Usage(problem));
            }
        }
        Ok(Some(match server_name {
            Some(name) => tls.server_name(name),
            None => tls,
        }))
    }

    pub(crate) fn builder(&self) -> Result<ClientBuilder, Failure> {
        self.configure(Client::builder().endpoints(self.endpoints()).only_endpoints(self.only_endpoints))
    }

    /// Builds a client with the same credentials that connects only to `address`. Must be called within a runtime.
    pub(crate) fn client_of(&self, address: &str) -> Result<Client, Failure> {
        let scheme = if d_engine_client::allows_clear_text(&self.endpoints()) { "http://" } else { "" };
        Ok(self.configure(Client::builder().endpoints([format!("{scheme}{address}")]).only_endpoints(true))?.build()?)
    }

    fn configure(&self, mut builder: ClientBuilder) -> Result<ClientBuilder, Failure> {
        if let Some(timeout) = self.timeout {
            builder = builder.call_timeout(timeout);
        }
        if let Some(tls) = self.tls()? {
            builder = builder.tls(tls);
        }
        builder = credentials::apply(builder, self.user.as_ref(), self.password_file.as_deref());
        if let Some(user) = builder.without_password().map(str::to_owned) {
            let password = password::ask(&format!("Password for {}", text::visible(&user)), "--password-file")?;
            builder = builder.password(password);
        }
        Ok(match self.consistency {
            None => builder,
            Some(ConsistencyArg::Linearizable) => builder.default_consistency(Consistency::Linearizable),
            Some(ConsistencyArg::Lease) => builder.default_consistency(Consistency::Lease),
            Some(ConsistencyArg::Eventual) => builder.default_consistency(Consistency::Eventual),
        })
    }

    /// How to supply or correct the credentials, for a request that failed to authenticate.
    pub(crate) fn credentials_hint(&self) -> &'static str {
        match self.user.as_ref().filter(|user| !user.as_str().is_empty()) {
            None => "Pass --user NAME, or set D_ENGINE_USER.",
            Some(user) if user.as_str().contains(':') => {
                "The user contains a colon. If --password-file, D_ENGINE_PASSWORD_FILE or D_ENGINE_PASSWORD supplies a \
                 password, the colon is part of the name; otherwise it separates the name from the password."
            }
            Some(_) => "Check --user or D_ENGINE_USER, and the password.",
        }
    }

    /// Whether the client speaks TLS.
    pub(crate) fn speaks_tls(&self) -> bool {
        self.tls().is_ok_and(|tls| tls.is_some())
    }

    pub(crate) fn min_revision(&self) -> Revision {
        Revision(self.min_revision)
    }
}

/// Parses a path. Trims invisible characters around it, unless a file of exactly that name exists.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|typed| match typed.to_str() {
        Some(text) if !Path::new(text).exists() => text.trim().into(),
        _ => typed.into(),
    })
}

/// Parses an address or a name. Trims invisible characters around it. Invalid UTF-8 is rejected later, where it is
/// known what the value was for.
pub(crate) fn word() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|typed| typed.to_string_lossy().trim().to_owned())
}

/// Trims invisible characters around a value before `parser` sees it.
pub(crate) fn trimmed<P: TypedValueParser>(parser: P) -> impl TypedValueParser<Value = P::Value> {
    Trimmed(parser)
}

#[derive(Clone)]
struct Trimmed<P>(P);

impl<P: TypedValueParser> TypedValueParser for Trimmed<P> {
    type Value = P::Value;

    fn parse_ref(&self, command: &clap::Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, clap::Error> {
        self.0.parse_ref(command, arg, value.to_str().map_or(value, |value| value.trim().as_ref()))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// All commands, down to the last subcommand.
    fn commands(of: clap::Command) -> Vec<clap::Command> {
        let below: Vec<_> = of.get_subcommands().cloned().flat_map(commands).collect();
        [vec![of], below].concat()
    }

    #[test]
    fn usage_lines_name_arguments_in_their_order() {
        let mut cli = Cli::command();
        cli.build();
        let mut arguments = 0;
        for mut command in commands(cli) {
            let usage = command.render_usage().to_string();
            let mut last = 0;
            for argument in command.get_positionals() {
                let name = argument.get_value_names().unwrap_or_default()[0].to_string();
                let at = [format!(" <{name}"), format!(" [{name}")].iter().find_map(|name| usage[last..].find(name));
                last += at.unwrap_or_else(|| panic!("{name} has another place in `{usage}`"));
                arguments += 1;
            }
        }
        assert!(arguments > 20, "{arguments}");
    }

    #[test]
    fn usage_tells_every_way_to_give_what_is_needed() {
        for (line, ways) in [
            ("d-engine kv put k", "<KEY> <VALUE|-|--file PATH>"),
            ("d-engine kv cas k --missing", "<KEY> <VALUE|-|--file PATH>"),
            ("d-engine elect e", "<VALUE|--observe>"),
        ] {
            let refusal = Cli::try_parse_from(line.split(' ')).unwrap_err().to_string();
            assert!(refusal.contains(ways), "{refusal}");
        }
    }

    #[test]
    fn lists_are_read_however_they_are_spaced() {
        for typed in ["a:1,b:2", "a:1, b:2", " a:1 ,b:2,\r\n", "a:1;b:2", "a:1 b:2"] {
            let cli = Cli::parse_from(["d-engine", "status", "--endpoints", typed]);
            assert_eq!(cli.client.endpoints(), ["a:1", "b:2"], "{typed:?}");
        }
        let cli = Cli::parse_from(["d-engine", "status", "--endpoints", "a:1", "--endpoints", "b:2"]);
        assert_eq!(cli.client.endpoints(), ["a:1", "b:2"]);
        let cli = Cli::parse_from(["d-engine", "status", "--endpoints", ""]);
        assert_eq!(cli.client.endpoints(), [DEFAULT_LISTEN_ADDRESS], "as a variable that is set to nothing");
    }

    #[test]
    fn invisible_characters_around_arguments_are_ignored() {
        let cli = Cli::parse_from(["d-engine", "status", "--tls-ca", "ca.pem\r", "--tls-server-name", " n1\u{a0}"]);
        assert_eq!(cli.client.tls_ca.as_deref(), Some(Path::new("ca.pem")));
        assert_eq!(cli.client.tls_server_name.as_deref(), Some("n1"));
        let directory = tempfile::tempdir().unwrap();
        let spaced = directory.path().join("data ");
        std::fs::write(&spaced, "").unwrap();
        let cli = Cli::parse_from(["d-engine".as_ref(), "status".as_ref(), "--tls-ca".as_ref(), spaced.as_os_str()]);
        assert_eq!(cli.client.tls_ca, Some(spaced), "a file that is called so");
        for words in [
            ["kv", "range", "--limit", "5 "],
            ["kv", "get", "k", "--revision=5\r"],
            ["watch", "k", "--from", " 5"],
            ["member", "promote", "5\t", "--force"],
            ["kv", "range", "-o", "json "],
        ] {
            Cli::try_parse_from(["d-engine"].into_iter().chain(words)).unwrap();
        }
    }

    #[test]
    fn words_are_read_in_any_letter_case() {
        let line = "d-engine -o JSON --encoding Hex --consistency LEASE status";
        let cli = Cli::parse_from(line.split(' '));
        assert_eq!((cli.client.output, cli.client.encoding.get()), (OutputFormat::Json, Encoding::Hex));
        assert_eq!(cli.client.consistency, Some(ConsistencyArg::Lease));
    }

    #[test]
    fn a_user_to_be_changed_is_not_the_one_to_log_in_as() {
        let login = |line: &str| Cli::parse_from(line.split(' ')).client.user;
        assert_eq!(login("d-engine user delete app"), None);
        assert_eq!(login("d-engine user delete app --user root"), Some("root".to_owned().into()));
    }

    #[test]
    fn global_options_stand_before_and_after_the_command() {
        for line in [
            "d-engine -o json --endpoints a:1,b:2 --only-endpoints kv get k",
            "d-engine kv get k -o json --endpoints a:1,b:2 --only-endpoints",
        ] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.client.endpoints(), ["a:1", "b:2"]);
            assert_eq!((cli.client.output, cli.client.only_endpoints), (OutputFormat::Json, true));
        }
        assert!(!Cli::parse_from(["d-engine", "status"]).client.only_endpoints);
    }

    #[test]
    fn contradictions_are_refused() {
        for line in [
            "d-engine kv cas k new",
            "d-engine kv cas k new --expected a --missing",
            "d-engine kv put k v --file f",
            "d-engine kv put k",
            "d-engine kv del k --prefix --range-end z",
            "d-engine kv range k --prefix p",
            "d-engine kv export k --prefix p",
            "d-engine kv export --prefix",
            "d-engine kv export k --all",
            "d-engine kv import --all",
            "d-engine kv import --prune --all --prefix p",
            "d-engine role grant-permission r read --prefix",
            "d-engine role grant-permission r read a --all",
            "d-engine kv ls k --prefix p",
            "d-engine jobs k --prefix p",
            "d-engine register k v --stop-signals TERM",
            "d-engine register k v --stop-signals KILL -- c",
            "d-engine register k v --check-timeout 1s",
            "d-engine kv range --keys-only --count-only",
            "d-engine server --dev --data-dir d",
            "d-engine kv get k --consistency strong",
            "d-engine kv get k --history --revision 3",
            "d-engine kv put k v --ttl 5s --lease 3",
            "d-engine watch",
            "d-engine watch k --prefix p",
            "d-engine watch --range a",
            "d-engine watch k --snapshot --from 3",
            "d-engine watch k --puts --deletes",
            "d-engine lease grant 5",
            "d-engine lease revoke 0",
            "d-engine lock l --try --wait 1s",
            "d-engine elect e",
            "d-engine elect e v --observe",
            "d-engine elect e --observe --wait 1s",
            "d-engine compact",
            "d-engine compact 3 --older-than 1h",
            "d-engine member remove 0",
            "d-engine member add",
            "d-engine member transfer 0",
            "d-engine user add",
            "d-engine user add u --no-password --new-password-file f",
            "d-engine role grant-permission r read a b --prefix",
            "d-engine role grant-permission r all a",
            "d-engine auth can u delete a",
            "d-engine snapshot restore --data-dir d --node-id 1",
            "d-engine snapshot restore f --from-data-dir o --data-dir d --node-id 1",
            "d-engine snapshot restore f --node-id 1",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
