//! Fault points: places at which a test has a node refuse, keep silent, wait, step down or die.
//!
//! Nothing here happens by itself. A point does nothing until [`prepare`] was called, which only the tests' own binary
//! does; no file, flag or environment variable is read. Without the feature `fault-points` there is nothing here.
//!
//! | point | is reached |
//! | --- | --- |
//! | [`RECEIVED`] | by an operation that has come |
//! | [`BEFORE_PROPOSE`] | by a write that has passed every check |
//! | [`AFTER_COMMIT`] | by a write that was applied, before its caller is told |
//! | [`BEFORE_REPLY`] | by an operation when its answer exists, before any of it is sent |
//! | [`IN_TASK`] | by a task or thread that the node relies on, at every turn |
//!
//! A point is armed for one operation on keys, by the name of its method: `before-propose/Put`. What happens then is given as
//! text, see [`Action`]. The point of a task is armed by the task's name with dashes, `in-task/the-proposer`, and makes
//! the task panic. The points are in async code and delay nothing but the call that reached them.

use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use futures_util::future::BoxFuture;

use crate::engine::{Engine, EngineError};

/// See the module's description.
pub const RECEIVED: &str = "received";
/// See the module's description.
pub const BEFORE_PROPOSE: &str = "before-propose";
/// See the module's description.
pub const AFTER_COMMIT: &str = "after-commit";
/// See the module's description.
pub const BEFORE_REPLY: &str = "before-reply";

/// See the module's description.
pub const IN_TASK: &str = "in-task";

/// The crash points of building, receiving and installing a snapshot begin with these words and a slash. All that can
/// happen there is `die`.
pub const STEPS: [&str; 3] = ["build", "receive", "install"];

const POINTS: [&str; 5] = [RECEIVED, BEFORE_PROPOSE, AFTER_COMMIT, BEFORE_REPLY, IN_TASK];

/// What a task does at its point.
const PANIC: &str = "panic";

/// How long a leader that steps down waits for its successor.
const PATIENCE: Duration = Duration::from_secs(10);

/// Pause between two attempts to step down.
const PAUSE: Duration = Duration::from_millis(20);

static PREPARED: OnceLock<Prepared> = OnceLock::new();

struct Prepared {
    engine: Engine,
    told: fn(&str),
}

/// What happens at a point, written as `[step-down] [refuse CODE OUTCOME | silence | delay MS | die | snapshot]`,
/// such as `step-down refuse Unavailable Unknown`. The words are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Action {
    step_down: bool,
    then: Then,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    GoOn,
    Refuse(ErrorCode, Outcome),
    /// Never answers; ends when the caller goes away.
    Silence,
    Delay(Duration),
    /// As by SIGKILL.
    Die,
    /// Goes on once the node has made a snapshot, whether one is due or not.
    Snapshot,
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("no action: {text:?}");
        let words: Vec<&str> = text.split_whitespace().collect();
        let (step_down, words) = match words.split_first() {
            Some((&"step-down", rest)) => (true, rest),
            _ => (false, &words[..]),
        };
        let then = match words {
            [] if step_down => Then::GoOn,
            ["refuse", code, outcome] => {
                let code = ErrorCode::ALL.iter().find(|known| known.name() == *code).ok_or_else(malformed)?;
                let outcomes = [Outcome::NotApplied, Outcome::Applied, Outcome::Unknown];
                let outcome = outcomes.into_iter().find(|known| format!("{known:?}") == *outcome);
                Then::Refuse(*code, outcome.ok_or_else(malformed)?)
            }
            ["silence"] => Then::Silence,
            ["delay", ms] => Then::Delay(Duration::from_millis(ms.parse().map_err(|_| malformed())?)),
            ["die"] => Then::Die,
            ["snapshot"] => Then::Snapshot,
            _ => return Err(malformed()),
        };
        Ok(Self { step_down, then })
    }
}

/// Enables the points of this process, for its only node. `told` is called with each one that is reached.
pub fn prepare(engine: Engine, told: fn(&str)) {
    // A second node in the process has no points.
    let _ = PREPARED.set(Prepared { engine, told });
}

/// Whether this process has points.
pub(crate) fn is_prepared() -> bool {
    PREPARED.get().is_some()
}

/// Applies `action` to the next `times` calls that reach `point` (such as `before-reply/Get`); 0 disarms it.
///
/// # Errors
/// When there is no such point or action. A release build has no points.
pub fn arm(point: &str, times: u32, action: &str) -> Result<(), String> {
    if !crate::HAS_FAULT_POINTS {
        return Err("a release build has no fault points: run this test without --release".to_owned());
    }
    if !point.split_once('/').is_some_and(|(place, _)| POINTS.contains(&place) || STEPS.contains(&place)) {
        return Err(format!("no point: {point:?}"));
    }
    if times == 0 {
        fail::remove(point);
        return Ok(());
    }
    let is_task = point.split_once('/').is_some_and(|(place, _)| place == IN_TASK);
    if is_task != (action == PANIC) {
        return Err(format!("{action:?} is no action for {point:?}"));
    }
    if !is_task {
        action.parse::<Action>()?;
    }
    fail::cfg(point, &format!("{times}*return({action})"))
}

