//! The arguments that say how to reach the cluster of d-engine, and the client built from them.

use std::path::PathBuf;

use clap::Args;
use d_engine_cli_common::credentials::{self, UserArg};
use d_engine_client::{Client, Consistency, TlsOptions};
use d_engine_common::{text, variables};

use crate::failure::Failure;

/// The same options and variables as those of `d-engine`.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options for connecting to a d-engine cluster")]
pub(crate) struct Arguments {
    /// Endpoints of the d-engine cluster; one reachable node is enough
    #[arg(long, env = variables::ENDPOINTS, hide_env_values = true, value_name = "HOST:PORT,...")]
    endpoints: Vec<String>,
    /// Enable TLS, and trust server certificates issued by a CA in this PEM file
    #[arg(long, env = variables::TLS_CA, hide_env_values = true, value_name = "PATH")]
    tls_ca: Option<PathBuf>,
    /// Client certificate for mutual TLS, a PEM file
    #[arg(long, env = variables::TLS_CERT, hide_env_values = true, value_name = "PATH")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, a PEM file
    #[arg(long, env = variables::TLS_KEY, hide_env_values = true, value_name = "PATH")]
    tls_key: Option<PathBuf>,
    /// Verify server certificates against this name instead of the endpoint's host
    #[arg(long, env = variables::TLS_SERVER_NAME, hide_env_values = true, value_name = "NAME")]
    tls_server_name: Option<String>,
    /// Authenticate as this user, with the password from --password-file or D_ENGINE_PASSWORD, or else after the colon
    #[arg(long, env = variables::USER, hide_env_values = true, value_name = "NAME[:PASSWORD]")]
    user: Option<UserArg>,
    /// File that contains the password of --user [env: D_ENGINE_PASSWORD_FILE]
    #[arg(long, value_name = "PATH")]
    password_file: Option<PathBuf>,
}

impl Arguments {
    /// The nodes to start from. A variable that is set but empty names none.
    pub(crate) fn endpoints(&self) -> Vec<&str> {
        self.endpoints.iter().flat_map(|endpoints| text::list(endpoints)).collect()
    }

    /// Builds the client that these arguments describe, without waiting for a node.
    ///
    /// Its reads are linearizable, whatever the servers' default: a stale answer could name a replica that is no longer
    /// active.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let endpoints = self.endpoints();
        if endpoints.is_empty() {
            return Err("no d-engine endpoints are configured: set --endpoints or D_ENGINE_ENDPOINTS".into());
        }
        let mut builder = Client::builder().endpoints(endpoints).default_consistency(Consistency::Linearizable);
        builder = credentials::apply(builder, self.user.as_ref(), self.password_file.as_deref());
        if let Some(tls) = self.tls()? {
            builder = builder.tls(tls);
        }
        Ok(builder.build()?)
    }

    fn tls(&self) -> Result<Option<TlsOptions>, Failure> {
        let file = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        let name = self.tls_server_name.as_deref().map(str::trim).filter(|name| !name.is_empty());
        let tls = match (file(&self.tls_ca), file(&self.tls_cert), file(&self.tls_key)) {
            (None, None, None) if name.is_none() => return Ok(None),
            (None, ..) => return Err("--tls-ca is missing: the other TLS options have no effect without it".into()),
            (Some(ca), None, None) => TlsOptions::new().ca_file(ca),
            (Some(ca), Some(certificate), Some(key)) => TlsOptions::new().ca_file(ca).identity_files(certificate, key),
            (Some(_), ..) => return Err("--tls-cert and --tls-key must be used together, but only one is set".into()),
        };
        Ok(Some(match name {
            Some(name) => tls.server_name(name),
            None => tls,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// People send the output of `--help` to others, and some set a variable to a key instead of the path of its file.
    #[test]
    fn help_names_variables_without_what_they_hold() {
        let command = Arguments::augment_args(clap::Command::new("d-engine-lead"));
        let from_variables: Vec<_> = command.get_arguments().filter(|argument| argument.get_env().is_some()).collect();
        assert_eq!(from_variables.len(), 6);
        assert!(from_variables.iter().all(|argument| argument.is_hide_env_values_set()), "{from_variables:?}");
    }

    #[tokio::test]
    async fn a_user_logs_in_by_a_password_file() {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            arguments: Arguments,
        }
        let client = |options: &[&str]| {
            let usual = ["d-engine-lead", "--endpoints", "127.0.0.1:1", "--user", "lead"];
            let program = <Program as clap::Parser>::try_parse_from(usual.iter().chain(options)).unwrap();
            program.arguments.client().map(drop).map_err(|failure| failure.to_string())
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "secret\n").unwrap();
        assert_eq!(client(&["--password-file", file.path().to_str().unwrap()]), Ok(()));
        assert!(client(&[]).unwrap_err().contains("has no password"));
    }

    #[tokio::test]
    async fn a_password_may_follow_the_user_and_is_not_shown() {
        use clap::FromArgMatches;
        let typed = ["d-engine-lead", "--endpoints", "127.0.0.1:1", "--user", "lead:opensesame"];
        let matches = Arguments::augment_args(clap::Command::new("d-engine-lead")).get_matches_from(typed);
        let arguments = Arguments::from_arg_matches(&matches).unwrap();
        assert!(arguments.client().is_ok());
        assert!(!format!("{arguments:?}").contains("opensesame"));
    }
}
