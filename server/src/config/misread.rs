//! Explains what is wrong with a file, to people who do not know TOML.

use std::ops::Range;

use d_engine_common::{secret, text};
use toml::de::DeTable;

use super::source::as_toml;

/// The message with the line that it is about, and with a remedy if a character only looks like the right one or text
/// has no quotes.
pub(super) fn explained(message: &str, content: &str, span: Option<Range<usize>>) -> String {
    let message = told(message);
    let Some((span, rest)) = span.and_then(|span| content.get(span.start..).map(|rest| (span, rest))) else {
        return message;
    };
    let begin = content[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let line = content[begin..].lines().next().unwrap_or_default();
    let shown = match line.trim_matches([' ', '\t']) {
        // An unknown field is named already, and its value may be a secret.
        shown if shown.is_empty() || message.starts_with("unknown field") => String::new(),
        shown => format!(" in `{}`", text::visible(&secret::hidden(shown))),
    };
    // A span may be empty: then it means the character there.
    let unexpected = rest.char_indices().take_while(|(at, _)| *at == 0 || *at < span.len());
    for (at, character) in unexpected {
        let Some((name, meant)) = text::look_alike(character) else { continue };
        let column = content[begin..span.start + at].chars().count() + 1;
        let remedy = match meant {
            Some(' ') => "type a plain space".to_owned(),
            Some(meant) => format!("type a plain {meant}"),
            None => "delete it".to_owned(),
        };
        return format!("{message}{shown}; column {column} has {name} (U+{:04X}): {remedy}", u32::from(character));
    }
    // What is valid TOML is wrong in another way.
    let meant = DeTable::parse(content).err().and_then(|_| meant(line, span.start - begin));
    format!("{}{shown}", meant.unwrap_or(message))
}

/// The message without secrets, and with a hint if there is text instead of a number, such as a time with its unit.
pub(super) fn told(message: &str) -> String {
    let message = text::visible(&secret::hidden(message));
    let is_text = message.starts_with("invalid type: string ");
    if is_text && [", expected u32", ", expected u64", ", expected usize"].iter().any(|end| message.ends_with(end)) {
        return format!("{message} (a plain number, without a unit)");
    }
    message
}

/// What to write instead of a value that is not valid TOML; `at` is where parsing failed.
fn meant(line: &str, at: usize) -> Option<String> {
    let is_alone = !line.contains(['{', ',']);
    let begin = if is_alone { line.find('=')? } else { line.get(..at)?.rfind(['=', ',', '[', '{'])? } + 1;
    let end: &[char] = if is_alone { &['#'] } else { &['#', ',', ']', '}'] };
    let value = text::trim(line[begin..].split(end).next()?);
    let is_list = value.starts_with(['[', '{']) && !value.contains("]:");
    if value.is_empty() || is_list || value.starts_with(['"', '\'']) || as_toml(value).is_some() {
        return None;
    }
    let small = value.to_lowercase();
    if as_toml(&small).is_some() {
        return Some(format!("write {small}, in lowercase,"));
    }
    if value.starts_with(|first: char| first.is_ascii_digit()) && !value.contains([':', '.', '/']) {
        return Some("write a plain number, without a unit, or text in quotes,".to_owned());
    }
    let quoted = toml::Value::String(secret::hidden(value)).to_string();
    Some(format!("text needs quotes: write {}", text::visible(&quoted)))
}
