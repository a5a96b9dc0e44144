//! Reads passwords from a terminal or a file. No error shows a password.

use std::path::Path;

use console::Term;
use d_engine_common::text;
use d_engine_proto::limits;

use crate::failure::Failure;
use crate::input::{input_name, read_text};

/// Prompts for a password without echoing it. `option` is the flag to suggest if there is no terminal.
pub(crate) fn ask(prompt: &str, option: &str) -> Result<String, Failure> {
    let terminal = Term::stderr();
    if !terminal.is_term() {
        let problem = "a password is required, and there is no terminal to prompt for it";
        return Err(Failure::Usage(format!("{problem}: pass a file that contains it as {option}")));
    }
    let typed = terminal.write_str(&format!("{prompt}: ")).and_then(|()| terminal.read_secure_line());
    typed.map_err(Failure::io("cannot read the password"))
}

/// Reads a file whose only line is a password; `-` is standard input. The file may be UTF-8, or UTF-16 with a
/// byte-order mark. That mark and trailing line ends are ignored.
pub(crate) fn read_file(path: &Path) -> Result<String, Failure> {
    let content = read_text(path)?;
    let password = content.trim_end_matches(['\r', '\n']);
    if password.contains(['\r', '\n']) {
        let source = input_name(path);
        return Err(Failure::Usage(format!(
            "{source} has more than one line, but must contain only the password. Remove the other lines"
        )));
    }
    Ok(password.to_owned())
}

/// Checks that a cluster can store this password. The error continues a sentence that begins with "the password".
pub(crate) fn check(password: &str) -> Result<(), String> {
    match password.len() as u64 {
        0 => Err("is empty".to_owned()),
        bytes if bytes > limits::PASSWORD_BYTES_MAX => {
            Err(format!("has {bytes} bytes, but the limit is {} (password_bytes_max)", limits::PASSWORD_BYTES_MAX))
        }
        _ => Ok(()),
    }
}

/// Whether a password begins or ends with a space or an invisible character, which is usually a mistake.
pub(crate) fn is_padded(password: &str) -> bool {
    password.trim_matches(|character| character == ' ' || text::is_unseen(character)) != password
}
