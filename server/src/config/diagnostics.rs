//! Turns TOML parse errors into messages for users who do not know TOML.

use std::ops::Range;

use d_engine_common::{secret, text};
use toml::de::DeTable;

use super::source::parse_toml_value;

/// Extends a parse error with the offending line. Adds a remedy for an unquoted string, or for a Unicode character that
/// is invisible or looks like an ASCII character, such as a curly quote. `span` is the byte range of the error in
/// `content`.
pub(super) fn describe_parse_error(message: &str, content: &str, span: Option<Range<usize>>) -> String {
    let message = redact_and_hint(message);
    let Some((span, rest)) = span.and_then(|span| content.get(span.start..).map(|rest| (span, rest))) else {
        return message;
    };
    let line_start = content[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let line = content[line_start..].lines().next().unwrap_or_default();
    let excerpt = match line.trim_matches([' ', '\t']) {
        // The message already names an unknown field, and the field's value may be a secret.
        excerpt if excerpt.is_empty() || message.starts_with("unknown field") => String::new(),
        excerpt => format!(" in `{}`", text::visible(&secret::hidden(excerpt))),
    };
    // An empty span refers to the character at its start.
    let span_characters = rest.char_indices().take_while(|(at, _)| *at == 0 || *at < span.len());
    for (at, character) in span_characters {
        let Some((name, intended)) = text::look_alike(character) else { continue };
        let column = content[line_start..span.start + at].chars().count() + 1;
        let remedy = match intended {
            Some(' ') => "type a plain space".to_owned(),
            Some(intended) => format!("type a plain {intended}"),
            None => "delete it".to_owned(),
        };
        return format!("{message}{excerpt}; column {column} has {name} (U+{:04X}): {remedy}", u32::from(character));
    }
    // Suggests a value only for a syntax error. If the text is valid TOML, a key, a type or a value is wrong instead.
    let suggestion = DeTable::parse(content).err().and_then(|_| suggest_value(line, span.start - line_start));
    format!("{}{excerpt}", suggestion.unwrap_or(message))
}

/// Redacts secrets in a message, and escapes its invisible characters. Adds a hint if a string was given instead of a
/// number, such as a duration with a unit.
pub(super) fn redact_and_hint(message: &str) -> String {
    let message = text::visible(&secret::hidden(message));
    let got_string = message.starts_with("invalid type: string ");
    if got_string && [", expected u32", ", expected u64", ", expected usize"].iter().any(|end| message.ends_with(end)) {
        return format!("{message} (a plain number, without a unit)");
    }
    message
}

/// Suggests a replacement for a value that is not valid TOML. `at` is the offset in `line` at which parsing failed. The
/// caller appends "in" and the line, which is why some suggestions end with a comma.
fn suggest_value(line: &str, at: usize) -> Option<String> {
    let is_single_value = !line.contains(['{', ',']);
    let value_start = if is_single_value { line.find('=')? } else { line.get(..at)?.rfind(['=', ',', '[', '{'])? } + 1;
    let terminators: &[char] = if is_single_value { &['#'] } else { &['#', ',', ']', '}'] };
    let value = text::trim(line[value_start..].split(terminators).next()?);
    // A value such as `[::1]:9081` is an IPv6 address, not a list.
    let is_list = value.starts_with(['[', '{']) && !value.contains("]:");
    if value.is_empty() || is_list || value.starts_with(['"', '\'']) || parse_toml_value(value).is_some() {
        return None;
    }
    let lowercase = value.to_lowercase();
    if parse_toml_value(&lowercase).is_some() {
        return Some(format!("write {lowercase}, in lowercase,"));
    }
    if value.starts_with(|first: char| first.is_ascii_digit()) && !value.contains([':', '.', '/']) {
        return Some("write a plain number, without a unit, or text in quotes,".to_owned());
    }
    let quoted = toml::Value::String(secret::hidden(value)).to_string();
    Some(format!("text needs quotes: write {}", text::visible(&quoted)))
}
