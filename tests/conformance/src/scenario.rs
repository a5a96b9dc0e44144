//! The format of the scenarios in `spec/`. Unknown fields are errors: a misread scenario would test nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::operations;

/// The version of the format.
pub const SCHEMA: u32 = 1;

/// The families, in the order of the report. Each is a file in `spec/`.
pub const FAMILIES: [&str; 26] = [
    "edge_values",
    "kv",
    "consistency",
    "discovery",
    "retries",
    "sessions",
    "watch",
    "history",
    "lease",
    "counter",
    "updates",
    "semaphore",
    "once",
    "holds",
    "registration",
    "inspection",
    "trace",
    "deadlines",
    "errors",
    "lifecycle",
    "closing",
    "lead",
    "defaults",
    "warnings",
    "backpressure",
    "tls",
];

/// The kind of cluster that a scenario runs on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Three nodes.
    #[default]
    Three,
    /// One node with low limits.
    Narrow,
    /// One node whose storage quota is exceeded.
    Full,
    /// One node with TLS, which requires client certificates.
    Tls,
    /// One node with authentication, which can be restored from a backup.
    Users,
}

/// A scenario, ready to run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The file it is in.
    pub family: String,
    /// A sentence that says what it tests.
    pub name: String,
    /// The cluster it runs on.
    pub cluster: Kind,
    /// Whether keys are sent as written here, instead of below the scenario's own prefix.
    pub bare: bool,
    /// The steps, in their order.
    pub steps: Vec<Step>,
    /// All keys at the end; not checked if missing.
    pub ends: Option<Map<String, Value>>,
}

/// One step.
#[derive(Clone, Debug)]
pub struct Step {
    /// What is done.
    pub act: Act,
    /// The client of the driver that does it.
    pub client: String,
    /// Timeout of a call; 0 means the client's.
    pub timeout_ms: u64,
    /// The name by which the answer is awaited later.
    pub begin: Option<String>,
    /// The name by which later steps refer to the answer.
    pub keep: Option<String>,
    /// The expected answer. Without it, any answer but an error.
    pub gives: Option<Value>,
    /// Replaces `gives` in the languages that stop the work in a block.
    pub gives_if_stopped: Option<Value>,
    /// Whether an operation is repeated until it gives the expected answer.
    pub eventually: bool,
}

/// What a step does: an operation of the driver, or one of these.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Act {
    /// An operation of the driver, with its arguments.
    #[serde(skip)]
    Call(String, Map<String, Value>),
    /// Waits for the answer to an operation that was begun earlier.
    Await(String),
    /// Cancels an operation that was begun earlier; its answer must still be awaited.
    Cancel(String),
    /// Reads from a watch until the expected number of events has arrived.
    Events(String),
    /// Waits until the events of the watch that is kept as `changes` add up to exactly these keys and values, and the
    /// cache that is kept as `cache` has them too.
    Converges(BTreeMap<String, String>),
    /// Opens a client. The client `main` is opened automatically, unless this is the first step.
    Open(Open),
    /// Closes a client, which gives its blocks and calls this many milliseconds to end. With `null`, it is the plain close.
    Close(Option<u64>),
    /// Closes the view of a client for this namespace.
    CloseNamespace(String),
    /// Closes a client from inside the block of this handle, with more time than the runner waits.
    CloseInside(Value),
    /// Waits for a line on the driver's standard error that has all these texts. `<prefix>` is that of the scenario's keys.
    Warned(Vec<String>),
    /// Expects no line on the driver's standard error that has any of these texts.
    NotWarned(Vec<String>),
    /// Lets this many milliseconds pass.
    Pass(u64),
    /// Forks the driver: the child continues until `exit`.
    Fork(Nothing),
    /// Ends the driver, or its child, as a program would end.
    Exit(Nothing),
    /// Keeps the driver busy for this many milliseconds, without serving its client.
    Idle(u64),

    /// Arms a fault point of the leader for the next calls; see `server/src/faults.rs`.
    Fault(Fault),
    /// Disturbs the next message to or from the leader that is about a key.
    ProxyFault(ProxyFault),
    /// Breaks every connection.
    Cut(Nothing),
    /// Lets these nodes refuse new connections, and breaks the existing ones. The others accept connections again.
    Unreachable(Vec<u32>),
    /// Moves leadership to another node, without telling any client.
    Depose(Nothing),
    /// Kills the leader (SIGKILL).
    KillLeader(Nothing),
    /// Starts every node that does not run.
    StartAll(Nothing),
    /// Takes all permissions from the user of the drivers, on a cluster with users.
    Deny(Nothing),
    /// Gives those permissions back.
    Permit(Nothing),
    /// Saves a backup of a cluster with users.
    BackUp(Nothing),
    /// Replaces a cluster with users by one that is restored from that backup, at the same address.
    Restore(Nothing),
    /// Writes keys without the driver.
    Write(BTreeMap<String, String>),
    /// Waits until the cluster has exactly these keys and values, without the driver.
    Stored(BTreeMap<String, String>),
    /// Adds a history rule that keeps the changes below this prefix for a day.
    KeepHistory(String),
    /// Compacts the history before this revision.
    Compact(Value),
    /// Expects this many calls of each method at the nodes since the scenario began. `2+` means two or more.
    Arrived(BTreeMap<String, String>),
    /// Many puts at once; each must match the outcome that was reported for it.
    Storm(Storm),
    /// A put of the key `traced`, in a span or outside of any. The request must carry exactly that span to the node.
    PutInSpan(Span),
}

