//! `d-engine kv get --history`: the changes of a key or a prefix, oldest first.

use std::io::{self, Read, Seek, SeekFrom, Write};

use d_engine_cli_common::review::Scope;
use d_engine_cli_common::units::format_time;
use d_engine_client::{Header, HistoryBegin, HistoryGap, KeyChange, KeyValue, Revision};
use serde::Serialize;
use tempfile::SpooledTempFile;

use crate::args::{ClientArgs, OutputFormat};
use crate::change::{Change, ChangeJson};
use crate::failure::Failure;
use crate::output::{self, BeginJson, HeaderJson};
use crate::table::Table;

/// A longer history waits in a temporary file without a name.
const MEMORY_BYTES_MAX: usize = 8 << 20;

const COLUMNS: [&str; 7] = ["REVISION", "TIME", "AUTHOR", "CHANGE", "KEY", "VERSION", "VALUE"];

/// A change as it is printed: a cell for each of the [`COLUMNS`], or only its JSON.
type Row = Vec<String>;

/// Reverses the pages of a history, which arrive newest first.
struct PageStack {
    file: SpooledTempFile,
    /// Where each page ends in the file.
    ends: Vec<u64>,
}

impl PageStack {
    fn push(&mut self, rows: &[Row]) -> Result<(), Failure> {
        let mut write = || -> io::Result<()> {
            self.file.write_all(&serde_json::to_vec(rows)?)?;
            self.ends.push(self.file.stream_position()?);
            Ok(())
        };
        write().map_err(Failure::io("cannot write the history to a temporary file in TMPDIR"))
    }

    fn pop(&mut self) -> Result<Option<Vec<Row>>, Failure> {
        let Some(end) = self.ends.pop() else { return Ok(None) };
        let start = self.ends.last().copied().unwrap_or_default();
        let mut read = || -> io::Result<Vec<Row>> {
            let mut page = Vec::new();
            self.file.seek(SeekFrom::Start(start))?;
            Read::take(&mut self.file, end - start).read_to_end(&mut page)?;
            Ok(serde_json::from_slice(&page)?)
        };
        read().map(Some).map_err(Failure::io("cannot read the history from its temporary file"))
    }
}

#[derive(Serialize)]
struct KeptChangeJson<'a> {
    #[serde(flatten)]
    change: ChangeJson,
    time: Option<String>,
    author: Option<&'a str>,
    expired: bool,
}

pub(super) async fn show(scope: &Scope, args: &ClientArgs) -> Result<(), Failure> {
    let client = args.client()?;
    let mut pages = client.history_range(scope.range()).min_revision(args.min_revision()).pages();
    let mut stack = PageStack { file: SpooledTempFile::new(MEMORY_BYTES_MAX), ends: Vec::new() };
    let (mut header, mut begin) = (Header::default(), HistoryBegin { revision: Revision(0), time: None });
    let (mut oldest, mut has_times, mut gaps) = (None, false, Vec::new());
    while let Some(mut page) = pages.next().await? {
        (header, begin, gaps) = (page.header, page.begin, page.gaps);
        has_times |= page.changes.iter().any(|change| change.time.is_some());
        stack.push(&page.changes.iter().rev().map(|change| row(change, args)).collect::<Result<Vec<_>, _>>()?)?;
        oldest = page.changes.pop().or(oldest);
    }
    // The version that a key had where its history begins.
    let first = match oldest {
        Some(oldest) => oldest.previous,
        None => {
            let current = client.range(scope.range()).limit(1).min_revision(header.revision).await?.kvs.pop();
            if current.is_none() {
                print_begin(begin, &gaps);
                return Err(super::not_found(scope, args));
            }
            current
        }
    };
    if let (Scope::Key(_), Some(first)) = (scope, first) {
        stack.push(&[row(&put_of(first), args)?])?;
    }
    match (args.output, scope, has_times) {
        (OutputFormat::Json, ..) => return print_json(stack, header, begin),
        (_, Scope::Key(_), false) => print_table(stack, ["REVISION", "CHANGE", "VERSION", "VALUE"]),
        (_, Scope::Key(_), true) => print_table(stack, ["REVISION", "TIME", "AUTHOR", "CHANGE", "VALUE"]),
        (_, Scope::Prefix(_), false) => print_table(stack, ["REVISION", "CHANGE", "KEY", "VALUE"]),
        (_, Scope::Prefix(_), true) => print_table(stack, ["REVISION", "TIME", "AUTHOR", "CHANGE", "KEY", "VALUE"]),
    }?;
    print_begin(begin, &gaps);
    Ok(())
}

