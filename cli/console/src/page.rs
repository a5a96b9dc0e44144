//! The layout, static files, and helpers for text and links that all pages share.

use std::ops::Range;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use d_engine_cli_common::encoding::{Encoding, decode_text};
use d_engine_client::Revision;
use d_engine_common::text::is_unseen;
use maud::{DOCTYPE, Html, html};

use crate::app::App;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Cluster,
    Keys,
    Locks,
    Jobs,
    Leases,
    Users,
}

impl Section {
    const ALL: [Self; 6] = [Self::Cluster, Self::Keys, Self::Locks, Self::Jobs, Self::Leases, Self::Users];

    /// The section of the page at this path, such as `/key-edit`.
    pub(crate) fn of(path: &str) -> Self {
        let has_page =
            |section: &Self| path.trim_start_matches('/').starts_with(section.address().trim_end_matches('s'));
        Self::ALL.into_iter().find(has_page).unwrap_or(Self::Cluster)
    }

    pub(crate) fn address(self) -> &'static str {
        match self {
            Self::Cluster => "./",
            Self::Keys => "keys",
            Self::Locks => "locks",
            Self::Jobs => "jobs",
            Self::Leases => "leases",
            Self::Users => "users",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Keys => "Keys",
            Self::Locks => "Locks",
            Self::Jobs => "Jobs",
            Self::Leases => "Leases",
            Self::Users => "Users",
        }
    }
}

const ICON: &str = "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'><path d='M8 1 15 14H1Z' fill='none' \
                    stroke='#2a7f6b' stroke-width='1.5'/><circle cx='8' cy='1.8' r='1.8' fill='#2a7f6b'/><circle cx='1.8' \
                    cy='14' r='1.8' fill='#2a7f6b'/><circle cx='14.2' cy='14' r='1.8' fill='#2a7f6b'/></svg>";

pub(crate) fn routes() -> Router<App> {
    let file =
        |kind: &'static str, text: &'static str| get(move || async move { ([(header::CONTENT_TYPE, kind)], text) });
    Router::new()
        .route("/style.css", file("text/css; charset=utf-8", include_str!("style.css")))
        .route("/script.js", file("text/javascript; charset=utf-8", include_str!("script.js")))
        .route("/icon.svg", file("image/svg+xml", ICON))
}

/// A whole page. `live` is the address of the stream that keeps parts of it up to date.
pub(crate) fn layout(app: &App, title: &str, section: Section, live: Option<&str>, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · d-engine" }
                link rel="stylesheet" href="style.css";
                link rel="icon" href="icon.svg";
                script src="script.js" defer {}
            }
            body data-live=[live] {
                a.skip href="#content" { "Skip to content" }
                header {
                    a.brand href="./" { "d-engine" }
                    nav aria-label="Sections" {
                        @for each in Section::ALL {
                            a href=(each.address()) aria-current=[(each == section).then_some("page")] {
                                (each.title())
                            }
                        }
                    }
                    span.session {
                        @if let Some(user) = app.user() { span { "User " a #user href="users" { (name(user.as_bytes())) } } }
                        span.tag title="The option --write enables changes" {
                            @if app.writable { "read-write" } @else { "read-only" }
                        }
                    }
                }
                p #cut-off .notice.attention role="status" hidden {
                    "Live updates are interrupted, so this page may be stale. Check that the cluster is available, that "
                    code { "d-engine console" } " is still running, and that at most five of its pages are visible."
                }
                main #content { (body) }
            }
        }
    }
}

/// The URL of a page with those of its parameters that are not empty. It is relative, and all pages are siblings, so it
/// keeps the secret that the path of the current page begins with.
pub(crate) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let parameters = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// A number with thousands separators.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// `1 key`, `1,200 keys`
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// A message with a capital letter and a full stop.
pub(crate) fn sentence(message: &str) -> String {
    let mut letters = message.trim_end_matches('.').chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).chain(['.']).collect())
}

/// A key as text, as the command line shows it and takes it.
pub(crate) fn key_text(key: &[u8]) -> String {
    Encoding::Text.encode(key)
}

/// The reverse of [`key_text`].
pub(crate) fn key_bytes(text: &str) -> Vec<u8> {
    decode_text(text)
}

