//! Applies a TOML file, or a single setting from an environment variable or a flag, and records where each key was set.
//!
//! No message quotes a line of a file, which may hold a secret.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use d_engine_common::{secret, text};
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer, Error};

use super::values::Value;
use super::{ConfigError, Place, RaftNodeConfig, keys, path};

/// Finds the location of a byte offset in a source.
type Locate<'a> = &'a dyn Fn(usize) -> Place;

impl RaftNodeConfig {
    /// Applies a file, which overrides everything except the environment. The path may omit `.toml`.
    ///
    /// # Errors
    /// When the file cannot be read, or a key in it is unknown or malformed.
    pub fn with_override_config(mut self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let (path, content) = read_config_file(path.as_ref())?;
        let at_line = |line| Place::File { path: path.clone(), line };
        let document = parse_document(&content, keys::KEYS)
            .map_err(|(line, message)| ConfigError::Malformed { place: at_line(line), message })?;
        self.apply_table("", document.get_ref(), &|offset| at_line(Some(line_number(&content, offset))))?;
        if has_no_key(document.get_ref()) {
            self.source_warnings.push(format!("{} sets no key, so the defaults apply", at_line(None)));
        }
        self.sources.push(at_line(None));
        self.with_environment()
    }

    /// Sets one key, overriding every other source, as a command-line flag does. `origin` names the flag
    /// in errors, `key` is dotted, and `value` is written as in a file; a string may leave out its quotes, and white
    /// space around the value does not count.
    ///
    /// # Errors
    /// When the key is unknown or the value malformed.
    pub fn with_setting(mut self, origin: &str, key: &str, value: &str) -> Result<Self, ConfigError> {
        let (place, value) = (Place::Setting(origin.to_owned()), value.trim());
        // The first reading that fits the key's type is used. If none fits, the first error is reported.
        let mut rejection = None;
        for reading in readings(value) {
            let line = format!("value = {reading}");
            let Ok(document) = DeTable::parse(&line) else { continue };
            let Some(parsed) = document.get_ref().get("value") else { continue };
            let Err(error) = self.apply(key, 0, parsed, &|_| place.clone()) else {
                self.sources.push(place);
                return Ok(self);
            };
            rejection.get_or_insert(error);
        }
        Err(rejection.filter(|_| !value.is_empty()).unwrap_or_else(|| malformed(place, key, "the value is empty")))
    }

    fn apply_table(&mut self, prefix: &str, table: &DeTable<'_>, locate: Locate<'_>) -> Result<(), ConfigError> {
        table.iter().try_for_each(|(name, value)| {
            // In TOML, `"a.b"` is one name, and not the key `a.b`.
            let quote = if name.get_ref().contains('.') { "\"" } else { "" };
            self.apply(&format!("{prefix}{quote}{}{quote}", name.get_ref()), name.span().start, value, locate)
        })
    }

    /// Sets a key, or the keys of a section, whose name is at `offset`.
    fn apply(&mut self, key: &str, offset: usize, value: &Value<'_>, locate: Locate<'_>) -> Result<(), ConfigError> {
        match value.get_ref() {
            DeValue::Table(table) if keys::is_section(key) => self.apply_table(&format!("{key}."), table, locate)?,
            _ => keys::assign(self, key, value).map_err(|error| {
                malformed(locate(error.span().map_or(offset, |span| span.start)), key, error.message())
            })?,
        }
        self.locations.insert(key.to_owned(), locate(offset));
        Ok(())
    }
}

/// What the value of a variable or flag may mean, in TOML: itself; a boolean in any letter case; and itself without the
/// quotes that some readers of environment files leave, or else with quotes.
fn readings(value: &str) -> impl Iterator<Item = String> {
    let boolean = Some(value.to_ascii_lowercase()).filter(|word| word.parse::<bool>().is_ok());
    let requoted = match value.parse() {
        Ok(toml::Value::String(unquoted)) => unquoted,
        _ => toml::Value::from(value).to_string(),
    };
    [Some(value.to_owned()), boolean, Some(requoted)].into_iter().flatten()
}

fn malformed(place: Place, key: &str, problem: &str) -> ConfigError {
    ConfigError::Malformed { place, message: format!("{}: {}", text::visible(key), redacted(problem)) }
}

fn redacted(message: &str) -> String {
    text::visible(&secret::hidden(message))
}

/// Reads a file whose path may omit `.toml`, and returns its actual path and its content. The file may be a pipe.
pub(super) fn read_config_file(path: &Path) -> Result<(PathBuf, String), ConfigError> {
    let candidates = path::config_file_names(path);
    let (path, with_extension) = (path::trim_unless_exists(path).to_owned(), candidates.get(1).cloned());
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
    Err(rejected.unwrap_or(ConfigError::NotFound { path, with_extension }))
}

/// Parses the text of a file that may have these `keys`. An error has the line, counted from 1, and the key with its problem.
pub(crate) fn parse_toml<T: DeserializeOwned>(content: &str, keys: &[&str]) -> Result<T, (Option<usize>, String)> {
    serde_path_to_error::deserialize(Deserializer::from(parse_document(content, keys)?)).map_err(|error| {
        let line = error.inner().span().map(|span| line_number(content, span.start));
        (line, redacted(&format!("{}: {}", error.path(), error.inner().message())))
    })
}

fn parse_document<'a>(content: &'a str, keys: &[&str]) -> Result<Spanned<DeTable<'a>>, (Option<usize>, String)> {
    DeTable::parse(content).map_err(|error| {
        let line = error.span().map(|span| line_number(content, span.start));
        (line, describe_syntax_error(&error, content, keys).unwrap_or_else(|| redacted(error.message())))
    })
}

/// Adds to the parser's message the key on that line, and the character at fault if it is not printable ASCII.
fn describe_syntax_error(error: &Error, content: &str, keys: &[&str]) -> Option<String> {
    let span = error.span()?;
    let (before, rest) = content.split_at_checked(span.start)?;
    let line_start = before.rsplit('\n').next()?;
    let value = line_start.split_once('=').map(|(_, value)| value);
    let line = content[span.start - line_start.len()..].lines().next().unwrap_or_default();
    let (name, _) = line.split_once('=').unwrap_or_default();
    // Text that is not the name of a key may be part of a secret.
    let is_key = keys.iter().any(|key| format!(".{key}").ends_with(&format!(".{}", name.trim())));
    let mut message = redacted(error.message());
    if is_key {
        message = format!("{}: {message}", name.trim());
    }
    // An empty span refers to the character at its start.
    let mut characters = rest.char_indices().take_while(|(at, _)| *at < span.len().max(1));
    Some(match characters.find(|(_, character)| !character.is_ascii_graphic() && !character.is_ascii_whitespace()) {
        Some((_, character)) => format!("{message}; unexpected {character:?}"),
        None if is_key && value.is_some_and(|value| !value.contains(['"', '\''])) => {
            message + "; text needs quotes, and a number has no unit"
        }
        None => message,
    })
}

fn has_no_key(table: &DeTable<'_>) -> bool {
    table.values().all(|value| matches!(value.get_ref(), DeValue::Table(table) if has_no_key(table)))
}

fn line_number(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}
