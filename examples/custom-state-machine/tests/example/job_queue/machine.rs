//! The queue as a replicated state machine.
//!
//! The queue lives in memory. One file survives the process, and is always replaced as a whole: it has the queue
//! together with its position in the log, so that the two always match. After a crash the engine applies again what
//! followed; it keeps those entries in its log until [`durable`](JobQueue::durable) says that the file contains them.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use d_engine::prelude::*;
use d_engine::server::storage::LogPosition;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::queue::{Answer, Queue};

const FILE: &str = "queue.json";

/// A job queue, replicated.
#[derive(Debug)]
pub(crate) struct JobQueue {
    directory: PathBuf,
    /// Locked before the state is read for the file, and until the file is replaced, so that an older state never
    /// replaces a newer one.
    writing: Mutex<()>,
    /// Never locked while waiting for the disk: `apply` needs it, on a thread that others need too.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    queue: Queue,
    applied: AppliedState,
    durable: Option<LogPosition>,
}

/// The file has a checksum, a line feed, and this.
#[derive(Serialize, Deserialize)]
struct Saved {
    queue: Queue,
    /// Term and index of the last entry applied.
    position: Option<(u64, u64)>,
    store_time_ns: u64,
    /// The membership belongs to the engine: it is kept as received, with its position.
    membership: Option<(u64, u64, Vec<u8>)>,
}

impl JobQueue {
    /// Opens the queue in a directory; creates an empty one if there is none.
    ///
    /// # Errors
    /// When the directory cannot be used, or what is in it is damaged.
    pub(crate) fn open(directory: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let directory = directory.into();
        // The application may change its working directory later.
        let directory = std::path::absolute(&directory).map_err(|error| io("resolve", &directory, &error))?;
        std::fs::create_dir_all(&directory).map_err(|error| io("create", &directory, &error))?;
        let state = match std::fs::read(directory.join(FILE)) {
            Ok(content) => restored(&content).map_err(|message| corrupt(&directory, message))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                State { queue: Queue::default(), applied: AppliedState::default(), durable: None }
            }
            Err(error) => return Err(io("read", &directory, &error)),
        };
        Ok(Self { directory, writing: Mutex::new(()), state: Mutex::new(state) })
    }

    /// Replaces the file: writes a new one, makes it durable, then renames it.
    fn replace_file(&self, content: &[u8]) -> std::io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(content)?;
        file.as_file().sync_all()?;
        file.persist(self.directory.join(FILE))?;
        File::open(&self.directory)?.sync_all()
    }
}

impl StateMachine for JobQueue {
    fn state_machine_name(&self) -> &'static str {
        "job-queue"
    }

    fn applied(&self) -> AppliedState {
        self.state.lock().applied.clone()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.state.lock().durable
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let mut state = self.state.lock();
        let State { queue, applied, .. } = &mut *state;
        let answers = match &entry.content {
            EntryContent::Blank => Vec::new(),
            EntryContent::Commands { store_time, commands } => {
                applied.store_time = *store_time;
                // An invalid command gets an answer, the same on every member: it is in the log for good. A command
                // that only newer members know would make the queues differ. So one release learns to apply it, and
                // only the next one proposes it.
                let apply = |command: &Bytes| match serde_json::from_slice(command) {
                    Ok(command) => encoded(&queue.apply(command, store_time.0)),
                    Err(error) => encoded(&Answer::Malformed(error.to_string())),
                };
                commands.iter().map(apply).collect()
            }
            EntryContent::Membership(membership) => {
                applied.membership = Some((entry.position, membership.clone()));
                Vec::new()
            }
        };
        applied.position = Some(entry.position);
        Ok(answers)
    }

    fn query(&self, question: Bytes) -> Result<Bytes, StorageError> {
        Ok(encoded(&match serde_json::from_slice(&question) {
            Ok(question) => self.state.lock().queue.answer(&question),
            Err(error) => Answer::Malformed(error.to_string()),
        }))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        let (content, position) = {
            let state = self.state.lock();
            (saved(&state), state.applied.position)
        };
        self.replace_file(&content).map_err(|error| io("write", &self.directory, &error))?;
        self.state.lock().durable = position;
        Ok(())
    }

    /// Writes the same file into the directory of a snapshot.
    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        let (content, applied) = {
            let state = self.state.lock();
            (saved(&state), state.applied.clone())
        };
        std::fs::write(directory.join(FILE), content).map_err(|error| io("write", directory, &error))?;
        Ok(applied)
    }

    /// Replaces the file by that of the snapshot first, and then the queue in memory.
    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        let content = std::fs::read(directory.join(FILE)).map_err(|error| io("read", directory, &error))?;
        let restored = restored(&content).map_err(|message| corrupt(directory, message))?;
        let _writing = self.writing.lock();
        self.replace_file(&content).map_err(|error| io("write", &self.directory, &error))?;
        *self.state.lock() = restored;
        Ok(())
    }
}

fn encoded(answer: &Answer) -> Bytes {
    // Numbers and texts can always be written as JSON.
    serde_json::to_vec(answer).unwrap_or_default().into()
}

fn saved(state: &State) -> Vec<u8> {
    let plain = |position: &LogPosition| (position.term.get(), position.index.get());
    let saved = Saved {
        queue: state.queue.clone(),
        position: state.applied.position.as_ref().map(plain),
        store_time_ns: state.applied.store_time.as_nanos(),
        membership: state.applied.membership.as_ref().map(|(position, bytes)| {
            let (term, index) = plain(position);
            (term, index, bytes.to_vec())
        }),
    };
    let content = serde_json::to_vec(&saved).unwrap_or_default();
    [format!("{:08x}\n", crc32c::crc32c(&content)).into_bytes(), content].concat()
}

fn restored(content: &[u8]) -> Result<State, String> {
    let (checksum, content) = content.split_at_checked(9).ok_or("the file is truncated")?;
    if checksum != format!("{:08x}\n", crc32c::crc32c(content)).as_bytes() {
        return Err("the checksum does not match".to_owned());
    }
    let saved: Saved = serde_json::from_slice(content).map_err(|error| error.to_string())?;
    let position = |term: u64, index: u64| LogPosition { term: term.into(), index: index.into() };
    let durable = saved.position.map(|(term, index)| position(term, index));
    let applied = AppliedState {
        position: durable,
        store_time: StoreTime::from_nanos(saved.store_time_ns),
        membership: saved.membership.map(|(term, index, bytes)| (position(term, index), bytes.into())),
    };
    Ok(State { queue: saved.queue, applied, durable })
}

fn io(action: &'static str, path: &Path, error: &std::io::Error) -> StorageError {
    StorageError::Io { action, path: path.to_owned(), message: error.to_string() }
}

fn corrupt(directory: &Path, message: String) -> StorageError {
    StorageError::Corrupt { what: "job queue".to_owned(), path: directory.join(FILE), message }
}
