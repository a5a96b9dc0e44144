//! Fault injection: points at which a test makes a node reject a request, hang, delay, step down or crash.
//!
//! A point does nothing until [`enable`] is called, which only the server binary of the test harness does. No file,
//! flag or environment variable is read. This module exists only with the feature `fault-points`.
//!
//! | point | is reached |
//! | --- | --- |
//! | `received` | by an operation when it arrives |
//! | `before-propose` | by a write that has passed every check |
//! | `after-commit` | by a write that was applied, before its caller gets the result |
//! | `before-reply` | by an operation when its response exists, before any of it is sent |
//! | `in-task` | by an essential task or thread, in every iteration of its loop |
//!
//! A test *arms* a point by assigning a fault to it. A suffix on the name selects where the fault occurs:
//!
//! - `before-propose/Put`: in one key-value method. The fault is given as text: see `Action`. These points are in
//!   async code, so they delay only the request that reached them.
//! - `in-task/the-proposer`: in one task, whose name is written with dashes for spaces. The task panics.

use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use futures_util::future::BoxFuture;

use crate::engine::{Engine, EngineError};

pub(crate) const RECEIVED: &str = "received";
pub(crate) const BEFORE_PROPOSE: &str = "before-propose";
pub(crate) const AFTER_COMMIT: &str = "after-commit";
pub(crate) const BEFORE_REPLY: &str = "before-reply";

pub(crate) const IN_TASK: &str = "in-task";

/// The prefixes, before a slash, of the *crash points*: the points in building, receiving and installing a snapshot,
/// whose only action is `die`.
pub(crate) const SNAPSHOT_CRASH_POINTS: [&str; 3] = ["build", "receive", "install"];

const POINTS: [&str; 5] = [RECEIVED, BEFORE_PROPOSE, AFTER_COMMIT, BEFORE_REPLY, IN_TASK];

const PANIC: &str = "panic";

const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

const STEP_DOWN_RETRY_PAUSE: Duration = Duration::from_millis(20);

static INJECTOR: OnceLock<Injector> = OnceLock::new();

struct Injector {
    engine: Engine,
    on_reached: fn(&str),
}

/// The fault at a point, written as `[step-down] [refuse CODE OUTCOME | silence | delay MS | die | snapshot]`, such as
/// `step-down refuse Unavailable Unknown`. Codes and outcomes have the protocol's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    step_down: bool,
    effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Continue,
    Reject(ErrorCode, Outcome),
    /// Never responds. Ends when the caller disconnects.
    Silence,
    Delay(Duration),
    /// Kills the process with SIGKILL.
    Die,
    /// Continues after the node has taken a snapshot, whether or not one is due.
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
        let effect = match words {
            [] if step_down => Effect::Continue,
            ["refuse", code, outcome] => {
                let code = ErrorCode::ALL.iter().find(|known| known.name() == *code).ok_or_else(malformed)?;
                let outcomes = [Outcome::NotApplied, Outcome::Applied, Outcome::Unknown];
                let outcome = outcomes.into_iter().find(|known| format!("{known:?}") == *outcome);
                Effect::Reject(*code, outcome.ok_or_else(malformed)?)
            }
            ["silence"] => Effect::Silence,
            ["delay", ms] => Effect::Delay(Duration::from_millis(ms.parse().map_err(|_| malformed())?)),
            ["die"] => Effect::Die,
            ["snapshot"] => Effect::Snapshot,
            _ => return Err(malformed()),
        };
        Ok(Self { step_down, effect })
    }
}

/// Enables the fault points of this process, for its only node. `on_reached` is called with each point that is reached.
pub fn enable(engine: Engine, on_reached: fn(&str)) {
    // Only the first call has an effect, so a second node in the process has no points.
    let _ = INJECTOR.set(Injector { engine, on_reached });
}

pub(crate) fn is_enabled() -> bool {
    INJECTOR.get().is_some()
}

/// Applies `action` to the next `times` requests that reach `point` (such as `before-reply/Get`); 0 disarms it.
///
/// # Errors
/// When there is no such point or action. A release build has no points.
pub fn arm(point: &str, times: u32, action: &str) -> Result<(), String> {
    if !crate::HAS_FAULT_POINTS {
        return Err("a release build has no fault points: run this test without --release".to_owned());
    }
    if !point.split_once('/').is_some_and(|(kind, _)| POINTS.contains(&kind) || SNAPSHOT_CRASH_POINTS.contains(&kind)) {
        return Err(format!("no point: {point:?}"));
    }
    if times == 0 {
        fail::remove(point);
        return Ok(());
    }
    let is_task = point.split_once('/').is_some_and(|(kind, _)| kind == IN_TASK);
    if is_task != (action == PANIC) {
        return Err(format!("{action:?} is no action for {point:?}"));
    }
    if !is_task {
        action.parse::<Action>()?;
    }
    // In the syntax of the `fail` crate, `N*return(X)` makes the next N calls of `fail::eval` yield the text X.
    fail::cfg(point, &format!("{times}*return({action})"))
}

