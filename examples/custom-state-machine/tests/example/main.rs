//! Tests of the ledger, and of a state machine with its own storage.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed step ends the test")]

mod faults;
mod job_queue;

use d_engine::machine::contract;
use d_engine_example_custom_state_machine::{Command, Ledger};

#[test]
fn ledger_keeps_the_contract() {
    let deposit = |account: &str, amount| Command::Deposit { account: account.into(), amount };
    let withdraw = |account: &str, amount| Command::Withdraw { account: account.into(), amount };
    let commands =
        [deposit("alice", 100), deposit("bob", 5), withdraw("alice", 30), withdraw("bob", 6), deposit("bob", u64::MAX)];
    contract::check_machine(Ledger::default, commands).unwrap();
}
