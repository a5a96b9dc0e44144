//! Why a configuration is refused.

use std::io;
use std::path::{Path, PathBuf};

use d_engine_common::text;

use super::source::Place;
use super::{CONFIG_PATH_VARIABLE, path};
use crate::refusal;

/// Why a configuration is rejected. Every variant says where the mistake is and how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// There is no such file.
    #[error(
        "there is no configuration file {}{}{}; correct the path, or omit it to start with the defaults",
        text::path(path), with_extension.as_ref().map_or_else(String::new, |path| format!(" or {}", text::path(path))), led_by(path)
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
        led_by(path),
        why_unreadable(path, r#source)
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the operating system says. The text above has it, so it is no [`source`](std::error::Error::source).
        r#source: io::Error,
    },
    /// Not TOML, an unknown key, or a value of the wrong type.
    #[error("{place}{}: {message}", place.led_by())]
    Malformed {
        /// Where the mistake is.
        place: Place,
        /// What is wrong, and what was expected.
        message: String,
    },
    /// A value that is out of range or contradicts another.
    #[error(
        "{}{key}: {problem}; {remedy}",
        place.as_ref().map_or_else(String::new, |place| format!("{place}{}: ", place.led_by()))
    )]
    Invalid {
        /// Where it was set; `None` for a default or a value that the application set.
        place: Option<Place>,
        /// The dotted key.
        key: &'static str,
        /// What is wrong.
        problem: String,
        /// What would be valid.
        remedy: String,
    },
}

fn why_unreadable(path: &Path, source: &io::Error) -> String {
    match source.kind() {
        // Another encoding: the message has its own remedy.
        io::ErrorKind::InvalidData => source.to_string(),
        _ => refusal::explain(path, source, "name a TOML file"),
    }
}

/// Names the environment variable that led to a file, if one did: users who forgot it, or have it from another program,
/// could not find out where the path comes from. The environment is read when the message is shown, because the errors
/// are public and have no field for it.
pub(super) fn led_by(file: &Path) -> &'static str {
    let Some(named) = std::env::var_os(CONFIG_PATH_VARIABLE).filter(|named| !named.is_empty()) else { return "" };
    let named = path::trimmed(Path::new(&named)).as_os_str().to_owned();
    let mut with_extension = named.clone();
    with_extension.push(".toml");
    match [named, with_extension].contains(&file.as_os_str().to_owned()) {
        true => " (named by the environment variable CONFIG_PATH)",
        false => "",
    }
}
