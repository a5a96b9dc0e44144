//! The text format of `kv export` and `kv import`: one `KEY = VALUE` line for each key, and one `|` line for each line
//! of a multi-line value. A line `ttl DURATION` may follow. It is not a comment, so that a release that does not know it
//! rejects the file instead of making the key permanent.
//!
//! An export escapes whatever an editor might change: line ends, invisible characters and spaces at the end of a line.
//! The parser can therefore ignore all of those, and any bytes still round-trip.

use std::collections::BTreeSet;
use std::time::Duration;

use d_engine_common::text::parse_duration;
use d_engine_proto::limits;

use super::document::{Document, FileLocation};
use super::escape::{escape_key, escape_line, escape_value};
use super::json::bracket;
use super::lookalikes;
use crate::encoding::{decode_text, escapes};
use crate::units::format_duration;

/// Begins an export; the prefix follows.
pub(super) const HEADER: &str = "# d-engine export of prefix:";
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
        text += &escape_value(value);
    }
    text + "\n"
}

/// The line that follows the [`entry`] of a key with a TTL.
pub fn ttl(ttl: Duration) -> String {
    format!("  ttl {}\n", format_duration(ttl))
}

/// The comment that stands for a key that is not exported.
pub fn skipped(key: &[u8], reason: &str) -> String {
    format!("# skipped, {reason}: {}\n", escape_key(key))
}

/// Decodes a part of a line, which an export writes with `escape`. Any other escape is probably text, as in `D:\x64`.
fn unescape(line: usize, text: &str, escape: fn(&[u8]) -> String) -> Result<Vec<u8>, String> {
    let bytes = decode_text(text);
    if bytes.len() == text.len() {
        return Ok(bytes);
    }
    let exported = escape(&bytes);
    let exported: BTreeSet<_> = escapes(&exported).collect();
    match escapes(text).find(|found| !exported.contains(found)) {
        Some((_, found)) => Err(foreign_escape(line, found)),
        None => Ok(bytes),
    }
}

fn unescape_value(line: usize, text: &str, escape: fn(&[u8]) -> String) -> Result<Vec<u8>, String> {
    let bytes = unescape(line, text, escape)?;
    if bytes.contains(&b'\n') { Err(foreign_escape(line, r"\x0a")) } else { Ok(bytes) }
}

fn foreign_escape(line: usize, escape: &str) -> String {
    let byte = match escape.to_ascii_lowercase() {
        lower if lower != escape => "write an invisible byte with lower-case digits, and any other as its character",
        lower if lower == r"\x0a" => "begin each line of a multi-line value with `|`",
        _ => "write the character that it stands for",
    };
    format!(
        "line {line} has `{escape}`, which an export would not write there. For these four characters, write `\\x5c{}`. \
         Otherwise, {byte}",
        &escape[1..]
    )
}

/// A key whose value may continue on the next line.
struct Pending {
    line: usize,
    key: Vec<u8>,
    value: Vec<u8>,
    /// The number of `|` lines so far; `None` if the value is on the key's line.
    continued: Option<usize>,
    ttl: Option<Duration>,
}

impl Pending {
    fn add_to(self, document: &mut Document) -> Result<(), String> {
        document.add(FileLocation::Line(self.line), self.key, self.value, self.ttl)
    }
}

/// Parses a file. The error names the line. Unless the user `has_stated` this format, a line outside an export must
/// mean the same in similar formats.
pub(super) fn parse(text: &str, has_stated: bool) -> Result<Document, String> {
    let mut document = Document::default();
    let mut pending: Option<Pending> = None;
    let mut open_export: Option<usize> = None;
    let mut has_end = false;
    let mut bad_line = None;
    let lines = text.lines().flat_map(|line| line.trim_end_matches('\r').split('\r'));
    // Each of several concatenated files may begin with a byte-order mark.
    for (number, line) in (1..).zip(lines.map(|line| line.trim_start_matches('\u{feff}').trim())) {
        // Text that is copied from a web page or a chat may have no-break spaces.
        let comment = if line.starts_with('#') { line.replace('\u{a0}', " ") } else { String::new() };
        if pending.is_none() && bad_line.is_none() && document.prefixes.is_empty() && bracket(line).is_some() {
            return Err(format!("JSON begins on line {number}. Remove the lines around it"));
        } else if let Some(prefix) = comment.strip_prefix(HEADER) {
            if let Some(start) = open_export.replace(number) {
                return Err(truncated(start));
            }
            document.prefixes.push(unescape(number, prefix.trim(), escape_key)?);
        } else if comment == END {
            (open_export, has_end) = (None, true);
        } else if !line.is_empty() && !line.starts_with('#') && bad_line.is_none() {
            // After a bad line, only the end is of interest: truncation would be the real cause.
            let is_known = has_stated || open_export.is_some();
            bad_line = parse_line(number, line, is_known, &mut pending, &mut document).err();
        }
    }
    if let Some(problem) = open_export.map(truncated).or(bad_line) {
        return Err(problem);
    }
    if let Some(done) = pending {
        done.add_to(&mut document)?;
    }
    if !has_end {
        document.incomplete = Some(without_end(&document)?);
    }
    Ok(document)
}

