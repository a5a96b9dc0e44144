//! Moving keys around at the shell: export, import, ls, cp, mv and edit, the confirmation of deletes, and bench.

mod arguments;
mod bench;
mod counters;
mod editing;
mod files;
mod formats;
mod history;
mod moving;
mod prefixes;
mod review;
mod ttls;

use std::process::{Command, Output};

use crate::shell::{LONG_TIMEOUT, PROGRAM, Server, code_and_message, output_of};

impl Server {
    /// Starts a server and imports these lines.
    fn with(lines: &str) -> Self {
        let server = Self::start();
        server.imported(&[], lines);
        server
    }

    fn import(&self, options: &[&str], file: impl AsRef<[u8]>) -> Output {
        self.run_with_input(&[&["kv", "import"], options].concat(), file.as_ref())
    }

    /// The output of a successful import.
    fn imported(&self, options: &[&str], file: impl AsRef<[u8]>) -> String {
        let output = self.import(options, file);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// All keys and values, as the lines of an export without TTLs.
    fn content(&self) -> String {
        let export = self.text(&["kv", "export", "--include-leased"]);
        export.split_inclusive('\n').filter(|line| !line.starts_with('#') && !line.starts_with("  ttl ")).collect()
    }

    fn value(&self, key: &str) -> String {
        self.text(&["kv", "get", key, "--raw"])
    }

    fn lease_of(&self, key: &str) -> Option<u64> {
        self.json(&["kv", "get", key])["kv"]["lease"].as_u64()
    }
}

fn assert_rejected(server: &Server, options: &[&str], file: &str, cause: &str) {
    let before = server.content();
    let (code, message) = code_and_message(server.import(options, file));
    assert!(code == 2 && message.contains(cause), "{cause}: {code} {message}");
    assert_eq!(server.content(), before);
}

/// The lines of this many keys, in byte order.
fn numbered(prefix: &str, count: usize, value: &str) -> String {
    (0..count).map(|number| format!("{prefix}{number:05} = {value}\n")).collect()
}

/// Runs a command on a terminal, types a line, and returns what the terminal shows.
fn on_terminal(server: &Server, arguments: &str, typed: &str) -> String {
    shell_on_terminal(server, &format!("exec '{PROGRAM}' {LONG_TIMEOUT} {arguments}"), typed)
}

fn shell_on_terminal(server: &Server, commands: &str, typed: &str) -> String {
    let mut script = Command::new("script");
    script.args(["--quiet", "--command", commands, "/dev/null"]);
    script.env("D_ENGINE_ENDPOINTS", &server.address);
    String::from_utf8(output_of(&mut script, typed.as_bytes()).stdout).unwrap()
}
