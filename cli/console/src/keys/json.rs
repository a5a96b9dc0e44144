//! JSON values: checked, formatted and highlighted.
//!
//! Only the whitespace between tokens ever changes. A parser that builds a tree would reorder members, round large
//! numbers and rewrite escapes.

use maud::{Html, html};
use serde::de::IgnoredAny;

use crate::page::plain;

/// Deeper levels are not indented further, or the output would grow with the square of the input.
const INDENTED_LEVELS_MAX: usize = 16;

/// The text without a byte-order mark and the whitespace around it.
pub(super) fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_ascii()
}

/// Checks the syntax. The error names line and column.
pub(super) fn check(text: &str) -> Result<(), serde_json::Error> {
    serde_json::from_str::<IgnoredAny>(text.trim_start_matches('\u{feff}')).map(drop)
}

/// The value as text, if it is a JSON object or array. A number or a word alone is treated as plain text.
pub(super) fn document(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok()?;
    (trimmed(text).starts_with(['{', '[']) && check(text).is_ok()).then_some(text)
}

/// Valid JSON with one member or element per line.
pub(super) fn formatted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() * 2);
    let (mut depth, mut previous) = (0usize, "");
    for token in significant(text) {
        let (follows_opening, is_closing) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = (depth + usize::from(follows_opening)).saturating_sub(usize::from(is_closing));
        if previous == "," || follows_opening != is_closing {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(INDENTED_LEVELS_MAX)));
        } else if previous == ":" {
            out.push(' ');
        }
        out.push_str(token);
        previous = token;
    }
    out
}

/// Valid JSON on one line, without optional whitespace.
pub(super) fn compact(text: &str) -> String {
    significant(text).collect()
}

/// JSON, or its beginning, with a class on each name, string, number and literal.
pub(super) fn highlighted(text: &str) -> Html {
    let tokens: Vec<_> = tokens(text).collect();
    html! {
        @for (number, token) in tokens.iter().enumerate() {
            @let class = match token.as_bytes()[0] {
                b'"' if tokens.get(number + 1) == Some(&":") => Some("json-name"),
                b'"' => Some("json-string"),
                b'-' | b'0'..=b'9' => Some("json-number"),
                b't' | b'f' | b'n' => Some("json-literal"),
                _ => None,
            };
            @if let Some(class) = class { span class=(class) { (plain(token)) } } @else { (plain(token)) }
        }
    }
}

fn significant(text: &str) -> impl Iterator<Item = &str> {
    tokens(trimmed(text)).filter(|token| !token.as_bytes()[0].is_ascii_whitespace())
}

/// Splits any text into strings, punctuation, runs of whitespace, and the words between them. No token is empty.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    const PUNCTUATION: &[u8] = b"{}[],:";
    std::iter::from_fn(move || {
        let (first, others) = rest.as_bytes().split_first()?;
        let ends_word = |byte: &u8| PUNCTUATION.contains(byte) || byte.is_ascii_whitespace();
        let length = match *first {
            b'"' => {
                let mut is_escaped = false;
                let quote = others.iter().position(|byte| {
                    let is_end = *byte == b'"' && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    is_end
                });
                quote.map(|quote| quote + 1)
            }
            byte if PUNCTUATION.contains(&byte) => Some(0),
            byte if byte.is_ascii_whitespace() => others.iter().position(|byte| !byte.is_ascii_whitespace()),
            _ => others.iter().position(ends_word),
        };
        let token;
        (token, rest) = rest.split_at(1 + length.unwrap_or(others.len()));
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_changes_only_whitespace() {
        let dense = r#"{"b":12345678901234567890123,"a":[1.50,{},[]],"s":"ü \"{,:\\"}"#;
        let shown = "{\n  \"b\": 12345678901234567890123,\n  \"a\": [\n    1.50,\n    {},\n    []\n  ],\n  \"s\": \"ü \\\"{,:\\\\\"\n}";
        assert_eq!(formatted(dense), shown);
        assert_eq!(formatted(&format!("\u{feff}{shown}\r\n")), shown);
        assert_eq!(compact(shown), dense);
    }

    #[test]
    fn deep_nesting_is_formatted_in_linear_space() {
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(formatted(&deep).len() < deep.len() * 40);
    }

    #[test]
    fn highlighted_json_stays_text_even_if_it_is_truncated() {
        assert_eq!(
            highlighted("{\"<a>\": [-1, \"ü<").into_string(),
            "{<span class=\"json-name\">&quot;&lt;a&gt;&quot;</span>: [<span class=\"json-number\">-1</span>, \
             <span class=\"json-string\">&quot;ü&lt;</span>"
        );
    }
}
