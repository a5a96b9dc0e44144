//! A conformance test for an application's typed, in-memory state machine (a [`Machine`]): it checks determinism,
//! encoding and snapshots.

use std::fmt::Debug;

use super::{STEP_MS, Violation, expect_equal, expect_ok};
use crate::state_machine::typed::codec;
use crate::state_machine::{Context, Machine};

/// The number of instances that are compared, to detect a dependency on the iteration order of a hash map. Two hash
/// maps with two keys have the same order half of the time, so a single copy would prove little.
const COPIES: usize = 24;
/// The most timer commands that are applied in a row. If a timer is still due after that, it is considered endless.
const TIMERS_MAX: usize = 1000;

/// Applies the commands, one second of store time apart, to several state machines that `new` creates, and checks after
/// each command that:
///
/// - all have the same state, response and digest (a hash of the state);
/// - the command and the response survive their encoding;
/// - a snapshot restores the state, both into a new state machine and over an older state.
///
/// The commands run as in a cluster whose members all have this state machine's `VERSION`. Whenever a timer is due, its
/// command is checked too.
///
/// # Errors
/// The first contract violation.
pub fn check_machine<M>(new: impl Fn() -> M, commands: impl IntoIterator<Item = M::Command>) -> Result<(), Violation>
where
    M: Machine + PartialEq + Debug,
    M::Response: PartialEq + Debug,
{
    let copies = std::iter::repeat_with(&new).take(COPIES).collect();
    let mut replicas = Replicas { unencoded: new(), reference: new(), copies, restarted: new(), lagging: new() };
    expect_same_state("every new machine must have the same state", &replicas.reference, &replicas.unencoded)?;
    replicas.restore(new()).map_err(|violation| violation.with_location("before the first command"))?;
    let mut context = Context { version: M::VERSION, term: 1, ..Context::default() };
    for (index, command) in commands.into_iter().enumerate() {
        context.time = context.time.after_ms(STEP_MS);
        context.index += 1;
        let check = |replicas: &mut Replicas<M>, command| {
            replicas.apply(command, &context).and_then(|()| replicas.restore(new()))
        };
        check(&mut replicas, command).map_err(|violation| violation.with_location(&format!("commands[{index}]")))?;
        let due_timer = |replicas: &Replicas<M>| replicas.reference.next_timer().filter(|(at, _)| *at <= context.time);
        for _ in 0..TIMERS_MAX {
            let Some((_, command)) = due_timer(&replicas) else { break };
            check(&mut replicas, command)
                .map_err(|violation| violation.with_location(&format!("a timer after commands[{index}]")))?;
        }
        expect_equal("the command of a timer must clear the timer", &None, &due_timer(&replicas).map(|(at, _)| at))?;
    }
    Ok(())
}

struct Replicas<M> {
    reference: M,
    copies: Vec<M>,
    /// Receives each command without a round trip through its encoding.
    unencoded: M,
    /// Before each command, replaced by a new instance that has restored a snapshot, as after a restart.
    restarted: M,
    /// Applies no commands, and restores each snapshot over its older state.
    lagging: M,
}

impl<M> Replicas<M>
where
    M: Machine + PartialEq + Debug,
    M::Response: PartialEq + Debug,
{
    fn apply(&mut self, command: M::Command, context: &Context) -> Result<(), Violation> {
        let version = M::required_version(&command);
        expect_equal("a command must not require more than the machine's VERSION", &version.min(M::VERSION), &version)?;
        let encoded = expect_ok("encoding the command", codec::encode_command(&command))?;
        let decoded = || expect_ok("decoding the command", codec::read::<M::Command>(&encoded[..]));
        let response = self.reference.apply(decoded()?, context);
        let expect_same_result = |rule: &str, machine: &mut M, command| {
            expect_equal(rule, &response, &machine.apply(command, context))?;
            expect_same_state(rule, &self.reference, machine)
        };
        for copy in &mut self.copies {
            expect_same_result("apply must be deterministic", copy, decoded()?)?;
        }
        expect_same_result("a command must survive its encoding", &mut self.unencoded, command)?;
        expect_same_result("a restored machine must behave like the original", &mut self.restarted, decoded()?)?;
        let sent = expect_ok("encoding the response", codec::encode(&response))?;
        let received = expect_ok("decoding the response", codec::read_response(&sent[..]))?;
        expect_equal("a response must survive its encoding", &response, &received)
    }

    /// Restores a snapshot of `reference` into `empty`, which replaces `restarted`, and over the state of `lagging`.
    fn restore(&mut self, empty: M) -> Result<(), Violation> {
        let mut snapshot = Vec::new();
        expect_ok("save", codec::with_deep_stack(|| self.reference.save(&mut snapshot)))?;
        self.restarted = empty;
        for (rule, machine) in [
            ("a snapshot must contain the whole state", &mut self.restarted),
            ("restore must replace the previous state", &mut self.lagging),
        ] {
            expect_ok("restore", codec::with_deep_stack(|| machine.restore(&mut &snapshot[..])))?;
            expect_same_state(rule, &self.reference, machine)?;
        }
        Ok(())
    }
}

fn expect_same_state<M: Machine + PartialEq + Debug>(rule: &str, expected: &M, found: &M) -> Result<(), Violation> {
    expect_equal(rule, expected, found)?;
    expect_equal("equal states must have equal digests", &expected.digest(), &found.digest())
}
