//! Reads the files that arguments name. `-` is standard input.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use d_engine_common::text;
use d_engine_proto::limits;

use crate::failure::Failure;

/// The text of a file that a person may have edited.
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    read_text_within(path, u64::MAX)
}

/// As [`read_text`], for a file that describes one request.
pub(crate) fn read_text_within(path: &Path, bytes_max: u64) -> Result<String, Failure> {
    text::decode(&read_input(path, bytes_max)?)
        .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", input_name(path))))
}

/// The content of a file. It may be endless, so reading stops beyond `bytes_max`, which no
/// request could carry.
pub(crate) fn read_input(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    let (mut bytes, limit, name) = (Vec::new(), bytes_max.saturating_add(1), input_name(path));
    if path == Path::new("-") {
        std::io::stdin().take(limit).read_to_end(&mut bytes).map_err(Failure::io("cannot read standard input"))?;
    } else {
        let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
        read.map_err(|error| Failure::Usage(format!("cannot read {name}: {error}")))?;
    }
    if bytes.len() as u64 > bytes_max {
        return Err(Failure::Stopped(format!(
            "{name} does not fit in a request of {} bytes (request_bytes_max). Outcome: not applied. Split it into \
             several writes",
            limits::REQUEST_BYTES_MAX
        )));
    }
    Ok(bytes)
}

pub(crate) fn input_name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { text::path(path) }
}