/// The span that is current during a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    /// A span of a trace that is recorded.
    Sampled,
    /// A span of a trace that is not recorded.
    Unsampled,
    /// No span.
    None,
}

/// Concurrent puts, each of its own key.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storm {
    /// How many.
    pub puts: u64,
    /// The size of each value.
    pub value_bytes: usize,
    /// Whether the leader is killed meanwhile.
    #[serde(default)]
    pub kill_leader: bool,
}

/// The settings of a client.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields, default)]
pub struct Open {
    /// Its name; `main` if empty.
    pub client: String,
    /// The nodes it starts from; all of them if empty. 0 is an address without a listener.
    pub nodes: Vec<u32>,
    /// Timeout of its calls; 0 means a long one.
    pub call_timeout_ms: u64,
    /// Whether it is created with `connect`, which waits for a member.
    pub connect: bool,
    /// Whether it uses no other addresses than these.
    pub only_endpoints: bool,
    /// Whether it writes without a session.
    pub without_session: bool,
    /// Whether it continues on a restored cluster.
    pub follow_restore: bool,
    /// Its TLS options: `none`, `trusts`, `shows` for a certificate too, `shows_another` for one of an unknown
    /// authority, or `guest` for a valid certificate that has no permission for the scenario's keys.
    pub tls: String,
    /// Whether it gets its TLS options as PEM text, and its password in a file.
    pub secrets: bool,
}

/// A fault at a point of the leader.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// The point, such as `before-propose/Put`.
    pub at: String,
    /// What happens there, such as `refuse Unavailable Unknown`.
    pub does: String,
    /// How many calls it affects.
    #[serde(default = "one")]
    pub times: u32,
}

/// A disturbance of a message.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProxyFault {
    /// `request` or `answer`.
    pub way: String,
    /// The key.
    pub about: String,
    /// What happens to it, such as `reset`.
    pub is: String,
}

/// For steps without arguments.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

fn one() -> u32 {
    1
}

impl Act {
    /// Whether it would disturb others on the same cluster.
    #[must_use]
    pub fn disturbs(&self) -> bool {
        matches!(
            self,
            Self::Fault(_)
                | Self::ProxyFault(_)
                | Self::Cut(_)
                | Self::Unreachable(_)
                | Self::Depose(_)
                | Self::KillLeader(_)
                | Self::StartAll(_)
                | Self::Deny(_)
                | Self::Permit(_)
                | Self::BackUp(_)
                | Self::Restore(_)
                | Self::Compact(_)
                | Self::Arrived(_)
                | Self::Storm(_)
                | Self::PutInSpan(_)
        )
    }

