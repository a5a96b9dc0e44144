//! Reads etcd's settings from the command line, the `ETCD_*` variables and the YAML file, by etcd's rules: a flag and
//! its variable must not disagree, and a file replaces both.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use d_engine_common::{secret, text};
use d_engine_server::config::MemberUrl;
use serde_json::{Map, Value};
use serde_saphyr::DuplicateKeyPolicy;

use super::flags::{self, Flag};
use crate::failure::Failure;

/// The sections of the file with TLS settings, and the prefix of their flags.
const TLS_SECTIONS: [(&str, &str); 2] = [("client-transport-security", ""), ("peer-transport-security", "peer-")];

#[derive(Clone, Debug)]
pub(super) struct Given {
    pub(super) flag: Flag,
    /// As the command line would have it; never empty.
    pub(super) value: String,
    /// The flag, the variable, or the file and its key.
    pub(super) origin: String,
}

impl Given {
    pub(super) fn error(&self, problem: impl Display) -> Failure {
        Failure::Usage(format!("{}: {problem}", self.origin))
    }

    pub(super) fn invalid(&self, expected: &str) -> Failure {
        self.error(format!("`{}` is not {expected}", secret::hidden(&self.value)))
    }

    /// As Go reads a boolean.
    pub(super) fn switch(&self) -> Result<bool, Failure> {
        match self.value.to_ascii_lowercase().as_str() {
            "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => Err(self.invalid("true or false")),
        }
    }

    pub(super) fn number<T: FromStr>(&self) -> Result<T, Failure> {
        self.value.parse().map_err(|_| self.invalid("a whole number in the range of this setting"))
    }

    /// A duration such as `5s`, or nanoseconds as the file has them.
    pub(super) fn duration(&self) -> Result<Duration, Failure> {
        let duration = self.value.parse().ok().map(Duration::from_nanos).or_else(|| go_duration(&self.value));
        duration.ok_or_else(|| self.invalid("a duration such as 500ms, 0.5h or 1h30m"))
    }

