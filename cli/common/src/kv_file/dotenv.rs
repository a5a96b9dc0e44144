//! Warnings for `.env` files, which parse as the text format although their quotes and comments mean nothing in it.

use std::collections::BTreeMap;

/// The number of lines that one warning names.
const NAMED_LINES_MAX: usize = 10;

const QUOTES: &str = "quotes are imported as part of the value. Remove them, or write the first as \\x22 or \\x27";
const COMMENT: &str =
    "a trailing comment is imported as part of the value. Move it to its own line, or write `#` as \\x23";
const EXPORT: &str = "`export` is imported as part of the key. Remove it, or write the space after it as \\x20";

/// The lines that would mean something else in a `.env` file.
#[derive(Default)]
pub(super) struct DotenvLines {
    by_problem: BTreeMap<&'static str, Vec<usize>>,
}

impl DotenvLines {
    /// Takes the key and the value trimmed but still escaped, so that an escape silences the warning.
    pub(super) fn check(&mut self, line: usize, key: &str, value: &str) {
        // A value such as `#ff0000` is not a comment.
        let has_comment = value.starts_with("# ") || value.split_whitespace().skip(1).any(|word| word.starts_with('#'));
        let checks =
            [(QUOTES, value.starts_with(['"', '\''])), (COMMENT, has_comment), (EXPORT, key.starts_with("export "))];
        for (problem, _) in checks.into_iter().filter(|(_, found)| *found) {
            self.by_problem.entry(problem).or_default().push(line);
        }
    }

    /// One warning for each kind of problem. None shows a value, because `.env` files often hold secrets.
    pub(super) fn into_warnings(self) -> impl Iterator<Item = String> {
        self.by_problem.into_iter().map(|(problem, lines)| {
            let named = lines.iter().take(NAMED_LINES_MAX).map(usize::to_string).collect::<Vec<_>>().join(", ");
            let location = match lines.len() {
                1 => format!("line {named}"),
                count if count > NAMED_LINES_MAX => format!("lines {named} and {} more", count - NAMED_LINES_MAX),
                _ => format!("lines {named}"),
            };
            format!("{location}: unlike in a .env file, {problem}")
        })
    }
}
