//! A client in a process of its own, `d-engine-puppet`, that follows commands line by line. So a test can do to a
//! client what can only be done to a process, such as stopping it.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};

use d_engine_client::FencingToken;
use rustix::process::Signal;
use tokio::sync::mpsc;

use crate::cluster::process::{bound_to_this_thread, pause, send};
use crate::wait;

/// Lines that were not read yet.
const LINES_MAX: usize = 1024;

/// A running `d-engine-puppet`. Killed on drop.
#[derive(Debug)]
pub struct Puppet {
    child: Child,
    orders: ChildStdin,
    lines: mpsc::Receiver<String>,
}

impl Puppet {
    /// Starts the binary at `program` with a client of these endpoints.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start(program: &Path, endpoints: &[String]) -> Self {
        let mut command = bound_to_this_thread(program);
        command.args(endpoints).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let orders = child.stdin.take().expect("a pipe");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (said, lines) = mpsc::channel(LINES_MAX);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if said.blocking_send(line).is_err() {
                    return;
                }
            }
        });
        Self { child, orders, lines }
    }

    /// Sends a command. It waits in the pipe while the process is stopped.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn order(&mut self, order: &str) {
        writeln!(self.orders, "{order}").and_then(|()| self.orders.flush()).expect("the puppet takes orders");
    }

    /// The next line that it prints.
    ///
    /// # Panics
    /// When it has ended, or prints nothing.
    pub async fn line(&mut self) -> String {
        let line = tokio::time::timeout(wait::TIMEOUT, self.lines.recv()).await;
        line.expect("the puppet says something").expect("the puppet lives")
    }

    /// The next line, which must begin with `what`: the fencing token in it, and the words after that.
    ///
    /// # Panics
    /// When it is another line.
    pub async fn says(&mut self, what: &str) -> (FencingToken, String) {
        let line = self.line().await;
        let mut words = line.splitn(3, ' ');
        assert_eq!(words.next(), Some(what), "{line}");
        let token = words.next().and_then(|token| token.parse().ok());
        (token.expect("a token"), words.next().unwrap_or_default().to_owned())
    }

    /// Sends SIGSTOP, and returns when the process has stopped.
    pub fn pause(&self) {
        pause(&self.child);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        send(&self.child, Signal::CONT);
    }
}

impl Drop for Puppet {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
