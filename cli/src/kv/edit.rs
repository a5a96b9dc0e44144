//! `d-engine kv edit`: a value in the user's editor. An edit that is not stored in the cluster stays in its file.

use std::ffi::OsString;
use std::fs::{OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use clap::Args;
use d_engine_cli_common::signals::{EndSignals, KEYBOARD_SIGNALS};
use d_engine_cli_common::transactions::{Change, commit};
use d_engine_client::Revision;
use d_engine_common::text;
use serde_json::json;
use tempfile::TempDir;

use crate::args::ClientArgs;
use crate::failure::{Failure, UnlessEnded};
use crate::output;

pub(super) const ABOUT: &str = "\
Edit a value in your editor; exits with 3 if the key has changed meanwhile

The editor is $VISUAL, $EDITOR or vi, and is run by the shell, so it can have arguments: `code --wait`. A key that \
does not exist is created. The key keeps its lease or its remaining TTL. If the value cannot be written, your edit is \
kept in a file that only you can read.

Many editors end every file with a newline. If the value had none, one trailing newline is removed; to add one, leave \
two.";

const FILE_NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Args)]
pub(crate) struct EditArgs {
    /// Key to edit
    key: String,
}

pub(super) async fn run(edit: EditArgs, args: &ClientArgs) -> Result<(), Failure> {
    let key = Bytes::from(args.encoding.decode(&edit.key)?);
    let name = args.encoding.encode(&key);
    let editor = editor()?;
    let client = args.client()?;
    let kv = client.get(&key).min_revision(args.min_revision()).await?.kv;
    let (before, revision, lease) =
        kv.map_or((Bytes::new(), Revision(0), None), |kv| (kv.value, kv.mod_revision, kv.lease));
    if before.contains(&0) || std::str::from_utf8(&before).is_err() {
        return Err(Failure::Usage(format!(
            "the value of key {name} is not text: an editor could corrupt it. Use `kv get --raw` and `kv put --file`"
        )));
    }

    let mut signals = EndSignals::listen()?;
    let (directory, file) = private_file(&key, &before).map_err(Failure::io("cannot create a temporary file"))?;
    let written = async {
        run_editor(editor, &file, &mut signals).await?;
        let saved = std::fs::read(&file).map_err(Failure::io(format!("cannot read {}", text::path(&file))))?;
        let (after, note) = without_editor_additions(&before, &saved);
        if after == before {
            return Ok(None);
        }
        if let Some(note) = note {
            output::message(&format!("d-engine: {note}"));
        }
        let mut change = Change::put(key.clone(), Bytes::copy_from_slice(after), lease);
        change.guards.push((key.clone(), revision));
        change.check().map_err(Failure::Usage)?;
        let committed = signals.unless_ended(commit(&client, &[change])).await?;
        committed.map(Some).ok_or_else(|| {
            Failure::ConditionFailed(format!(
                "key {name} was changed or deleted while you were editing it. Outcome: not applied. Compare your edit \
                 with `kv get --raw`, and write it with `kv put --file`"
            ))
        })
    }
    .await;
    if written.is_err() && std::fs::read(&file).is_ok_and(|saved| saved != before) {
        let _ = directory.keep();
        output::message(&format!("d-engine: your edit is kept in {}", text::path(&file)));
    }
    let revision = written?.map(Revision::get);
    let line = revision.map_or("unchanged, nothing written".to_owned(), |at| format!("written at revision {at}"));
    args.output.print(&json!({ "changed": revision.is_some(), "revision": revision }), &line)
}

/// Chooses the editor as git does: a dumb terminal cannot show a visual editor.
fn editor() -> Result<OsString, Failure> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let is_capable = variable("TERM").is_some_and(|terminal| terminal != "dumb");
    let chosen = variable("VISUAL").filter(|_| is_capable).or_else(|| variable("EDITOR"));
    chosen.or_else(|| is_capable.then(|| "vi".into())).ok_or_else(|| {
        Failure::Usage("TERM is dumb or not set, so neither VISUAL nor vi is used. Set EDITOR".to_owned())
    })
}

/// The directory is private too, for the editor's backup and swap files.
fn private_file(key: &[u8], value: &[u8]) -> std::io::Result<(TempDir, PathBuf)> {
    let directory =
        tempfile::Builder::new().prefix("d-engine-").permissions(Permissions::from_mode(0o700)).tempdir()?;
    // The end of the key, so that the editor recognizes `.json` or `.yaml`.
    let safe = key.iter().rev().take_while(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
    let end = &key[key.len() - safe.take(FILE_NAME_BYTES_MAX).count()..];
    let file = directory.path().join(format!("key-{}", String::from_utf8_lossy(end)));
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&file)?.write_all(value)?;
    Ok((directory, file))
}

async fn run_editor(editor: OsString, file: &Path, signals: &mut EndSignals) -> Result<(), Failure> {
    let name = editor.to_string_lossy().into_owned();
    // With a trap, the shell survives a Ctrl-C that the editor handles, and reports the editor's own exit code.
    let mut script = OsString::from("trap : INT QUIT; ");
    script.push(&editor);
    script.push(" \"$@\"");
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(script).arg(editor).arg(file);
    let mut running = tokio::task::spawn_blocking(move || command.status());
    let status = loop {
        tokio::select! {
            biased;
            // Ctrl-C is meant for the editor.
            signal = signals.next() => if !KEYBOARD_SIGNALS.contains(&signal) {
                return Err(Failure::Interrupted { signal });
            },
            ended = &mut running => break ended.map_err(std::io::Error::other).and_then(|status| status),
        }
    };
    match status.map_err(Failure::io("cannot run /bin/sh"))? {
        status if status.success() => Ok(()),
        status => Err(Failure::Stopped(format!("the editor `{name}` failed ({status}). Outcome: not applied"))),
    }
}

/// The saved value without the byte-order mark and the final newline that editors add by themselves, and a note if that
/// newline differs.
fn without_editor_additions<'a>(before: &[u8], saved: &'a [u8]) -> (&'a [u8], Option<&'static str>) {
    let mark = "\u{feff}".as_bytes();
    let saved = saved.strip_prefix(mark).filter(|_| !before.starts_with(mark)).unwrap_or(saved);
    match (before.ends_with(b"\n"), saved.strip_suffix(b"\n")) {
        (false, Some(rest)) => (
            rest.strip_suffix(b"\r").filter(|_| !before.ends_with(b"\r")).unwrap_or(rest),
            Some("removed one trailing newline, because the value had none; to add one, leave two"),
        ),
        (true, None) => (saved, Some("the value no longer ends with a newline")),
        _ => (saved, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_stays_only_if_the_value_had_one() {
        let marked = "\u{feff}42".as_bytes();
        assert_eq!(without_editor_additions(b"41", marked).0, b"42");
        assert_eq!(without_editor_additions("\u{feff}41".as_bytes(), marked).0, marked);
    }
}
