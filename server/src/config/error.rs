//! Configuration errors, and the locations that they name.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use d_engine_common::text;

use super::{CONFIG_PATH_VARIABLE, path};
use crate::refusal;

/// Why a configuration is rejected. Every variant says where the mistake is and how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// There is no such file.
    #[error(
        "there is no configuration file {}{}{}; correct the path, or omit it to start with the defaults",
        text::path(path),
        with_extension.as_ref().map_or_else(String::new, |path| format!(" or {}", text::path(path))),
        config_path_note(path)
    )]
    NotFound {
        /// The path as given.
        path: PathBuf,
        /// The path with `.toml`, which was tried too.
        with_extension: Option<PathBuf>,
    },
    /// The file exists but cannot be read.
    #[error(
        "cannot read the configuration file {}{}: {}",
        text::path(path),
        config_path_note(path),
        why_unreadable(path, r#source)
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error. The message includes it, so it is not a [`source`](std::error::Error::source).
        r#source: io::Error,
    },
    /// Not TOML, an unknown key, or a value of the wrong type.
    #[error("{}: {message}", place.with_note())]
    Malformed {
        /// Where the mistake is.
        place: Place,
        /// The problem, and the expected input.
        message: String,
    },
    /// A value that is out of range or contradicts another.
    #[error("{}{key}: {problem}; {remedy}", place.as_ref().map_or_else(String::new, |place| place.with_note() + ": "))]
    Invalid {
        /// Where it was set; `None` for a default or a value that the application set.
        place: Option<Place>,
        /// The dotted key.
        key: &'static str,
        /// The problem.
        problem: String,
        /// The valid values, or how to fix the problem.
        remedy: String,
    },
}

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
    /// The location for a message, with its [`config_path_note`].
    pub(super) fn with_note(&self) -> String {
        match self {
            Self::File { path, .. } => format!("{self}{}", config_path_note(path)),
            Self::Setting(_) => self.to_string(),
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

fn why_unreadable(path: &Path, source: &io::Error) -> String {
    match source.kind() {
        // The file has another encoding, and the message already includes the remedy.
        io::ErrorKind::InvalidData => source.to_string(),
        _ => refusal::explain(path, source, "name a TOML file"),
    }
}

/// Returns a note for error messages if `file` comes from `CONFIG_PATH`, and otherwise an empty string. Without the
/// note, users who forgot the variable, or set it for another application, could not tell where the path comes from.
/// The environment is read when the message is formatted, because the errors are public and have no field for the note.
fn config_path_note(file: &Path) -> &'static str {
    let Some(variable) = std::env::var_os(CONFIG_PATH_VARIABLE).filter(|path| !path.is_empty()) else { return "" };
    match path::config_file_names(Path::new(&variable)).iter().any(|name| name == file) {
        true => " (named by the environment variable CONFIG_PATH)",
        false => "",
    }
}
