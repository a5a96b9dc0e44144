//! Reads and parses configuration sources, and finds where a source sets a key, for error messages. A source is a TOML
//! file, or a single setting from an environment variable or a flag.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use d_engine_common::text;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::{ConfigError, config_path_note};
use super::keys::Assignments;
use super::{diagnostics, path};

/// The source location at which a key was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// In a file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1; `None` if unknown.
        line: Option<usize>,
    },
    /// By an environment variable or a flag of this name.
    Setting(String),
}

impl Place {
    /// Returns a note for error messages if `CONFIG_PATH` named the file, and otherwise an empty string.
    pub(super) fn config_path_note(&self) -> &'static str {
        match self {
            Self::File { path, .. } => config_path_note(path),
            Self::Setting(_) => "",
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => {
                f.write_str(&text::path(path))?;
                line.map_or(Ok(()), |line| write!(f, ":{line}"))
            }
            Self::Setting(name) => f.write_str(&text::visible(name)),
        }
    }
}

/// A source of configuration values.
#[derive(Clone, Debug)]
pub(super) enum ConfigSource {
    /// A file, with its content.
    File { path: PathBuf, text: String },
    /// One key, set by the environment variable or flag whose name is `origin`.
    Setting { origin: String, key: String, value: String },
}

impl ConfigSource {
    /// Parses the source into the values that it assigns to configuration keys.
    pub(super) fn parse(&self) -> Result<Assignments, ConfigError> {
        match self {
            Self::File { path, text } => parse_toml(text).map_err(|(line, message)| {
                let place = Place::File { path: path.clone(), line };
                ConfigError::Malformed { place, message }
            }),
            Self::Setting { origin, key, value } => parse_setting(key, value).map_err(|message| {
                let place = Place::Setting(origin.clone());
                ConfigError::Malformed { place, message: format!("{key}: {}", diagnostics::redact_and_hint(&message)) }
            }),
        }
    }

    /// The location at which this source sets `key`, if it does.
    pub(super) fn location_of(&self, key: &str) -> Option<Place> {
        match self {
            Self::File { path, text } => {
                let document = DeTable::parse(text).ok()?;
                let offset = offset_of(document.get_ref(), key)?;
                Some(Place::File { path: path.clone(), line: Some(line_number(text, offset)) })
            }
            Self::Setting { origin, key: setting_key, value } => {
                let is_set = match key.strip_prefix(setting_key.as_str()) {
                    Some("") => true,
                    // The setting may assign a whole section that contains the key.
                    Some(rest) => rest.strip_prefix('.').is_some_and(|rest| {
                        let value = parse_toml_value(value);
                        value
                            .as_ref()
                            .and_then(|value| rest.split('.').try_fold(value, |table, name| table.get(name)))
                            .is_some()
                    }),
                    None => false,
                };
                is_set.then(|| Place::Setting(origin.clone()))
            }
        }
    }

    /// Whether the source is a file without any key.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::File { text, .. } => DeTable::parse(text).is_ok_and(|document| has_no_key(document.get_ref())),
            Self::Setting { .. } => false,
        }
    }

    /// The name of the file, variable or flag.
    pub(super) fn name(&self) -> Place {
        match self {
            Self::File { path, .. } => Place::File { path: path.clone(), line: None },
            Self::Setting { origin, .. } => Place::Setting(origin.clone()),
        }
    }
}

/// Reads a file whose path may omit `.toml`, and returns its actual path and its content. The file may be a pipe.
pub(super) fn read_config_file(path: &Path) -> Result<(PathBuf, String), ConfigError> {
    let path = path::trim_unless_exists(path);
    let mut candidates = vec![path.to_owned()];
    if path.extension().is_none_or(|extension| extension != "toml") {
        let mut name = path.as_os_str().to_owned();
        name.push(".toml");
        candidates.push(name.into());
    }
    let with_extension = candidates.get(1).cloned();
    let mut rejected = None;
    for candidate in candidates {
        let io_error = match std::fs::read(&candidate) {
            Ok(bytes) => match text::decode(&bytes) {
                Ok(text) => return Ok((candidate, text)),
                Err(encoding) => io::Error::new(ErrorKind::InvalidData, encoding),
            },
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
            Err(error) => error,
        };
        let is_directory = io_error.kind() == ErrorKind::IsADirectory;
        rejected = Some(ConfigError::Unreadable { path: candidate, source: io_error });
        // If the path is a directory, the user may mean the file with the same name and `.toml`.
        if !is_directory {
            break;
        }
    }
    Err(rejected.unwrap_or_else(|| ConfigError::NotFound { path: path.to_owned(), with_extension }))
}

/// Parses the text of a file. An error has the line, counted from 1, and a description of the problem.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, (Option<usize>, String)> {
    toml::from_str(text).map_err(|error| {
        let span = error.span();
        let line = span.as_ref().map(|span| line_number(text, span.start));
        (line, diagnostics::describe_parse_error(error.message(), text, span))
    })
}

/// Parses `value` as TOML, and falls back to a bare string. Also tries it without surrounding quotes, which some tools
/// that read environment files do not remove. The first interpretation that fits the key's type is used. If none fits,
/// the first error is reported.
fn parse_setting(key: &str, value: &str) -> Result<Assignments, String> {
    let value = text::trim(value);
    let parsed = parse_toml_value(value);
    // For example, `"5"` with its quotes becomes the number 5.
    let unquoted = parsed.as_ref().and_then(toml::Value::as_str).and_then(parse_toml_value);
    // TOML accepts only `true` and `false`. This also accepts `True` and `FALSE`.
    let boolean = value.to_ascii_lowercase().parse::<bool>().ok().map(toml::Value::Boolean);
    let text = toml::Value::String(value.to_owned());
    let mut rejection = None;
    for interpretation in [parsed, unquoted, boolean, Some(text)].into_iter().flatten() {
        match Assignments::deserialize(nested(key, interpretation)) {
            Ok(assignments) => return Ok(assignments),
            Err(error) => rejection = rejection.or_else(|| Some(error.message().to_owned())),
        }
    }
    Err(if value.is_empty() { "the value is empty".to_owned() } else { rejection.unwrap_or_default() })
}

/// Parses the text that would follow `=` in a TOML file.
pub(super) fn parse_toml_value(value: &str) -> Option<toml::Value> {
    toml::from_str::<toml::Table>(&format!("value = {value}")).ok()?.remove("value")
}

/// `a.b = value` as nested tables.
fn nested(key: &str, value: toml::Value) -> toml::Value {
    key.rsplit('.').fold(value, |value, name| toml::Table::from_iter([(name.to_owned(), value)]).into())
}

/// The byte offset in the file at which the dotted `key` is set.
fn offset_of(table: &DeTable<'_>, key: &str) -> Option<usize> {
    let (first_name, rest) = key.split_once('.').map_or((key, None), |(first_name, rest)| (first_name, Some(rest)));
    let (name, value): (&Spanned<_>, &Spanned<DeValue<'_>>) =
        table.iter().find(|(name, _)| name.get_ref().as_ref() == first_name)?;
    match (rest, value.get_ref()) {
        (None, _) => Some(name.span().start),
        (Some(rest), DeValue::Table(table)) => offset_of(table, rest),
        _ => None,
    }
}

fn has_no_key(table: &DeTable<'_>) -> bool {
    table.values().all(|value| matches!(value.get_ref(), DeValue::Table(table) if has_no_key(table)))
}

fn line_number(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}