/// The change that wrote a version, as far as the version tells.
fn put_of(kv: KeyValue) -> KeyChange {
    let (key, revision) = (kv.key.clone(), kv.mod_revision);
    KeyChange { key, revision, kv: Some(kv), previous: None, time: None, author: None, expired: false }
}

fn row(kept: &KeyChange, args: &ClientArgs) -> Result<Row, Failure> {
    let (change, time, author) = (Change::kept(kept), kept.time.map(format_time), kept.author.as_deref());
    Ok(match args.output {
        OutputFormat::Json => {
            let json = KeptChangeJson { change: change.json(true), time, author, expired: kept.expired };
            vec![output::json_part(&json, 2)?]
        }
        OutputFormat::Table => vec![
            kept.revision.to_string(),
            time.unwrap_or_else(|| "-".to_owned()),
            author.unwrap_or("-").to_owned(),
            if kept.expired { "EXPIRE" } else { change.kind.name() }.to_owned(),
            args.encoding.encode(&kept.key),
            change.kv.map(|kv| kv.version.to_string()).unwrap_or_default(),
            change.kv.map(|kv| args.encoding.encode(&kv.value)).unwrap_or_default(),
        ],
    })
}

fn print_table<const N: usize>(mut stack: PageStack, names: [&str; N]) -> Result<(), Failure> {
    let cells = |mut row: Row| {
        names.map(|name| {
            let cell = row.iter_mut().zip(COLUMNS).find(|(_, column)| *column == name);
            cell.map(|(cell, _)| std::mem::take(cell)).unwrap_or_default()
        })
    };
    let mut table = Table::new(names);
    // A short first page alone would make the columns too narrow for the rest.
    let mut rows = stack.pop()?.unwrap_or_default();
    while let Some(page) = stack.pop()? {
        table.print(rows.drain(..).chain(page).map(cells))?;
    }
    table.print(rows.into_iter().map(cells))?;
    table.finish();
    Ok(())
}

fn print_json(mut stack: PageStack, header: Header, begin: HistoryBegin) -> Result<(), Failure> {
    let header = output::json_part(&HeaderJson::from(header), 1)?;
    let begin = output::json_part(&BeginJson::from(begin), 1)?;
    output::bytes(format!("{{\n  \"header\": {header},\n  \"begin\": {begin},\n  \"history\": [").as_bytes())?;
    let mut separator = "";
    while let Some(rows) = stack.pop()? {
        let text: String = rows
            .iter()
            .flatten()
            .map(|json| format!("{}\n    {json}", std::mem::replace(&mut separator, ",")))
            .collect();
        output::bytes(text.as_bytes())?;
    }
    output::bytes(b"\n  ]\n}\n")
}

fn print_begin(HistoryBegin { revision, time }: HistoryBegin, gaps: &[HistoryGap]) {
    let complete = match revision {
        Revision(0) => "the history is complete".to_owned(),
        _ => format!("the history is complete after revision {revision}"),
    };
    output::message(&match time {
        Some(time) => format!("{complete}, with times from {}", format_time(time)),
        None => format!("{complete}, but compaction shortens it; see `d-engine history keep`"),
    });
    for gap in gaps {
        output::message(&format!(
            "the cluster was restored at {} from a backup of revision {}: any changes in between are lost",
            format_time(gap.before_time),
            gap.after_revision
        ));
    }
}