    /// The ability that it needs, see `languages.yaml`.
    #[must_use]
    pub fn needs(&self) -> Option<&'static str> {
        match self {
            Self::Cancel(_) => Some("cancel"),
            Self::Fork(_) => Some("fork"),
            Self::CloseNamespace(_) => Some("namespace"),
            Self::Call(name, _) if name == "lead" => Some("lead"),
            Self::Call(name, _) if name == "stopped" => Some("stop"),
            Self::Call(name, _) if name == "update_key" => Some("update_key"),
            Self::Call(name, _) if name == "put_if" || name == "delete_if" => Some("write_if"),
            Self::Call(name, _) if name == "readiness" => Some("readiness"),
            Self::Call(name, _) if name == "history" || name == "history_page" => Some("history"),
            Self::Call(name, _) if name == "jobs" => Some("jobs"),
            Self::Open(open) if open.secrets => Some("secrets"),
            Self::Open(open) if open.without_session => Some("without_session"),
            Self::Call(name, with) if name == "lease_grant" && with.contains_key("lease") => Some("lease_id"),
            _ => None,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    schema: u32,
    #[serde(default)]
    cluster: Kind,
    scenarios: Vec<Written>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    name: String,
    cluster: Option<Kind>,
    #[serde(default)]
    bare: bool,
    #[serde(default)]
    cases: Vec<Map<String, Value>>,
    steps: Vec<Map<String, Value>>,
    ends: Option<Value>,
}

/// Reads the scenarios of every family.
///
/// # Errors
/// What is wrong with a file, or which is missing.
pub fn read_all(directory: &Path) -> Result<Vec<Scenario>, String> {
    let mut scenarios = Vec::new();
    for family in FAMILIES {
        let path = directory.join(format!("{family}.yaml"));
        let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        scenarios.extend(read(family, &text).map_err(|error| format!("{}: {error}", path.display()))?);
    }
    Ok(scenarios)
}

/// Reads the scenarios of one family.
///
/// # Errors
/// What is wrong with them.
pub fn read(family: &str, text: &str) -> Result<Vec<Scenario>, String> {
    let file: File = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    if file.schema != SCHEMA {
        return Err(format!("it has schema {}; this runner knows {SCHEMA}", file.schema));
    }
    let mut scenarios = Vec::new();
    for written in file.scenarios {
        let cases = if written.cases.is_empty() { vec![Map::new()] } else { written.cases.clone() };
        for (number, case) in cases.iter().enumerate() {
            let mut name = in_text(&written.name, case);
            if number > 0 && name == written.name {
                name = format!("{name} ({})", number + 1);
            }
            let steps: Result<Vec<Step>, String> =
                written.steps.iter().flat_map(|step| repeated(step, case)).map(|step| self::step(&step)).collect();
            let ends = match written.ends.as_ref().map(|ends| filled_in(ends, case)) {
                None => None,
                Some(Value::Object(ends)) => Some(ends),
                Some(other) => return Err(format!("{name:?}: it ends with keys, not with {other}")),
            };
            scenarios.push(Scenario {
                family: family.to_owned(),
                cluster: written.cluster.unwrap_or(file.cluster),
                bare: written.bare,
                steps: steps.map_err(|error| format!("{name:?}: {error}"))?,
                ends,
                name,
            });
        }
    }
    let mut names: Vec<&str> = scenarios.iter().map(|scenario| &*scenario.name).collect();
    names.sort_unstable();
    if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("two scenarios are called {:?}", twice[0]));
    }
    Ok(scenarios)
}

/// The step of a case, once for each value in its list `for`, which it names as `$it`.
fn repeated(step: &Map<String, Value>, case: &Map<String, Value>) -> Vec<Value> {
    let mut rest = step.clone();
    match rest.remove("for") {
        Some(Value::Array(values)) if !values.is_empty() => {
            let rest = filled_in(&rest.into(), case);
            values.into_iter().map(|it| filled_in(&rest, &Map::from_iter([("it".to_owned(), it)]))).collect()
        }
        // Any other `for` stays, and is rejected as an unknown field.
        _ => vec![filled_in(&step.clone().into(), case)],
    }
}

/// Replaces the names of a case's values by the values.
fn filled_in(value: &Value, case: &Map<String, Value>) -> Value {
    match value {
        Value::String(text) => match text.strip_prefix('$').and_then(|name| case.get(name)) {
            Some(value) => value.clone(),
            None => Value::String(text.clone()),
        },
        Value::Array(values) => values.iter().map(|value| filled_in(value, case)).collect(),
        Value::Object(fields) => {
            Value::Object(fields.iter().map(|(name, value)| (name.clone(), filled_in(value, case))).collect())
        }
        other => other.clone(),
    }
}

/// The same within a sentence.
fn in_text(text: &str, case: &Map<String, Value>) -> String {
    let words = text.split(' ').map(|word| match word.strip_prefix('$').and_then(|name| case.get(name)) {
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

fn step(written: &Value) -> Result<Step, String> {
    let mut fields = written.as_object().cloned().unwrap_or_default();
    let mut text = |name: &str| match fields.remove(name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(format!("{name} is a name, not {other}")),
    };
    let (client, begin, keep) = (text("client")?, text("begin")?, text("as")?);
    let timeout_ms = match fields.remove("timeout_ms") {
        None => 0,
        Some(time) => time.as_u64().ok_or("timeout_ms is a number")?,
    };
    let gives = fields.remove("gives");
    let gives_if_stopped = fields.remove("gives_if_stopped");
    let eventually = fields.remove("eventually").map_or(Some(false), |given| given.as_bool());
    let eventually = eventually.ok_or("eventually is true or false")?;
    if fields.len() != 1 {
        let names: Vec<&String> = fields.keys().collect();
        return Err(format!("a step does one thing, not {names:?}"));
    }
    let act = if let Some((name, with)) = fields.iter().find(|(name, _)| operations::exists(name)) {
        let with = with.as_object().ok_or_else(|| format!("{name} takes arguments by name, not {with}"))?;
        if let Some(unknown) = with.keys().find(|argument| !operations::takes(name, argument)) {
            return Err(format!("{name} takes no {unknown}"));
        }
        Act::Call(name.clone(), with.clone())
    } else {
        serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())?
    };
    let client = client.unwrap_or_else(|| "main".to_owned());
    Ok(Step { act, client, timeout_ms, begin, keep, gives, gives_if_stopped, eventually })
}
