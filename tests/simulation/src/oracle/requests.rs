//! Matches the workload's writes with the log. Equal requests cannot be told apart there, so they are counted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_proto::v1::{self, command::Command, command_reply::Reply, txn_operation::Operation, txn_result};

use super::Cause;
use crate::clock;

#[derive(Default)]
pub(crate) struct Requests {
    /// By the encoded command.
    tallies: BTreeMap<Vec<u8>, Tally>,
    /// The session and the sequence number of each command that was applied. A retry only gets the cached response.
    applied: BTreeSet<(u64, u64)>,
}

#[derive(Default)]
struct Tally {
    /// The requests that were sent, less those that were applied and those that were reported as not applied.
    open: i64,
    /// The responses that no client has received yet, with the time at which they were applied.
    replies: Vec<(Duration, v1::CommandReply)>,
}

impl Requests {
    pub(crate) fn note_sent(&mut self, command: &Command) {
        self.tallies.entry(encode(command)).or_default().open += 1;
    }

    /// Checks an error with the outcome `NotApplied`, which must also hold from now on.
    pub(crate) fn check_not_applied(&mut self, command: &Command) -> Result<(), String> {
        self.tallies.entry(encode(command)).or_default().close_one(command)
    }

    /// Checks an error with the outcome `Applied`.
    pub(crate) fn check_applied(&self, command: &Command, sent: Duration) -> Result<(), String> {
        let last = self.tallies.get(&encode(command)).and_then(|tally| tally.replies.last());
        last.filter(|(time, _)| *time >= sent).map(drop).ok_or_else(|| format!("{command:?} was reported as applied"))
    }

    /// Checks that the command was applied with this response after it was `sent`.
    pub(crate) fn check_reply(
        &mut self,
        command: &Command,
        sent: Duration,
        reply: &v1::CommandReply,
    ) -> Result<(), String> {
        let mut reply = reply.clone();
        // The leader adds the TTL after the command is applied.
        if let Some(Reply::Increment(increment)) = &mut reply.reply {
            increment.remaining_ms = None;
        }
        let replies = &mut self.tallies.entry(encode(command)).or_default().replies;
        let found = replies.iter().position(|(time, logged)| *time >= sent && *logged == reply);
        let found =
            found.ok_or_else(|| format!("{command:?} of {sent:?} got {reply:?}, but the log has {replies:?}"))?;
        replies.remove(found);
        Ok(())
    }

    pub(super) fn note_applied(&mut self, logged: &v1::Command, reply: &v1::CommandReply) -> Result<Cause, String> {
        let command = logged.command.as_ref().ok_or("a command is empty")?;
        let Some(tally) = self.tallies.get_mut(&encode(command)) else {
            return Ok(match command {
                Command::LeaseReview(_) => Cause::Expiry,
                Command::Plan(_) => Cause::Write,
                _ => Cause::Recipe,
            });
        };
        if !matches!(reply.reply, Some(Reply::Error(_)))
            && logged.session.is_none_or(|call| self.applied.insert((call.session, call.sequence)))
        {
            let mut reply = reply.clone();
            if let (Command::Txn(txn), Some(Reply::Txn(response))) = (command, &mut reply.reply) {
                empty_cut_ranges(txn, response);
            }
            tally.replies.push((clock::elapsed(), reply));
            tally.close_one(command)?;
        }
        Ok(Cause::Write)
    }
}

impl Tally {
    fn close_one(&mut self, command: &Command) -> Result<(), String> {
        self.open -= 1;
        // A recipe may revoke the same lease.
        if self.open < 0 && !matches!(command, Command::LeaseRevoke(_)) {
            return Err(format!("{command:?} was applied twice, or although it was reported as not applied"));
        }
        Ok(())
    }
}

/// The client shows no keys of a range that the page of a transaction has cut short.
pub(crate) fn empty_cut_ranges(request: &v1::TxnRequest, response: &mut v1::TxnResponse) {
    let branch = if response.succeeded { &request.then } else { &request.otherwise };
    for (operation, result) in branch.iter().zip(&mut response.results) {
        match (&operation.operation, &mut result.result) {
            (Some(Operation::Txn(request)), Some(txn_result::Result::Txn(nested))) => empty_cut_ranges(request, nested),
            (Some(Operation::Range(request)), Some(txn_result::Result::Range(range)))
                if range.more && (request.limit == 0 || (range.kvs.len() as u64) < request.limit) =>
            {
                range.kvs.clear();
                range.next.clear();
            }
            _ => {}
        }
    }
}

fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes
}
