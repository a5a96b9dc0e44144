//! Finds the lines that parse as those of an export, but mean something else in a `.properties` or a `.env` file.

use crate::encoding::escapes;

/// Rejects such a line. The key and the value are trimmed, but still escaped. The error shows neither, because these
/// files often hold secrets.
pub(super) fn check(line: usize, key: &str, value: &str) -> Result<(), String> {
    let ambiguous = |cause: &str, remedy: &str| {
        Err(format!(
            "line {line} is ambiguous: {cause}. {remedy}, or pass `--text-format export` to keep it as written"
        ))
    };
    let dotenv = |cause: &str| ambiguous(&format!("in a .env file, {cause}"), "Remove that syntax");
    let properties = |cause: &str| {
        ambiguous(&format!("in a .properties file, {cause}"), "Pass `--text-format properties` for such a file")
    };
    let has_other_backslash = |text: &str| text.matches('\\').count() > escapes(text).count();
    // A value such as `#ff0000` is not a comment.
    let has_comment = value.starts_with("# ") || value.split_whitespace().skip(1).any(|word| word.starts_with('#'));
    match () {
        () if key.starts_with("export ") => dotenv("`export` is not part of the key"),
        () if has_other_backslash(key) || has_other_backslash(value) => properties("a backslash begins an escape"),
        () if key.starts_with('!') => properties("`!` begins a comment"),
        () if key.contains([':', ' ', '\t']) => properties("a colon or a space ends the key"),
        () if value.starts_with(['"', '\'']) => dotenv("quotes are not part of the value"),
        () if has_comment => dotenv("`#` begins a comment"),
        () if value.contains("${") => dotenv("`${` refers to a variable"),
        () => Ok(()),
    }
}