/// Reaches a fault point in a request to `method`, such as `Kv/Put`. Fails if the fault rejects the request.
pub(crate) async fn inject_if_armed(point: &str, method: &str) -> Result<(), EngineError> {
    match take_armed_fault(point, method) {
        Some(fault) => fault.await,
        None => Ok(()),
    }
}

/// As [`inject_if_armed`], for code that cannot wait: returns the fault, if the point is armed with one.
pub(crate) fn take_armed_fault(point: &str, method: &str) -> Option<BoxFuture<'static, Result<(), EngineError>>> {
    let Injector { engine, on_reached } = INJECTOR.get()?;
    let point = format!("{point}/{}", method.strip_prefix("Kv/")?);
    on_reached(&point);
    let action = fail::eval(&point, |text| text?.parse().ok())??;
    Some(Box::pin(apply_action(engine, action)))
}

async fn apply_action(engine: &Engine, Action { step_down, effect }: Action) -> Result<(), EngineError> {
    if step_down {
        step_down_from(engine).await;
    }
    match effect {
        Effect::Continue => Ok(()),
        Effect::Reject(code, outcome) => Err(injected_error(engine, code, outcome)),
        Effect::Silence => std::future::pending().await,
        Effect::Delay(delay) => {
            tokio::time::sleep(delay).await;
            Ok(())
        }
        Effect::Die => {
            let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
            std::future::pending().await
        }
        Effect::Snapshot => {
            // A failure is already logged.
            let _ = engine.consensus().trigger_snapshot().await;
            Ok(())
        }
    }
}

#[expect(clippy::panic, reason = "a panic is what the point is for")]
pub(crate) fn panic_if_armed(task: &str) {
    if is_enabled() && fail::eval(&format!("{IN_TASK}/{}", task.replace(' ', "-")), |_| ()).is_some() {
        panic!("a fault point was armed");
    }
}

/// Passes a crash point, and kills the process if the point is armed. This also works before [`enable`], because
/// startup passes some of these points. Unlike the other points, it can be called from blocking code.
pub(crate) fn kill_process_if_armed(point: &str) {
    if let Some(Injector { on_reached, .. }) = INJECTOR.get() {
        on_reached(point);
    }
    if fail::eval(point, |_| ()).is_some() {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        loop {
            std::thread::park();
        }
    }
}

/// Transfers leadership, and retries until another member is the leader.
async fn step_down_from(engine: &Engine) {
    let node = engine.consensus().node_id().get();
    let mut leader = engine.consensus().leader_changes();
    let new_leader_elected = leader.wait_for(|leader| leader.is_some_and(|leader| leader.leader_id != node));
    let transfers = async {
        loop {
            let any_member = None;
            let _ = engine.consensus().transfer_leadership(any_member).await;
            // The transfer fails at once while no member can take over.
            tokio::time::sleep(STEP_DOWN_RETRY_PAUSE).await;
        }
    };
    let _ = tokio::time::timeout(STEP_DOWN_TIMEOUT, async {
        tokio::select! {
            _ = new_leader_elected => {}
            () = transfers => {}
        }
    })
    .await;
}

/// The injected error. It is the server's real error for this code and outcome, if there is one, because that has
/// further details.
fn injected_error(engine: &Engine, code: ErrorCode, outcome: Outcome) -> EngineError {
    const MESSAGE: &str = "a fault point was armed";
    let node = engine.consensus().node_id();
    match (code, outcome) {
        (ErrorCode::NotLeader, Outcome::NotApplied) => engine.not_leader(),
        (ErrorCode::Unavailable, Outcome::NotApplied) => EngineError::Unavailable { node, reason: MESSAGE.to_owned() },
        (ErrorCode::LeadershipLost, Outcome::Unknown) => EngineError::LeadershipLost,
        _ => EngineError::of(code, outcome, MESSAGE.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_actions_parse_and_invalid_ones_are_rejected() {
        let action = "step-down refuse Unavailable Unknown".parse::<Action>().unwrap();
        let effect = Effect::Reject(ErrorCode::Unavailable, Outcome::Unknown);
        assert_eq!(action, Action { step_down: true, effect });
        for text in ["step-down", "silence", "delay 5", "snapshot", "step-down die", "refuse NotLeader Applied"] {
            text.parse::<Action>().unwrap();
        }
        for text in ["", "refuse", "refuse Unavailable", "refuse Nothing Unknown", "delay", "delay x", "panic"] {
            text.parse::<Action>().unwrap_err();
        }
        assert!(arm("nowhere/Put", 1, "die").is_err());
        assert!(arm("before-reply", 1, "die").is_err());
        assert!(arm("before-reply/Unknown", 1, "rest").is_err());
        assert!(arm("before-reply/Unknown", 1, "panic").is_err());
        assert!(arm("in-task/unknown", 1, "die").is_err());
    }
}
