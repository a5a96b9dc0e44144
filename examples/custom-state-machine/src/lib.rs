//! The replicated state.
#![allow(missing_docs, reason = "the guide explains each item")]

use std::collections::BTreeMap;

use d_engine::machine::{Context, Machine};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ledger {
    pub balances: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Deposit { account: String, amount: u64 },
    Withdraw { account: String, amount: u64 },
}

impl Machine for Ledger {
    const NAME: &'static str = "ledger";
    type Command = Command;
    type Response = Result<u64, String>;

    fn apply(&mut self, command: Command, _: &Context) -> Self::Response {
        let balance = |account: &str| self.balances.get(account).copied().unwrap_or(0);
        let (new, account) = match command {
            Command::Deposit { account, amount } => (balance(&account).checked_add(amount).ok_or("overflow")?, account),
            Command::Withdraw { account, amount } => {
                (balance(&account).checked_sub(amount).ok_or("insufficient funds")?, account)
            }
        };
        self.balances.insert(account, new);
        Ok(new)
    }
}
