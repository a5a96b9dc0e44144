//! The text format of `kv export` and `kv import`: one `KEY = VALUE` line for each key, and one `|` line for each line
//! of a multi-line value.
//!
//! An export escapes whatever an editor might change: line ends, invisible characters and spaces at the end of a line.
//! The parser can therefore ignore all of those, and any bytes still round-trip.

use d_engine_common::text::{look_alike, trim};

use super::document::{Document, FileLocation};
use super::dotenv::DotenvLines;
use super::json::bracket;
use crate::encoding::Encoding;

/// Begins an export; the prefix follows.
const HEADER: &str = "# d-engine export of prefix:";
/// Ends an export. It is written last, so an export without it is truncated.
pub const END: &str = "# end of export";

/// The first line of an export.
pub fn header(prefix: &[u8]) -> String {
    format!("{}\n", format!("{HEADER} {}", escape_key(prefix)).trim_end())
}

/// The lines of one key.
pub fn entry(key: &[u8], value: &[u8]) -> String {
    let mut text = format!("{} =", escape_key(key));
    if value.contains(&b'\n') {
        for line in value.split(|byte| *byte == b'\n') {
            text += if line.is_empty() { "\n  |" } else { "\n  | " };
            text += &escape_line(line);
        }
    } else if !value.is_empty() {
        text += " ";
        text += &escape_first(escape_line(value), &[' ']);
    }
    text + "\n"
}

/// A key as it is written in a file.
pub fn escape_key(key: &[u8]) -> String {
    escape_first(escape_line(key).replace('=', "\\x3d"), &[' ', '#', '|'])
}

fn escape_line(bytes: &[u8]) -> String {
    let text = Encoding::Text.encode(bytes);
    match text.strip_suffix(' ') {
        Some(rest) => format!("{rest}\\x20"),
        None => text,
    }
}

fn escape_first(text: String, special: &[char]) -> String {
    match text.strip_prefix(special) {
        Some(rest) => format!("\\x{:02x}{rest}", text.as_bytes()[0]),
        None => text,
    }
}

fn unescape(text: &str) -> Vec<u8> {
    // Any text is valid in this encoding.
    Encoding::Text.decode(text).unwrap_or_default()
}

/// A key whose value may continue on the next line.
struct Pending {
    line: usize,
    key: Vec<u8>,
    value: Vec<u8>,
    /// The number of `|` lines so far; `None` if the value is on the key's line.
    continued: Option<usize>,
}

/// Parses a file. The error names the line.
pub(super) fn parse(text: &str) -> Result<Document, String> {
    let mut document = Document::default();
    let mut pending: Option<Pending> = None;
    let mut open_export: Option<usize> = None;
    let mut has_end = false;
    let mut bad_line = None;
    let mut dotenv = DotenvLines::default();
    let lines = text.lines().flat_map(|line| line.trim_end_matches('\r').split('\r'));
    for (number, line) in (1..).zip(lines.map(trim)) {
        // Text that is copied from a web page or a chat may have no-break spaces.
        let comment = if line.starts_with('#') { line.replace('\u{a0}', " ") } else { String::new() };
        if pending.is_none() && document.prefixes.is_empty() && bracket(line).is_some() {
            return Err(format!("JSON begins on line {number}. Remove the lines around it"));
        } else if let Some(prefix) = comment.strip_prefix(HEADER) {
            if let Some(start) = open_export.replace(number) {
                return Err(truncated(start));
            }
            document.prefixes.push(unescape(trim(prefix)));
        } else if comment == END {
            (open_export, has_end) = (None, true);
        } else if line.is_empty() || line.starts_with('#') || bad_line.is_some() {
            // After a bad line, only the end is of interest: truncation would be the real cause.
        } else if let Some(rest) = line.strip_prefix('|') {
            let Some(Pending { value, continued: Some(count), .. }) = &mut pending else {
                bad_line = Some(format!("line {number} begins with `|`, but does not follow a line `KEY =`"));
                continue;
            };
            if *count > 0 {
                value.push(b'\n');
            }
            *count += 1;
            value.extend(unescape(rest.strip_prefix([' ', '\u{a0}']).unwrap_or(rest)));
        } else if let Some((key, value)) = line.split_once('=') {
            // In an export, quotes and `#` come from the stored value.
            if open_export.is_none() {
                dotenv.check(number, trim(key), trim(value));
            }
            let (key, value) = (unescape(trim(key)), unescape(trim(value)));
            let next = Pending { line: number, key, continued: value.is_empty().then_some(0), value };
            if let Some(done) = pending.replace(next) {
                document.add(FileLocation::Line(done.line), done.key, done.value)?;
            }
        } else {
            bad_line = Some(without_separator(number, line));
        }
    }
    if let Some(problem) = open_export.map(truncated).or(bad_line) {
        return Err(problem);
    }
    if let Some(done) = pending {
        document.add(FileLocation::Line(done.line), done.key, done.value)?;
    }
    if !has_end {
        if document.entries.is_empty() {
            return Err("it is empty. If it comes from `kv export`, that command has failed".to_owned());
        }
        document.incomplete = Some(format!("it has no line `{END}`. If it is complete, add that line"));
    }
    document.warnings.extend(dotenv.into_warnings());
    Ok(document)
}

fn truncated(start: usize) -> String {
    format!("the export that begins on line {start} is truncated: the line `{END}` is missing. Export it again")
}

fn without_separator(number: usize, line: &str) -> String {
    let instead = line.chars().filter_map(look_alike).find(|(_, meant)| *meant == Some('='));
    match instead {
        Some((name, _)) => format!("line {number} has {name} instead of `=`"),
        None => format!(
            "line {number} has no `=`. Write `KEY = VALUE`, begin each line of a multi-line value with `|`, and begin \
             a comment with `#`"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let entries = parse(text).unwrap().entries;
        entries.into_iter().map(|(key, entry)| (key.to_vec(), entry.value.to_vec())).collect()
    }

    #[test]
    fn any_bytes_round_trip_even_through_an_editor() {
        let seed = 61;
        let mut rng = fastrand::Rng::with_seed(seed);
        let pieces = [" ", "=", "#", "|", "\n", "\r", "\t", "\\", "x", "2", "0", "\0", "é", "\u{a0}", "\u{feff}", END];
        let mut word = |shortest: usize| -> Vec<u8> {
            let piece = |at: usize| pieces.get(at).map_or(&b"\xff"[..], |piece| piece.as_bytes());
            (0..rng.usize(shortest..7)).flat_map(|_| piece(rng.usize(..=pieces.len())).to_vec()).collect()
        };
        for _ in 0..5000 {
            let (key, value) = (word(1), word(0));
            let text = format!("{}{}{END}\n", header(&key), entry(&key, &value));
            for saved in [text.replace('\n', " \r\n\r\n"), text.replace('\n', "\r"), text] {
                assert_eq!(pairs(&saved), [(key.clone(), value.clone())], "seed {seed}: {saved}");
                assert_eq!(parse(&saved).unwrap().prefixes, std::slice::from_ref(&key));
            }
        }
    }

    #[test]
    fn an_export_cut_at_any_byte_is_never_complete() {
        let text = format!("{}{}{}{END}", header(b"a/"), entry(b"a/1", b"x\ny"), entry(b"a/2", b"z"));
        for length in 0..text.len() {
            assert!(parse(&text[..length]).is_err(), "{}", &text[..length]);
        }
        assert_eq!(parse(&text).unwrap().incomplete, None);
    }
}
