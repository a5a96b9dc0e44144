//! The text of a search field: a substring that is matched case-insensitively.

use std::ops::Range;

use maud::{Html, html};

use crate::page::{key_bytes, key_text, spaced};

/// A substring to look for. An empty one matches everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Search {
    typed: String,
    lower_case: String,
}

impl Search {
    /// Ignores the spaces around a pasted text, unless there is nothing else. An escape such as `\x20` and the
    /// character that it stands for are the same.
    pub(crate) fn new(typed: &str) -> Self {
        let typed = Some(typed.trim()).filter(|trimmed| !trimmed.is_empty()).unwrap_or(typed);
        Self { typed: typed.to_owned(), lower_case: lower_case(&key_text(&key_bytes(typed))) }
    }

    pub(crate) fn text(&self) -> &str {
        &self.typed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.typed.is_empty()
    }

    /// Whether the name, as the console shows it, contains the substring.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.is_empty() || self.find(&key_text(name)).is_some()
    }

    pub(crate) fn highlight(&self, name: &[u8]) -> Html {
        let text = key_text(name);
        let found = self.find(&text).unwrap_or_default();
        html! {
            (spaced(&text, 0..found.start))
            @if !found.is_empty() { mark { (spaced(&text, found.clone())) } }
            (spaced(&text, found.end..text.len()))
        }
    }

    fn find(&self, text: &str) -> Option<Range<usize>> {
        lower_case(text).find(&self.lower_case).map(|start| start..start + self.lower_case.len())
    }
}

/// Lower case in which each character keeps its length, so that a position in it is one in the original too.
fn lower_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let lower = |letter: char| letter.to_lowercase().next().filter(|lower| lower.len_utf8() == letter.len_utf8());
    text.chars().map(|letter| lower(letter).unwrap_or(letter)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_is_highlighted_in_any_case_and_stays_text() {
        let shown = |typed: &str, name: &str| Search::new(typed).highlight(name.as_bytes()).into_string();
        assert_eq!(shown(" SETT ", "db/settings"), "db/<wbr><mark>sett</mark>ings");
        assert_eq!(shown("ü<", "İ/GRÜ<b>"), "İ/<wbr>GR<mark>Ü&lt;</mark>b&gt;");
        assert!(Search::new(r"a\x20\x20b").matches(b"a  b") && Search::new("a\u{a0}b").matches("a\u{a0}b".as_bytes()));
        assert_eq!(shown("", "plain"), "plain");
        assert!(!Search::new("x").matches(b"plain") && Search::new(" ").matches(b"a b"));
    }
}
