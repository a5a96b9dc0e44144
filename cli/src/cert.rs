//! `d-engine cert`: issues, renews, revokes and shows certificates.

use std::path::PathBuf;

use clap::Subcommand;
use d_engine_common::text;

use crate::args::{OutputFormat, path};
use crate::certificate;
use crate::cluster_directory::{
    ADMIN, CERTIFICATE, ClusterDirectory, DirectoryArgs, ENVIRONMENT, Host, IssueArgs, KEY, KeyChoice, REVOCATION_LIST,
    Scope, Step, member_id, member_name,
};
use crate::failure::Failure;

/// The limit of a common name in X.509.
const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Write the certificate and configuration of a new member, and print how to add it
    Member {
        /// Host name or IP address of the member; the default port is 9081
        #[arg(value_name = "HOST[:PORT]")]
        host: Host,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Write the certificate of an application, and print how to grant it access
    Client {
        /// Name of the application, which is also its user name
        #[arg(value_parser = name)]
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Replace the certificate of a member or a client
    Renew {
        /// Name of its directory, such as n1 or admin
        #[arg(value_parser = name)]
        name: String,
        /// Also replace its private key
        #[arg(long)]
        new_key: bool,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Revoke all certificates of a member or a client, and print how to install the revocation list
    Revoke {
        /// Name of its directory, such as n4 or billing
        #[arg(value_parser = name)]
        name: String,
        /// Revoke only the certificates of the keys that `renew --new-key` has replaced
        #[arg(long)]
        old_keys: bool,
        #[command(flatten)]
        directory: DirectoryArgs,
    },
    /// Show what certificates contain, and when they expire
    Show {
        /// Files in PEM or DER format [default: all certificates in --dir]
        #[arg(value_name = "FILE", value_parser = path())]
        files: Vec<PathBuf>,
        #[command(flatten)]
        directory: DirectoryArgs,
    },
}

/// Parses what becomes a directory, a common name, a user, a role and a word in commands.
fn name(typed: &str) -> Result<String, String> {
    let name = typed.trim().trim_end_matches('/');
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|character| character.is_ascii_alphanumeric() || "-._@".contains(character))
        && name.len() <= NAME_BYTES_MAX;
    let rule =
        || format!("a name has up to {NAME_BYTES_MAX} letters, digits and `-._@`, and begins with a letter or digit");
    if is_valid { Ok(name.to_owned()) } else { Err(rule()) }
}

pub(crate) fn run(command: CertCommand, format: OutputFormat) -> Result<(), Failure> {
    match command {
        CertCommand::Member { host, issue } => add_member(host, &issue, format),
        CertCommand::Client { name, issue } => add_client(&name, &issue, format),
        CertCommand::Renew { name, new_key, issue } => {
            renew(&name, &issue, if new_key { KeyChoice::New } else { KeyChoice::Keep }, format)
        }
        CertCommand::Revoke { name, old_keys, directory } => {
            revoke(&name, &directory, if old_keys { Scope::OldKeys } else { Scope::All }, format)
        }
        CertCommand::Show { files, directory } if files.is_empty() => {
            certificate::show(&ClusterDirectory::at(&directory)?.certificates()?, format)
        }
        CertCommand::Show { files, .. } => certificate::show(&files, format),
    }
}

fn add_member(host: Host, issue: &IssueArgs, format: OutputFormat) -> Result<(), Failure> {
    let directory = ClusterDirectory::at(&issue.directory)?;
    let (members, id) = directory.add_member(host, issue.valid_for)?;
    let (host, name) = (members.host(id), member_name(id));
    directory.update_endpoints(&directory.names()?)?;
    let mut copy = Vec::new();
    for other in directory.member_names()?.iter().filter(|other| **other != name) {
        copy.extend(directory.copy_commands(other, &[ENVIRONMENT])?);
    }
    let steps = [
        Step::new("1. Start the member:", [directory.start_command(&members, id)]),
        Step::new(
            "2. Add it, as the administrator:",
            [directory.load_command(ADMIN), format!("d-engine member add {host}")],
        ),
        Step::new(format!("3. Add {} to the targets of Prometheus.", host.monitoring()), []),
        Step::new(
            format!("4. Copy its line in initial_cluster from {name}/node.toml to the other members' files."),
            [],
        ),
        Step::new("5. The endpoints in each client.env and docker.env now include it. Replace their copies.", copy),
    ];
    Step::print(&format!("wrote {}", directory.word(&format!("{name}/"))), &steps, format)
}

fn add_client(name: &str, issue: &IssueArgs, format: OutputFormat) -> Result<(), Failure> {
    let directory = ClusterDirectory::at(&issue.directory)?;
    directory.add_client(name, issue.valid_for)?;
    let enable = ["d-engine user add root --no-password --role root", "d-engine auth enable"].map(str::to_owned);
    let grant = [
        format!("d-engine role add {name}"),
        format!("d-engine role grant-permission {name} readwrite {name}/ --prefix"),
        format!("d-engine user add {name} --no-password --role {name}"),
    ];
    let steps = [
        Step::new("1. For the cluster's first application only, enable authentication, as the administrator:", enable),
        Step::new(format!("2. Grant it the keys, locks and leases under {name}/, as the administrator:"), grant),
        Step::new(
            "3. Run the application with these variables. If you move its directory, correct their paths:",
            [directory.load_command(name)],
        ),
    ];
    Step::print(&format!("wrote {}", directory.word(&format!("{name}/"))), &steps, format)
}

fn renew(name: &str, issue: &IssueArgs, key: KeyChoice, format: OutputFormat) -> Result<(), Failure> {
    let directory = ClusterDirectory::at(&issue.directory)?;
    let file = directory.renew(name, issue.valid_for, key)?;
    let expiry = certificate::first_expiry(&file)?;
    let mut files = vec![CERTIFICATE];
    if key == KeyChoice::New {
        files.insert(0, KEY);
        // A revoked member was not sent the list.
        files.extend(member_id(name).map(|_| REVOCATION_LIST));
    }
    if directory.update_endpoints(&[name.to_owned()])? {
        files.push(ENVIRONMENT);
    }
    let mut steps = vec![match directory.copy_commands(name, &files)? {
        commands if commands.is_empty() => {
            let files = files.join(", ");
            Step::new(
                format!("Replace any copies of {files}. Members and clients load a certificate without a restart."),
                [],
            )
        }
        commands => Step::new("Copy it to the member, which loads it without a restart:", commands),
    }];
    if key == KeyChoice::New {
        let revoke = format!("d-engine cert revoke {name} --old-keys --dir {}", directory.word(""));
        steps.push(Step::new("Once the new key is in use, revoke the old one:", [revoke]));
    }
    Step::print(&format!("renewed {} until {expiry}", text::path(&file)), &steps, format)
}

fn revoke(name: &str, directory: &DirectoryArgs, scope: Scope, format: OutputFormat) -> Result<(), Failure> {
    let directory = ClusterDirectory::at(directory)?;
    let count = directory.revoke(name, scope)?;
    let (mut copy, mut configure) = (Vec::new(), Vec::new());
    // The host of a revoked member may be gone, or compromised.
    for member in directory.member_names()?.iter().filter(|member| *member != name || scope == Scope::OldKeys) {
        copy.extend(directory.copy_commands(member, &[REVOCATION_LIST])?);
        configure.extend(directory.missing_list_setting(member)?.map(|line| {
            Step::new(
                format!("{member} does not load the list yet. Put this under [tls] in its node.toml, and restart it:"),
                [line],
            )
        }));
    }
    let mut steps = Vec::new();
    if !copy.is_empty() {
        steps.push(Step::new("The revocation takes effect once you have copied the list to the members:", copy));
    }
    if configure.is_empty() {
        steps
            .push(Step::new("Members load the list without a restart, and close the connections that it revokes.", []));
    }
    steps.extend(configure);
    let plural = if count == 1 { "" } else { "s" };
    Step::print(&format!("revoked {count} certificate{plural} of {name}"), &steps, format)
}
