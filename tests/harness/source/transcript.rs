//! Runs the sessions that are shown in documents.
//!
//! A block fenced as `console` holds commands, each after `$ `, and what they print. `...` stands for any text within a
//! line; on a line of its own, for any number of lines. The blocks of a document are one session in one shell.
//!
//! Two kinds of HTML comment hold what only the test needs, so that the reader does not see it:
//!
//! - The lines between `<!-- test` and `-->` are part of the session, and are written like those of a block.
//! - `<!-- terminal NAME -->` runs the next command in the background, where the reader uses another terminal. The
//!   session continues once the command has printed the lines shown. `$NAME` is its process ID, and the file `NAME.out`
//!   has all of its output.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::network;
use crate::cluster::process::{bound_to_this_thread, d_engine};

/// A command of a session and its expected output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The command, possibly of several lines.
    pub command: String,
    /// The lines it prints.
    pub expected: Vec<String>,
}

impl Exchange {
    /// Makes the command run in the background, and print what it has written once that is as long as the shown output.
    fn move_to_terminal(&mut self, name: &str) {
        let lines = self.expected.iter().filter(|line| *line != "...").count();
        self.command = format!(
            ": >{name}.out; {} >>{name}.out 2>&1 & {name}=$!\n\
             while [ $(wc -l <{name}.out) -lt {lines} ] && kill -0 ${name} 2>/dev/null; do sleep 0.1; done\n\
             cat {name}.out",
            self.command
        );
    }
}

/// The session of a document.
#[must_use]
pub fn session(document: &str) -> Vec<Exchange> {
    let mut exchanges = Vec::new();
    let mut terminal = None;
    let mut lines = document.lines();
    while let Some(line) = lines.next() {
        let end = match line.trim_start() {
            "```console" => "```",
            "<!-- test" => "-->",
            other => {
                terminal = other.strip_prefix("<!-- terminal ").and_then(|rest| rest.strip_suffix(" -->")).or(terminal);
                continue;
            }
        };
        let mut block = exchanges_of(lines.by_ref().take_while(|line| line.trim() != end));
        if let (Some(name), Some(first)) = (terminal.take(), block.first_mut()) {
            first.move_to_terminal(name);
        }
        exchanges.append(&mut block);
    }
    exchanges
}

fn exchanges_of<'a>(block: impl Iterator<Item = &'a str>) -> Vec<Exchange> {
    let mut exchanges: Vec<Exchange> = Vec::new();
    let mut continued = false;
    for line in block {
        if let Some(command) = line.strip_prefix("$ ") {
            exchanges.push(Exchange { command: command.to_owned(), expected: Vec::new() });
        } else if let Some(last) = exchanges.last_mut() {
            if continued {
                last.command.push('\n');
                last.command.push_str(line);
            } else {
                last.expected.push(line.trim_end().to_owned());
            }
        }
        continued = line.ends_with('\\') && exchanges.last().is_some_and(|last| last.expected.is_empty());
    }
    exchanges
}

/// Runs a session in `directory`, with `d-engine` on the path, and returns the differences from what it shows.
///
/// The shell gets namespaces of its own where the system allows them, so that ports are free and no process outlives
/// it. Elsewhere, as in a container, sessions take turns.
///
/// # Panics
/// When the shell cannot be started.
#[must_use]
pub fn run(session: &[Exchange], directory: &Path) -> Vec<String> {
    const MARK: &str = "--8<-- ";
    let mut script = String::from("exec 2>&1\ntrap 'kill $(jobs -p) 2>/dev/null; wait' EXIT\n");
    // A command may follow the start of its server at once, which on a loaded machine takes longer than the default
    // timeout. A command's own `--timeout` overrides this one.
    script.push_str("shopt -s expand_aliases\nalias d-engine='d-engine --timeout 30s'\n");
    for exchange in session {
        script.push_str(&format!("echo; echo '{MARK}'\n{}\n", exchange.command));
    }
    script.push_str(&format!("echo; echo '{MARK}'\n"));
    let script_file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(script_file.path(), script).expect("the script can be written");

    let turn = std::fs::File::create(std::env::temp_dir().join("d-engine-sessions.lock")).expect("a file to lock");
    let mut shell = match network::namespaces() {
        Ok(flags) => {
            let mut shell = bound_to_this_thread(Path::new("unshare"));
            shell.args(flags).args(["--pid", "--fork", "--kill-child", "--"]);
            // Some programs look for their processes there; without this they would find those of others.
            shell.args(["sh", "-c", "mount -t proc proc /proc; ip link set lo up && exec bash \"$0\""]);
            shell
        }
        Err(_) => {
            turn.lock().expect("whoever has the turn ends");
            bound_to_this_thread(Path::new("bash"))
        }
    };
    // With the default lease, a loaded machine can be without a leader for long. `--dev` would only warn of the variable.
    if !session.iter().any(|exchange| exchange.command.contains("--dev")) {
        shell.env("D_ENGINE__RAFT__READ_CONSISTENCY__LEASE_DURATION_MS", "1000");
    }
    let binaries = d_engine().parent().expect("a file lies somewhere").to_owned();
    let path = std::env::var("PATH").unwrap_or_default();
    let output = shell
        .arg(script_file.path())
        .current_dir(directory)
        .env("PATH", format!("{}:{path}", binaries.display()))
        .env("D_ENGINE", d_engine())
        .env("BINARIES", &binaries)
        .env("COLUMNS", "120")
        .env_remove("MAKEFLAGS")
        .env_remove("MAKELEVEL")
        .stdin(Stdio::null())
        .output()
        .expect("a shell starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let parts: Vec<&str> = text.split(&format!("{MARK}\n")).skip(1).collect();
    let mut differences = Vec::new();
    for (index, exchange) in session.iter().enumerate() {
        let part = parts.get(index).copied().unwrap_or("(the session ended before this command)");
        let found: Vec<&str> = part.trim_end().lines().map(str::trim_end).collect();
        let expected: Vec<&str> = exchange.expected.iter().map(String::as_str).collect();
        let expected = trimmed(&expected);
        if !matches_lines(expected, &found) {
            differences.push(format!(
                "$ {}\n  shown:\n    {}\n  printed:\n    {}",
                exchange.command,
                expected.join("\n    "),
                found.join("\n    ")
            ));
        }
    }
    differences
}

/// Runs the session of an example's README in a copy of its Makefile and configuration, and returns the folder that
/// contains the copy, `example`.
///
/// # Panics
/// When the output differs.
#[must_use]
pub fn run_readme(example: &Path) -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // PostgreSQL runs as another user.
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).expect("our own directory");
    let copy = directory.path().join("example");
    std::fs::create_dir(&copy).expect("an empty directory");
    let parts = [("Makefile", &copy), ("config", &copy), ("../common.mk", &directory.path().to_owned())];
    for (part, to) in parts {
        let copied = Command::new("cp").arg("-r").arg(example.join(part)).arg(to).status();
        assert!(copied.expect("cp runs").success());
    }
    let session = session(&std::fs::read_to_string(example.join("README.md")).expect("the example has a README"));
    assert!(session.len() > 3, "the README shows a session");
    let differences = run(&session, &copy);
    assert!(differences.is_empty(), "the README shows what is not so:\n{}", differences.join("\n"));
    directory
}