    pub(super) fn list(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    /// At least one URL.
    pub(super) fn urls(&self) -> Result<Vec<MemberUrl>, Failure> {
        let urls: Vec<_> =
            self.list().map(MemberUrl::parse).collect::<Result<_, _>>().map_err(|problem| self.error(problem))?;
        if urls.is_empty() { Err(self.invalid("a list of URLs")) } else { Ok(urls) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Settings {
    given: BTreeMap<&'static str, Given>,
    /// Warnings about settings that have no effect in etcd either.
    pub(super) warnings: Vec<String>,
    /// The files of `--check-client-cert`.
    pub(super) client_certificates: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Serve,
    CheckConfig,
    Help,
    Version,
}

impl Settings {
    pub(super) fn read(arguments: &[String], variables: &[(String, String)]) -> Result<(Task, Self), Failure> {
        let mut settings = Self::default();
        let task = settings.read_arguments(arguments)?;
        if matches!(task, Task::Help | Task::Version) {
            return Ok((task, settings));
        }
        let conflict = settings.read_variables(variables);
        let Some(file) = settings.given.remove("config-file") else { return conflict.map(|()| (task, settings)) };
        let replaced: Vec<_> = settings.all().map(|given| given.origin.as_str()).collect();
        let mut from_file = Self { client_certificates: settings.client_certificates.clone(), ..Self::default() };
        if !replaced.is_empty() {
            let (file, replaced) = (&file.origin, replaced.join(", "));
            from_file
                .warnings
                .push(format!("as in etcd, {file} replaces all flags and variables: ignoring {replaced}"));
        }
        from_file.read_file(&file)?;
        Ok((task, from_file))
    }

    pub(super) fn get(&self, name: &str) -> Option<&Given> {
        debug_assert!(flags::find(name).is_some(), "{name}");
        self.given.get(name)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Given> {
        self.given.values()
    }

    pub(super) fn enabled(&self, name: &str) -> Result<Option<&Given>, Failure> {
        let Some(given) = self.get(name) else { return Ok(None) };
        Ok(given.switch()?.then_some(given))
    }

    /// The last value counts, and an empty one is the default.
    fn set(&mut self, flag: Flag, value: &str, origin: String) {
        match value.trim() {
            "" => self.given.remove(flag.name),
            value => self.given.insert(flag.name, Given { flag, value: value.to_owned(), origin }),
        };
    }

    /// As Go's `flag` package: one dash or two, and the value after `=` or, unless it is a boolean, as the next argument.
    fn read_arguments(&mut self, arguments: &[String]) -> Result<Task, Failure> {
        let mut task = Task::Serve;
        let mut arguments = arguments.iter().map(|argument| argument.trim()).filter(|argument| *argument != "--");
        while let Some(argument) = arguments.next() {
            let Some(written) = argument.strip_prefix("--").or(argument.strip_prefix('-')) else {
                let remedy = match argument {
                    "gateway" | "grpc-proxy" => "d-engine is not a proxy, so keep etcd's binary for that command",
                    _ => "a boolean takes its value after `=`, as in --client-cert-auth=true",
                };
                return Err(Failure::Usage(format!("`{}` is not a flag: {remedy}", secret::hidden(argument))));
            };
            let (name, value) = written.split_once('=').map_or((written, None), |(name, value)| (name, Some(value)));
            match (name, flags::find(name)) {
                ("h" | "help", _) => return Ok(Task::Help),
                ("version", _) => return Ok(Task::Version),
                ("check-config", _) => task = Task::CheckConfig,
                ("check-client-cert", _) => {
                    let file = value.or_else(|| arguments.next());
                    self.client_certificates
                        .push(file.ok_or_else(|| Failure::Usage(format!("--{name} needs a file")))?.into());
                    task = Task::CheckConfig;
                }
                (_, None) => return Err(Failure::Usage(format!("--{name} is not a flag of etcd: see --help"))),
                (_, Some(flag)) => {
                    let value = value.or_else(|| if flag.is_switch { Some("true") } else { arguments.next() });
                    let value = value.ok_or_else(|| Failure::Usage(format!("--{name} needs a value")))?;
                    self.set(flag, value, format!("--{name}"));
                }
            }
        }
        Ok(task)
    }

    /// Reads all variables. An error is about one that disagrees with its flag.
    fn read_variables(&mut self, variables: &[(String, String)]) -> Result<(), Failure> {
        let (mut unknown, mut conflict) = (Vec::new(), Ok(()));
        for (variable, value) in variables.iter().filter(|(_, value)| !value.trim().is_empty()) {
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            let Some(flag) = flags::find(&name.replace('_', "-").to_ascii_lowercase()) else {
                unknown.push(variable.as_str());
                continue;
            };
            match self.given.get(flag.name) {
                Some(given) if given.value != value.trim() => {
                    conflict =
                        Err(given.error(format!("{variable} is set to a different value; remove one of the two")));
                }
                Some(_) => {}
                None => self.set(flag, value, variable.clone()),
            }
        }
        if !unknown.is_empty() {
            unknown.sort_unstable();
            self.warnings.push(format!("ignoring variables that belong to no flag of etcd: {}", unknown.join(", ")));
        }
        conflict
    }

    fn read_file(&mut self, file: &Given) -> Result<(), Failure> {
        let shown = text::path(Path::new(&file.value));
        let bytes = std::fs::read(&file.value).map_err(|error| file.error(format!("cannot read {shown}: {error}")))?;
        let content = text::decode(&bytes).map_err(|error| file.error(format!("cannot read {shown}: {error}")))?;
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        let documents = serde_saphyr::from_str_multiple_with_options(&content, options);
        let documents: Vec<Map<String, Value>> = documents.map_err(|error| {
            // Further lines quote the file, which may contain a password.
            let error = error.to_string();
            file.error(format!("{shown} is not a valid YAML mapping: {}", error.lines().next().unwrap_or_default()))
        })?;
        if documents.len() > 1 {
            self.warnings.push(format!("{shown}: as in etcd, only the first YAML document counts"));
        }
        let mut unknown = Vec::new();
        for (key, name, value) in entries(documents.into_iter().next().unwrap_or_default()) {
            let origin = format!("{shown}: {key}");
            match (name.as_deref().and_then(flags::find), as_argument(&value)) {
                (Some(flag), Some(value)) => self.set(flag, &value, origin),
                (Some(_), None) => {
                    return Err(Failure::Usage(format!("{origin}: expected a value or a list of values")));
                }
                // It has to stop the start, like the flag.
                (None, _) if key.starts_with("discovery-config") => {
                    if let Some(flag) = flags::find("discovery-endpoints").filter(|_| !value.is_null()) {
                        self.set(flag, "discovery-config", origin);
                    }
                }
                (None, _) if TLS_SECTIONS.iter().any(|(section, _)| key.starts_with(section)) && !value.is_null() => {
                    return Err(Failure::Usage(format!("{origin}: this TLS setting is not supported; remove it")));
                }
                (None, _) if value.is_null() => {}
                (None, _) => unknown.push(key),
            }
        }
        if !unknown.is_empty() {
            self.warnings.push(format!("{shown}: ignoring {}", unknown.join(", ")));
        }
        Ok(())
    }
}

/// A duration in Go's syntax, in any letter case.
fn go_duration(text: &str) -> Option<Duration> {
    let time: kube::core::Duration = text.to_lowercase().parse().ok()?;
    // The library reads a lone sign as zero.
    (!time.is_negative() && text.ends_with(char::is_alphabetic)).then(|| time.into())
}

/// The entries of the file: each with its dotted key, and the name of its flag.
fn entries(document: Map<String, Value>) -> Vec<(String, Option<String>, Value)> {
    let mut entries = Vec::new();
    for (key, value) in document {
        match (TLS_SECTIONS.iter().find(|(section, _)| *section == key), value) {
            (Some((_, prefix)), Value::Object(section)) => {
                entries.extend(section.into_iter().map(|(name, value)| {
                    let flag = match (*prefix, name.as_str()) {
                        ("", "allowed-hostname") => "client-cert-allowed-hostname".to_owned(),
                        ("", "crl-file") => "client-crl-file".to_owned(),
                        (_, "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{name}"),
                        _ => format!("{prefix}{name}"),
                    };
                    let is_unset = as_argument(&value).is_some_and(|value| value.is_empty() || value == "false");
                    (format!("{key}.{name}"), Some(flag), if is_unset { Value::Null } else { value })
                }));
            }
            (Some(_), value) => entries.push((key, None, value)),
            (None, value) => entries.push((key.clone(), Some(key), value)),
        }
    }
    entries
}

/// A value as the command line would have it; `None` for a mapping.
fn as_argument(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        // Helm writes a large integer with an exponent. Rust prints it with neither that nor a fraction.
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(items) => Some(items.iter().map(as_argument).collect::<Option<Vec<_>>>()?.join(",")),
        Value::Object(_) => None,
    }
}
