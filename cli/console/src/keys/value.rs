//! A value on a page, and the difference between two.

use std::time::Duration;

use maud::{Html, html};
use similar::{ChangeTag, TextDiff};

use super::json;
use super::notation::{Notation, Rendered, ViewOptions};
use crate::message_types::MessageTypes;
use crate::page::{count, counted, link, plain};

/// How much of a value a page shows. Browsers hang on texts of megabytes.
const SHOWN_BYTES_MAX: usize = 64 << 10;
/// How much of two values is compared, and for how long.
const COMPARED_BYTES_MAX: usize = 32 << 10;
const COMPARED_FOR: Duration = Duration::from_millis(50);
/// Lines that are shown around a difference.
const CONTEXT: usize = 2;

pub(super) fn value(value: &[u8], options: &ViewOptions, types: &MessageTypes, page: &[(&str, &str)]) -> Html {
    let rendered = options.render(value, types);
    let others = Notation::ALL.into_iter().filter(|other| *other != Notation::Protobuf || !types.is_empty());
    let address = |other: Notation| link("key", &[page, &[("as", other.name())]].concat());
    html! {
        div.notations {
            nav aria-label="Formats" {
                @for other in others {
                    a href=(address(other)) aria-current=[(other == rendered.notation).then_some("true")] {
                        (other.title())
                    }
                }
            }
            span.hint { (counted(value.len() as u64, "byte")) }
        }
        @if options.notation == Some(Notation::Protobuf) {
            form.message action="key" {
                @for (name, value) in page { input type="hidden" name=(name) value=(value); }
                input type="hidden" name="as" value="protobuf";
                label for="message" { "Message type" }
                select #message name="message" {
                    @for name in types.names() { option selected[options.message.as_ref() == Some(&name)] { (name) } }
                }
                button { "Show" }
            }
        }
        @if let Some(note) = &rendered.note { p.hint { (note) } }
        (block(&rendered))
    }
}

/// A value, or its beginning. JSON is highlighted.
pub(super) fn block(Rendered { notation, text, .. }: &Rendered) -> Html {
    let shown = beginning(text, SHOWN_BYTES_MAX);
    html! {
        pre.value tabindex="0" {
            "\n"
            @if text.is_empty() {
                span.hint { "empty" }
            } @else if matches!(notation, Notation::Json | Notation::Protobuf) {
                (json::highlighted(shown))
            } @else {
                (plain(shown))
            }
        }
        @if shown.len() < text.len() { p.hint { "The value is truncated here. Download it to see all of it." } }
    }
}

pub(super) fn difference(before: &[u8], after: &[u8], options: &ViewOptions, types: &MessageTypes) -> Html {
    if before.len().max(after.len()) > COMPARED_BYTES_MAX {
        let sizes = [before, after].map(|value| count(value.len() as u64));
        return html! { p.hint { "Too large to compare: " (sizes[0]) " bytes before, " (sizes[1]) " after." } };
    }
    if before == after {
        return html! { p.hint { "The value is the same." } };
    }
    let [before, after] = [before, after].map(|value| options.render(value, types).text);
    if before == after {
        return html! { p.hint { "Only the formatting differs." } };
    }
    let diff = TextDiff::configure().timeout(COMPARED_FOR).diff_lines(&before[..], &after[..]);
    html! {
        pre.difference tabindex="0" { "\n"
            @for (number, group) in diff.grouped_ops(CONTEXT).iter().enumerate() {
                @if number > 0 { span.gap { "⋯\n" } }
                @for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
                    @let line = change.value().trim_end_matches('\n');
                    @match change.tag() {
                        ChangeTag::Delete => { del { span.sign { "− " } (plain(line)) } "\n" }
                        ChangeTag::Insert => { ins { span.sign { "+ " } (plain(line)) } "\n" }
                        ChangeTag::Equal => { span.sign { "  " } (plain(line)) "\n" }
                    }
                }
            }
        }
    }
}

/// The diff between two versions or, if the key exists on only one side, that version.
pub(super) fn transition(
    before: Option<&[u8]>,
    after: Option<&[u8]>,
    options: &ViewOptions,
    types: &MessageTypes,
) -> Html {
    match (before, after) {
        (Some(before), Some(after)) => difference(before, after, options, types),
        _ => block(&options.render(before.or(after).unwrap_or_default(), types)),
    }
}

/// At most so many bytes of a text, and whole characters.
fn beginning(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_shows_what_went_and_what_came_as_text() {
        let lines = |changed: &str| format!("1\n2\n3\n4\n{changed}\n6\n7\n8\n9\n");
        let (before, after) = (lines("<b>old"), lines("<b>new"));
        let shown = difference(before.as_bytes(), after.as_bytes(), &ViewOptions::default(), &MessageTypes::default())
            .into_string();
        assert!(shown.contains("<del><span class=\"sign\">− </span>&lt;b&gt;old</del>"), "{shown}");
        assert!(shown.contains("<ins><span class=\"sign\">+ </span>&lt;b&gt;new</ins>"), "{shown}");
        assert!(shown.contains('3') && !shown.contains('1') && !shown.contains('9'), "{shown}");
    }
}