fn trimmed<'a, 'b>(lines: &'a [&'b str]) -> &'a [&'b str] {
    let end = lines.iter().rposition(|line| !line.is_empty()).map_or(0, |last| last + 1);
    &lines[..end]
}

fn matches_lines(expected: &[&str], found: &[&str]) -> bool {
    match expected.split_first() {
        None => found.is_empty(),
        Some((&"...", rest)) => (0..=found.len()).any(|skipped| matches_lines(rest, &found[skipped..])),
        Some((first, rest)) => {
            found.split_first().is_some_and(|(line, others)| matches_line(first, line) && matches_lines(rest, others))
        }
    }
}

fn matches_line(expected: &str, found: &str) -> bool {
    match expected.split_once("...") {
        None => expected == found,
        Some((before, after)) => found.strip_prefix(before).is_some_and(|rest| {
            rest.char_indices().map(|(at, _)| at).chain([rest.len()]).any(|at| matches_line(after, &rest[at..]))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange(command: &str, expected: &[&str]) -> Exchange {
        Exchange { command: command.to_owned(), expected: expected.iter().map(|line| (*line).to_owned()).collect() }
    }

    #[test]
    fn a_session_is_read_from_all_blocks() {
        let text = "a\n```console\n$ one \\\n    two\nprinted\n$ three\n```\n```sh\nfour\n```\n```console\n$ five\n6\n7\n```\n";
        assert_eq!(
            session(text),
            [exchange("one \\\n    two", &["printed"]), exchange("three", &[]), exchange("five", &["6", "7"])]
        );
    }

    #[test]
    fn a_test_comment_is_part_of_the_session_and_other_comments_are_not() {
        let text = "```console\n$ one\n```\n<!-- test\n$ two\n2\n-->\n<!--\n$ no\n-->\n```console\n$ three\n```\n";
        assert_eq!(session(text), [exchange("one", &[]), exchange("two", &["2"]), exchange("three", &[])]);
    }

    #[test]
    fn a_terminal_comment_moves_only_the_next_command_to_the_background() {
        let text = "<!-- terminal other -->\n\n```console\n$ one\n1\n...\n$ two\n```\n```console\n$ three\n```\n";
        let found = session(text);
        assert!(found[0].command.contains("one >>other.out 2>&1 & other=$!\n"), "{found:?}");
        assert!(found[0].command.contains("-lt 1 ]"), "{found:?}");
        assert_eq!(found[0].expected, ["1", "..."]);
        assert_eq!(found[1..], [exchange("two", &[]), exchange("three", &[])]);
    }

    #[test]
    fn dots_stand_for_what_varies_and_nothing_else_does() {
        assert!(matches_lines(&["a ... c"], &["a b c"]));
        assert!(!matches_lines(&["a ... c"], &["a b"]));
        assert!(matches_lines(&["...", "end"], &["a", "b", "end"]));
        assert!(!matches_lines(&["...", "end"], &["a", "b"]));
        assert!(!matches_lines(&["a"], &["a", "b"]));
        assert!(!matches_lines(&["a", "b"], &["a"]));
        assert!(matches_lines(&[], &[]));
    }
}
