//! The subcommands, and the module that runs each.

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use d_engine_cli_common::supervisor;

use crate::args::ClientArgs;
use crate::failure::{EXIT_CODES, Failure};
use crate::runtime::block_on;
use crate::{
    access, bench, cert, check, compact, console, env, etcd, history, import, init, kubernetes, kv, lease, lock,
    manual, member, once, register, render, server, snapshot, status, top, watch,
};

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
    Server(server::ServerArgs),
    /// Run a server that takes etcd's flags, ETCD_* variables and YAML file
    #[command(long_about = etcd::ABOUT)]
    Etcd(etcd::EtcdArgs),
    /// Write the certificates and configuration files of a new, secure cluster
    #[command(long_about = init::ABOUT)]
    Init(init::InitArgs),
    /// Issue certificates for new members and applications, renew and revoke them, and show when they expire
    #[command(subcommand, after_help = EXIT_CODES)]
    Cert(cert::CertCommand),
    /// Read, write, delete, copy, export and import keys
    #[command(subcommand, after_help = EXIT_CODES)]
    Kv(kv::KvCommand),
    /// Keep the changes below a prefix with their time and author, and erase past values
    #[command(subcommand, after_help = EXIT_CODES)]
    History(history::HistoryCommand),
    /// Watch keys for changes, starting now or at a past revision
    Watch(watch::WatchArgs),
    /// Grant, renew, revoke and inspect leases
    #[command(subcommand, after_help = EXIT_CODES)]
    Lease(lease::LeaseCommand),
    /// Acquire a distributed lock and hold it while a command runs, or until Ctrl-C
    Lock(lock::LockArgs),
    /// Campaign in a leader election and stay leader while a command runs, or until Ctrl-C
    Elect(lock::ElectArgs),
    /// Keep a key present for service discovery while a command runs, or until Ctrl-C
    Register(register::RegisterArgs),
    /// Fill a template from keys, and keep a file current
    #[command(long_about = render::ABOUT)]
    Render(render::RenderArgs),
    /// Run a command with keys as environment variables
    #[command(long_about = env::ABOUT)]
    Env(env::EnvArgs),
    /// Run a scheduled command on only one of the machines that start it
    Once(once::OnceArgs),
    /// List scheduled jobs with their last runs
    Jobs(once::JobsArgs),
    /// Run and terminate the command of a lock or an election
    #[command(hide = true)]
    Supervise(supervisor::SuperviseArgs),
    /// Stop the command of a `register` that was killed
    #[command(hide = true)]
    Watchdog(supervisor::watchdog::WatchdogArgs),
    /// Compact the key history before a revision; current values are kept
    Compact(compact::CompactArgs),
    /// Check for corruption by comparing the members' state hashes; a member that has diverged stops
    Check,
    /// Measure a cluster's throughput and latency, and check its disks and network against the timeouts
    #[command(long_about = bench::ABOUT)]
    Bench(bench::BenchArgs),
    /// Save, inspect and restore backups
    #[command(subcommand, after_help = EXIT_CODES)]
    Snapshot(snapshot::SnapshotCommand),
    /// Migrate keys, leases, users and roles from a running etcd cluster
    #[command(long_about = import::ABOUT)]
    Import(import::ImportArgs),
    /// Show the health of every member; also works without a quorum
    Status(status::StatusArgs),
    /// List the busiest clients of all members, with their requests and bytes per second
    Top(top::TopArgs),
    /// Open the web console: members, keys and their history, locks and leases
    Console(console::ConsoleArgs),
    /// Manage the cluster's membership and transfer leadership
    #[command(subcommand, after_help = EXIT_CODES)]
    Member(member::MemberCommand),
    /// Manage users, their passwords and their roles
    #[command(subcommand, after_help = EXIT_CODES)]
    User(access::user::UserCommand),
    /// Manage roles and their permissions (RBAC)
    #[command(subcommand, after_help = EXIT_CODES)]
    Role(access::role::RoleCommand),
    /// Enable or disable authentication, and check permissions
    #[command(subcommand, after_help = EXIT_CODES)]
    Auth(access::auth::AuthCommand),
    /// Commands that the pods and hooks of the Helm chart run
    #[command(subcommand, after_help = EXIT_CODES)]
    Kubernetes(kubernetes::KubernetesCommand),
    /// Print a shell completion script
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    #[command(flatten)]
    Manual(manual::ManualCommand),
}

pub(crate) fn run(command: Command, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let report = |failure: &Failure| failure.report(&args.hint(failure));
    let done = match command {
        Command::Server(server) => exit_server(server::run(&server, args.output), report),
        Command::Etcd(etcd) => exit_server(etcd::run(etcd, args.output), report),
        Command::Kubernetes(command) => exit_server(kubernetes::run(command, args), report),
        Command::Init(init) => init::run(&init, args.output).map_err(Failure::after_write),
        Command::Cert(command) => cert::run(command, args.output),
        Command::Completion { shell } => manual::print_completion(shell, Cli::command()),
        Command::Manual(command) => manual::run(&command, Cli::command()),
        Command::Kv(command) => block_on(kv::run(command, args)),
        Command::History(command) => block_on(history::run(command, args)),
        Command::Watch(watch) => block_on(watch::run(watch, args)),
        Command::Lease(command) => block_on(lease::run(command, args)),
        Command::Lock(lock) => return block_on(lock::lock(lock, args)),
        Command::Elect(elect) => return block_on(lock::elect(elect, args)),
        Command::Register(register) => return block_on(register::run(register, args)),
        Command::Render(render) => return block_on(render::run(render, args)),
        Command::Env(env) => return block_on(env::run(env, args)),
        Command::Once(once) => return block_on(once::once(once, args)),
        Command::Jobs(jobs) => block_on(once::jobs(jobs, args)),
        Command::Supervise(work) => return block_on(async { Ok(supervisor::run(work).await?) }),
        Command::Watchdog(watchdog) => block_on(async { Ok(supervisor::watchdog::run(watchdog).await?) }),
        Command::Compact(compact) => block_on(compact::run(compact, args)).map_err(Failure::after_write),
        Command::Check => block_on(check::run(args)),
        Command::Bench(bench) => block_on(bench::run(bench, args)),
        Command::Snapshot(command) => snapshot::run(command, args),
        Command::Import(import) => block_on(import::run(import, args)).map_err(Failure::after_write),
        Command::Console(console) => return block_on(console::run(console, args)),
        Command::Status(status) => block_on(status::run(status, args)),
        Command::Top(top) => block_on(top::run(top, args)),
        Command::Member(command) => block_on(member::run(command, args)),
        Command::User(command) => block_on(access::user::run(command, args)),
        Command::Role(command) => block_on(access::role::run(command, args)),
        Command::Auth(command) => block_on(access::auth::run(command, args)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

/// Ends a process that may have run a node. A thread may still be in RocksDB, loading data or waiting for the disk, so
/// exit handlers must not run.
pub(crate) fn exit_server(result: Result<(), Failure>, report: impl FnOnce(&Failure) -> ExitCode) -> ! {
    let code = result.err().map_or(0, |failure| {
        let _ = report(&failure);
        failure.exit_code()
    });
    let _ = std::io::stdout().flush();
    // In an instrumented build, an exit handler writes the profile.
    if code == 0 && std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(0);
    }
    d_engine_server::node::exit_immediately(code.into())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use d_engine_cli_common::encoding::Encoding;
    use d_engine_server::config::DEFAULT_LISTEN_ADDRESS;

    use super::*;
    use crate::args::{ConsistencyArg, OutputFormat};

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