/// Parses a line that is not a comment. `is_known` says that it is certainly in this format.
fn parse_line(
    number: usize,
    line: &str,
    is_known: bool,
    pending: &mut Option<Pending>,
    document: &mut Document,
) -> Result<(), String> {
    if let Some(rest) = line.strip_prefix('|') {
        let Some(Pending { value, continued: Some(count), ttl: None, .. }) = pending else {
            return Err(format!("line {number} begins with `|`, but does not follow a line `KEY =`"));
        };
        if *count > 0 {
            value.push(b'\n');
        }
        *count += 1;
        value.extend(unescape_value(number, rest.strip_prefix([' ', '\u{a0}']).unwrap_or(rest), escape_line)?);
    } else if let Some((key, value)) = line.split_once('=') {
        let (key, value) = (key.trim(), value.trim());
        if !is_known {
            lookalikes::check(number, key, value)?;
        }
        let (key, value) = (unescape(number, key, escape_key)?, unescape_value(number, value, escape_value)?);
        let next = Pending { line: number, key, continued: value.is_empty().then_some(0), value, ttl: None };
        if let Some(done) = pending.replace(next) {
            done.add_to(document)?;
        }
    } else if let Some(duration) = line.strip_prefix("ttl").and_then(|rest| rest.strip_prefix([' ', '\u{a0}'])) {
        if !is_known {
            return Err(format!(
                "line {number} is ambiguous: in a .properties file, it sets the key `ttl`. Pass `--text-format \
                 properties` for such a file, or `--text-format export` if it is the TTL of the key above"
            ));
        }
        let Some(Pending { ttl: ttl @ None, .. }) = pending else {
            return Err(format!("line {number} has a TTL, but does not follow the value of a key"));
        };
        *ttl = Some(parse_ttl(duration).map_err(|problem| format!("line {number} has an invalid TTL: {problem}"))?);
    } else {
        return Err(without_separator(number));
    }
    Ok(())
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let [min, max] = [limits::LEASE_TTL_MS_MIN, limits::LEASE_TTL_MS_MAX].map(Duration::from_millis);
    match parse_duration(text).map_err(|error| error.to_string())? {
        ttl if (min..=max).contains(&ttl) => Ok(ttl),
        _ => Err(format!("it must be between {} and {}", format_duration(min), format_duration(max))),
    }
}

/// Why a file without the line [`END`] may be incomplete. Fails if it has no keys either.
pub(super) fn without_end(document: &Document) -> Result<String, String> {
    match document.entries.is_empty() {
        true => Err("it is empty. If it comes from `kv export`, that command has failed".to_owned()),
        false => Ok(format!("it has no line `{END}`. If it is complete, add that line")),
    }
}

fn truncated(start: usize) -> String {
    format!("the export that begins on line {start} is truncated: the line `{END}` is missing. Export it again")
}

fn without_separator(number: usize) -> String {
    format!(
        "line {number} has no `=`. Write `KEY = VALUE`, begin each line of a multi-line value with `|`, and begin a \
         comment with `#`. For a .properties file, pass `--text-format properties`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Document, String> {
        super::parse(text, false)
    }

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
        let text = format!(
            "{}{}{}{END}",
            header(b"a/"),
            entry(b"a/1", b"x\ny") + &ttl(Duration::from_secs(90)),
            entry(b"a/2", b"z")
        );
        for length in 0..text.len() {
            assert!(parse(&text[..length]).is_err(), "{}", &text[..length]);
        }
        assert_eq!(parse(&text).unwrap().incomplete, None);
    }
}
