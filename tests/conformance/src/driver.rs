//! A driver: the process of one language. It receives commands as JSON lines, and answers each by its id.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use d_engine_client::{ErrorCause, ErrorKind};
use d_engine_tests::cluster::process::bound_to_this_thread;
use d_engine_tests::wait;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

/// Lines that the driver has not taken yet.
const LINES_MAX: usize = 4096;

/// What a driver answers: the answer, or `{"error": {code, cause, outcome, revision, permission_denied, message}}`.
pub type Answer = Value;

/// See the module's description. Killed on drop.
#[derive(Debug)]
pub struct Driver {
    child: Child,
    lines: SyncSender<String>,
    waiting: Waiting,
    /// The lines of its standard error, since it was last taken.
    log: Arc<Mutex<Vec<String>>>,
    last: u64,
}

/// The drivers of one language. Each serves one scenario after the other, as some take long to start.
#[derive(Debug)]
pub struct Drivers {
    command: Vec<String>,
    free: Mutex<Vec<Driver>>,
}

impl Drivers {
    /// Drivers that are started by this command.
    #[must_use]
    pub fn new(command: Vec<String>) -> Self {
        Self { command, free: Mutex::default() }
    }

    /// Returns a driver that is not in use.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn take(&self) -> Result<Driver, String> {
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let free = free.inspect(|driver| driver.log().clear());
        free.map_or_else(|| Driver::start(&self.command), Ok)
    }

    /// Takes back a driver that has nothing open.
    pub fn give_back(&self, driver: Driver) {
        self.free.lock().unwrap_or_else(PoisonError::into_inner).push(driver);
    }
}

type Waiting = Arc<Mutex<HashMap<u64, oneshot::Sender<Value>>>>;

/// The answer to one line, once it arrives.
#[derive(Debug)]
pub struct Pending {
    /// The id of the line.
    pub id: u64,
    answer: oneshot::Receiver<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    id: u64,
    #[serde(default)]
    answer: Option<Value>,
    #[serde(default)]
    error: Option<Failure>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Failure {
    code: i32,
    outcome: i32,
    revision: u64,
    /// A driver may leave it out of errors that no server sent.
    #[serde(default)]
    permission_denied: bool,
    #[serde(default)]
    retryable: bool,
    #[serde(default)]
    cause: i32,
    message: String,
}

impl Driver {
    /// Starts a program with these arguments.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(command: &[String]) -> Result<Self, String> {
        let (program, arguments) = command.split_first().ok_or("no command")?;
        let mut process = bound_to_this_thread(&PathBuf::from(program));
        process.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = process.spawn().map_err(|error| format!("cannot start {program}: {error}"))?;
        let (Some(mut input), Some(output), Some(errors)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err("a driver has pipes".to_owned());
        };
        let (lines, to_write) = sync_channel::<String>(LINES_MAX);
        std::thread::spawn(move || {
            for line in to_write {
                if input.write_all(line.as_bytes()).and_then(|()| input.flush()).is_err() {
                    return;
                }
            }
        });
        let waiting = Waiting::default();
        let answers = Arc::clone(&waiting);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let (id, answer) = read(&line);
                if let Some(caller) = lock(&answers).remove(&id) {
                    let _ = caller.send(answer);
                }
            }
            // Ends the wait of all callers without an answer.
            lock(&answers).clear();
        });
        let log = Arc::<Mutex<Vec<String>>>::default();
        let logged = Arc::clone(&log);
        std::thread::spawn(move || {
            for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
                // It may also tell why the driver has crashed.
                let line = String::from_utf8_lossy(&line).into_owned();
                let _ = writeln!(std::io::stderr(), "{line}");
                logged.lock().unwrap_or_else(PoisonError::into_inner).push(line);
            }
        });
        Ok(Self { child, lines, waiting, log, last: 0 })
    }

    /// What the driver has written to standard error during this scenario.
    pub fn log(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a line to the driver; its answer is awaited later.
    ///
    /// # Errors
    /// When the driver has ended, or accepts no lines.
    pub fn say(&mut self, does: &str, client: &str, timeout_ms: u64, with: &Value) -> Result<Pending, String> {
        self.last += 1;
        let pending = self.expect_answer(self.last);
        let line = json!({ "id": self.last, "do": does, "client": client, "timeout_ms": timeout_ms, "with": with });
        self.lines.try_send(format!("{line}\n")).map_err(|_| "the driver takes no more lines".to_owned())?;
        Ok(pending)
    }

    /// Expects an answer without a line: a parent whose child has ended answers with the id 0.
    #[must_use]
    pub fn expect_answer(&self, id: u64) -> Pending {
        let (caller, answer) = oneshot::channel();
        lock(&self.waiting).insert(id, caller);
        Pending { id, answer }
    }

    /// Waits for the process to end by itself.
    ///
    /// # Errors
    /// When it does not.
    pub async fn ended(&mut self) -> Result<ExitStatus, String> {
        let child = &mut self.child;
        let ended = async {
            loop {
                if let Ok(Some(status)) = child.try_wait() {
                    return status;
                }
                wait::pass(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(wait::TIMEOUT, ended).await.map_err(|_| "the driver does not end".to_owned())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Pending {
    /// Waits for the answer.
    ///
    /// # Errors
    /// When the driver ends without an answer, or stays silent for longer than anything may take.
    pub async fn answer(self) -> Result<Answer, String> {
        match tokio::time::timeout(wait::TIMEOUT, self.answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err("the driver ended without an answer".to_owned()),
            Err(_) => Err(format!("the driver gave no answer in {:?}", wait::TIMEOUT)),
        }
    }
}

fn lock(waiting: &Waiting) -> std::sync::MutexGuard<'_, HashMap<u64, oneshot::Sender<Value>>> {
    waiting.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The id and the answer in a line. An unreadable line becomes an answer that no scenario expects.
fn read(line: &str) -> (u64, Value) {
    match serde_json::from_str::<Line>(line) {
        Ok(Line { id, answer: Some(answer), error: None }) => (id, answer),
        Ok(Line { id, answer: None, error: Some(failure) }) => (id, json!({ "error": named(&failure) })),
        Ok(Line { id, .. }) => (id, json!({ "malformed": line })),
        Err(error) => {
            let id = serde_json::from_str::<Value>(line).ok().and_then(|line| line["id"].as_u64());
            (id.unwrap_or(u64::MAX), json!({ "malformed": format!("{error}: {line}") }))
        }
    }
}

/// Translates the numbers in an error into the words of the vocabulary.
fn named(failure: &Failure) -> Value {
    let outcome = match failure.outcome {
        1 => "NotApplied",
        2 => "Applied",
        3 => "Unknown",
        _ => "none",
    };
    json!({
        "code": ErrorKind::from_number(failure.code).map_or_else(|| Value::from(failure.code), |kind| kind.name().into()),
        "cause": ErrorCause::from_number(failure.cause).map(ErrorCause::name),
        "outcome": outcome,
        "revision": failure.revision,
        "permission_denied": failure.permission_denied,
        "retryable": failure.retryable,
        "message": failure.message,
    })
}
