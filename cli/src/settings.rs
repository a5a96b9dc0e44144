//! `d-engine server --check-config`: the effective configuration, printed as an equivalent file.

use d_engine_common::text::visible;
use d_engine_server::config::{RaftNodeConfig, Setting};

use crate::args::OutputFormat;
use crate::failure::Failure;
use crate::output;

/// Sources are aligned, except after a value that is longer than this.
const VALUE_WIDTH_MAX: usize = 56;

/// Prints every key with its value and where it came from; warnings go to standard error.
pub(crate) fn print(config: &RaftNodeConfig, more_warnings: &[String], format: OutputFormat) -> Result<(), Failure> {
    print_warnings(&config.warnings);
    print_warnings(more_warnings);
    match format {
        OutputFormat::Json => output::json(&config.settings()),
        OutputFormat::Table => output::bytes(document(&config.settings()).as_bytes()),
    }
}

pub(crate) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        output::message(&format!("d-engine: warning: {}", visible(warning)));
    }
}

/// TOML, with the sources in comments.
fn document(settings: &[Setting]) -> String {
    let mut document = String::new();
    let mut section = "";
    for Setting { key, value, source } in settings {
        let (own, name) = key.rsplit_once('.').unwrap_or(("", key));
        if own != section {
            let gap = if section.is_empty() { "" } else { "\n" };
            document.push_str(&format!("{gap}[{own}]\n"));
            section = own;
        }
        let text = match value {
            Some(value) => format!("{name} = {value}"),
            None => format!("# {name} is not set"),
        };
        // A value of several lines has its source after the first one.
        let (first, rest) = text.split_once('\n').map_or((text.as_str(), None), |(first, rest)| (first, Some(rest)));
        document.push_str(&format!("{first:VALUE_WIDTH_MAX$}  # {source}\n"));
        document.extend(rest.into_iter().flat_map(|rest| [rest, "\n"]));
    }
    document
}
