//! The options that all client commands have, and the parsers of values that several commands take.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Args, ValueEnum, value_parser};
use d_engine_cli_common::credentials::{self, UserArg};
use d_engine_cli_common::encoding::{self, DecodeError, Encoding};
use d_engine_client::{Client, ClientBuilder, Consistency, ErrorCause, ErrorKind, Revision, TlsOptions};
use d_engine_common::text::parse_duration;
use d_engine_common::{text, variables};
use d_engine_server::config::DEFAULT_LISTEN_ADDRESS;
use serde::Serialize;

use crate::failure::Failure;
use crate::{output, password};

/// How output is laid out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Human-readable text and tables
    #[default]
    Table,
    /// One JSON document, or one document per line for streaming commands
    Json,
}

impl OutputFormat {
    /// Prints a result as a JSON document or as a line.
    pub(crate) fn print(self, json: &impl Serialize, line: &str) -> Result<(), Failure> {
        if self == Self::Json { output::json(json) } else { output::line(line) }
    }

    /// As [`print`](Self::print), for one of a series of results.
    pub(crate) fn print_event(self, json: &impl Serialize, line: &str) -> Result<(), Failure> {
        if self == Self::Json { output::json_line(json) } else { output::line(line) }
    }
}

/// Applies the options that the user has given to a builder.
pub(crate) trait BuilderExt: Sized {
    fn set_if(self, flag: bool, set: impl FnOnce(Self) -> Self) -> Self {
        if flag { set(self) } else { self }
    }

    fn set_some<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        if let Some(value) = value { set(self, value) } else { self }
    }
}

impl<B> BuilderExt for B {}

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
    pub(crate) user: Option<UserArg>,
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

/// A hint that names the variable with the endpoints that do not answer: it may be left over from another cluster.
pub(crate) fn endpoint_hint(endpoints: &[&str]) -> String {
    let variable = endpoints.first().and_then(|endpoint| variables::holding(endpoint));
    variable.map_or_else(String::new, |name| {
        format!(" The environment variable {name} is set to {}.", endpoints.join(", "))
    })
}

/// A value, and the variable that it came from.
fn with_origin(value: &Path) -> String {
    format!("{}{}", text::path(value), variables::origin(&value.to_string_lossy()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Identity {
    Presented,
    Withheld,
}

impl ClientArgs {
    /// Builds the client that these arguments describe.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        Ok(self.builder()?.build()?)
    }

    /// The nodes to start from. A variable that is set but empty counts as not set.
    pub(crate) fn endpoints(&self) -> Vec<&str> {
        let endpoints: Vec<_> = self.endpoints.iter().flat_map(|text| text::list(text)).collect();
        if endpoints.is_empty() { vec![DEFAULT_LISTEN_ADDRESS] } else { endpoints }
    }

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
        Ok(Some(tls.set_some(server_name, TlsOptions::server_name)))
    }

    pub(crate) fn builder(&self) -> Result<ClientBuilder, Failure> {
        self.configure(Client::builder().endpoints(self.endpoints()).only_endpoints(self.only_endpoints))
    }

    /// Builds a client with the same credentials that connects only to `address`.
    pub(crate) fn client_of(&self, address: &str) -> Result<Client, Failure> {
        let scheme = if d_engine_client::allows_clear_text(&self.endpoints()) { "http://" } else { "" };
        Ok(self.configure(Client::builder().endpoints([format!("{scheme}{address}")]).only_endpoints(true))?.build()?)
    }

    fn configure(&self, mut builder: ClientBuilder) -> Result<ClientBuilder, Failure> {
        builder = builder.set_some(self.timeout, ClientBuilder::call_timeout).set_some(self.tls()?, ClientBuilder::tls);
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

    /// What to check in these arguments after a failure; empty if they are not its likely cause.
    pub(crate) fn hint(&self, failure: &Failure) -> String {
        let Failure::Call(error) = failure else { return String::new() };
        match error.kind() {
            ErrorKind::Unavailable | ErrorKind::DeadlineExceeded => endpoint_hint(&self.endpoints()),
            // No password helps a client whose connection is rejected.
            ErrorKind::Unauthenticated if error.cause() != Some(ErrorCause::CertificateRevoked) => {
                format!(" {}", self.credentials_hint())
            }
            _ => String::new(),
        }
    }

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