/// The name of a key, a lock or a user, with every character visible.
pub(crate) fn name(name: &[u8]) -> Html {
    let text = key_text(name);
    spaced(&text, 0..text.len())
}

pub(crate) fn key_link(key: &[u8]) -> Html {
    html! { a href=(link("key", &[("key", &key_text(key))])) { (name(key)) } }
}

/// The URL of the comparison of a folder with a revision.
pub(crate) fn rollback_link(prefix: &str, to: Revision) -> String {
    link("keys-rollback", &[("prefix", prefix), ("to", &to.to_string())])
}

pub(crate) fn columns(titles: &[&str]) -> Html {
    html! { thead { tr { @for title in titles { th scope="col" { (title) } } } } }
}

pub(crate) fn preview(value: &[u8]) -> Html {
    const LENGTH: usize = 120;
    let beginning = &value[..value.len().min(LENGTH * 4)];
    let text = key_text(beginning).replace("\\x0a", " ");
    let shown: String = text.chars().take(LENGTH).collect();
    let is_truncated = shown.len() < text.len() || beginning.len() < value.len();
    html! { (shown) @if is_truncated { "…" } }
}

/// A part of a name. A space is written as its escape unless it stands between two words: a browser would drop it, or
/// the reader would overlook it. A line may break after a slash.
pub(crate) fn spaced(text: &str, part: Range<usize>) -> Html {
    let is_word =
        |at: Option<usize>| at.and_then(|at| text.as_bytes().get(at)).is_some_and(|byte| !b" /".contains(byte));
    let mut end = part.start;
    html! {
        @for piece in text[part].split_inclusive([' ', '/']) {
            @let () = end += piece.len();
            @match piece.strip_suffix(' ').filter(|_| !is_word(end.checked_sub(2)) || !is_word(Some(end))) {
                Some(before) => { (before) span.mark title="space" { "\\x20" } },
                None => { (piece) @if piece.ends_with('/') { wbr; } },
            }
        }
    }
}

/// The text as it is, except that characters which are invisible, or which would change the order of others, are shown by
/// their names.
pub(crate) fn plain(text: &str) -> Html {
    let is_marked = |character: char| is_unseen(character) && character != '\n' && character != '\t';
    html! {
        @for piece in text.split_inclusive(is_marked) {
            @let marked = piece.chars().next_back().filter(|last| is_marked(*last));
            @let before = marked.map_or(piece, |last| &piece[..piece.len() - last.len_utf8()]);
            (before)
            @if let Some(marked) = marked { span.mark { (marked.escape_default().to_string()) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preview_is_one_line_of_bounded_length() {
        assert_eq!(preview("a\nb<".as_bytes()).into_string(), "a b&lt;");
        assert!(preview(&vec![b'v'; 1 << 20]).into_string().len() < 200);
    }

    #[test]
    fn markup_stays_text_and_what_is_hidden_is_named() {
        assert_eq!(plain("<b>&amp;\"\n\t'").into_string(), "&lt;b&gt;&amp;amp;&quot;\n\t'");
        let shown = plain("a\u{202e}b\r\n").into_string();
        assert_eq!(shown, "a<span class=\"mark\">\\u{202e}</span>b<span class=\"mark\">\\r</span>\n");
        assert_eq!(plain("").into_string(), "");
    }

    #[test]
    fn spaces_that_would_be_invisible_are_escaped() {
        let shown = |text: &str| {
            name(text.as_bytes()).into_string().replace("<span class=\"mark\" title=\"space\">\\x20</span>", "_")
        };
        assert_eq!([" ", "a b", " a  b ", "a/ /<"].map(shown), ["_", "a b", "_a__b_", "a/<wbr>_/<wbr>&lt;"]);
    }

    #[test]
    fn thousands_are_apart() {
        assert_eq!([0, 999, 1000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn any_key_fits_into_a_link() {
        let link = link("key", &[("key", &key_text(b"a/ &?#\xff\n<\xc3\xbc>"))]);
        assert_eq!(link, "key?key=a%2F+%26%3F%23%5Cxff%5Cx0a%3C%C3%BC%3E");
    }
}