/// Passes a point on the way of a call of `method`, such as `Kv/Put`, and does what it is armed with.
///
/// # Errors
/// What the call is to be refused with.
pub(crate) async fn reached(point: &str, method: &str) -> Result<(), EngineError> {
    match armed(point, method) {
        Some(fault) => fault.await,
        None => Ok(()),
    }
}

/// As [`reached`], for code that cannot wait: returns the fault, if the point is armed with one.
pub(crate) fn armed(point: &str, method: &str) -> Option<BoxFuture<'static, Result<(), EngineError>>> {
    let Prepared { engine, told } = PREPARED.get()?;
    let point = format!("{point}/{}", method.strip_prefix("Kv/")?);
    told(&point);
    Some(Box::pin(act(engine, fail::eval(&point, |action| action?.parse().ok())??)))
}

async fn act(engine: &Engine, Action { step_down, then }: Action) -> Result<(), EngineError> {
    if step_down {
        step_down_from(engine).await;
    }
    match then {
        Then::GoOn => Ok(()),
        Then::Refuse(code, outcome) => Err(refusal(engine, code, outcome)),
        Then::Silence => std::future::pending().await,
        Then::Delay(time) => {
            tokio::time::sleep(time).await;
            Ok(())
        }
        Then::Die => {
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            std::future::pending().await
        }
        Then::Snapshot => {
            // The log tells of a failure.
            let _ = engine.consensus().trigger_snapshot().await;
            Ok(())
        }
    }
}

/// Passes the point of a task.
#[expect(clippy::panic, reason = "a panic is what the point is for")]
pub(crate) fn in_task(task: &str) {
    if is_prepared() && fail::eval(&format!("{IN_TASK}/{}", task.replace(' ', "-")), |_| ()).is_some() {
        panic!("a fault point was armed");
    }
}

/// Passes a crash point, and dies there if it is armed; also before [`prepare`], because a start passes some. For
/// blocking code.
pub(crate) fn die_at(step: &str) {
    if let Some(Prepared { told, .. }) = PREPARED.get() {
        told(step);
    }
    if fail::eval(step, |_| ()).is_some() {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        loop {
            std::thread::park();
        }
    }
}

/// Hands over until somebody else leads.
async fn step_down_from(engine: &Engine) {
    let node = engine.consensus().node_id().get();
    let mut leader = engine.consensus().leader_changes();
    let other = leader.wait_for(|leader| leader.is_some_and(|leader| leader.leader_id != node));
    let transfers = async {
        loop {
            let _ = engine.consensus().transfer_leadership(None).await;
            // It fails at once while there is nobody to hand over to.
            tokio::time::sleep(PAUSE).await;
        }
    };
    let _ = tokio::time::timeout(PATIENCE, async {
        tokio::select! {
            _ = other => {}
            () = transfers => {}
        }
    })
    .await;
}

/// The error with which this server itself refuses in such a case, if there is one, because that has further details.
fn refusal(engine: &Engine, code: ErrorCode, outcome: Outcome) -> EngineError {
    const MESSAGE: &str = "a fault point was armed";
    let node = engine.consensus().node_id();
    match (code, outcome) {
        (ErrorCode::NotLeader, Outcome::NotApplied) => engine.not_leader(),
        (ErrorCode::Unavailable, Outcome::NotApplied) => EngineError::Unavailable { node, reason: MESSAGE.to_owned() },
        (ErrorCode::LeadershipLost, Outcome::Unknown) => EngineError::LeadershipLost,
        _ => EngineError::Rejected { code, message: MESSAGE.to_owned(), outcome, revision: None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_read_and_anything_else_is_refused() {
        let refused = "step-down refuse Unavailable Unknown".parse::<Action>().unwrap();
        let then = Then::Refuse(ErrorCode::Unavailable, Outcome::Unknown);
        assert_eq!(refused, Action { step_down: true, then });
        for text in ["step-down", "silence", "delay 5", "snapshot", "step-down die", "refuse NotLeader Applied"] {
            text.parse::<Action>().unwrap();
        }
        for text in ["", "refuse", "refuse Unavailable", "refuse Nothing Unknown", "delay", "delay x", "panic"] {
            text.parse::<Action>().unwrap_err();
        }
        assert!(arm("nowhere/Put", 1, "die").is_err());
        assert!(arm("before-reply", 1, "die").is_err());
        assert!(arm("before-reply/Nobody", 1, "rest").is_err());
        assert!(arm("before-reply/Nobody", 1, "panic").is_err());
        assert!(arm("in-task/nobody", 1, "die").is_err());
    }
}
