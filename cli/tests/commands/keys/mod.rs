//! Moving keys around at the shell: export, import, ls, cp, mv and edit, the confirmation of deletes, and bench.

mod arguments;
mod bench;
mod counters;
mod editing;
mod files;
mod formats;
mod moving;
mod prefixes;
mod ttls;

use std::process::Output;

use crate::shell::{Server, code_and_message};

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
