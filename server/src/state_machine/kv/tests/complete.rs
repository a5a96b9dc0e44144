//! The steps of adding a command that the compiler cannot check. Each test fails until its step is done.

use std::collections::BTreeSet;

use d_engine_proto::FILE_DESCRIPTOR_SET;
use d_engine_proto::fields::{Field, Fields, put_message};
use d_engine_proto::v1::{command::Command, command_reply::Reply};
use prost_reflect::{DescriptorPool, FieldDescriptor};

use super::*;
use crate::state_machine::kv::{cost, validate};

/// The field `txn` of a command, and the field `then` of a transaction.
const IN_TXN: [u32; 2] = [5, 2];
const IN_PLAN: [u32; 2] = [19, 2];

/// The members of the first `oneof` of a message.
fn kinds(message: &str) -> Vec<FieldDescriptor> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    pool.get_message_by_name(&format!("d_engine.v1.{message}")).unwrap().oneofs().next().unwrap().fields().collect()
}

/// The entries of one random log, each with its commands. The seed is fixed, so that no run misses a rare command.
fn random_log() -> impl Iterator<Item = (CommittedEntry, Vec<Bytes>)> {
    (1..3000).map(|index| {
        let entry = random::log_entry(0, index);
        let EntryContent::Commands { commands, .. } = entry.content.clone() else { return (entry, Vec::new()) };
        (entry, commands)
    })
}

/// The first field of a message that is reached through the fields of `path`.
fn kind_at(message: &[u8], path: &[u32]) -> Option<u32> {
    let mut fields = Fields::of(message).flatten();
    let Some((first, rest)) = path.split_first() else { return Some(fields.next()?.0) };
    let (_, Field::Bytes(inner)) = fields.find(|(number, _)| number == first)? else { return None };
    kind_at(inner, rest)
}

fn empty_at(message: &mut Vec<u8>, path: &[u32]) {
    if let Some((first, rest)) = path.split_first() {
        put_message(message, *first, |inner| empty_at(inner, rest));
    }
}

#[test]
fn the_random_log_has_every_kind_of_command() {
    let tested_elsewhere = ["plan", "forget", "access", "state_check", "lease_review", "change_history"];
    let commands: Vec<_> = random_log().flat_map(|(_, commands)| commands).collect();
    for (message, path) in [("Command", &[][..]), ("TxnOperation", &IN_TXN)] {
        for kind in kinds(message).iter().filter(|kind| !tested_elsewhere.contains(&kind.name())) {
            let is_drawn = commands.iter().any(|command| kind_at(command, path) == Some(kind.number()));
            assert!(is_drawn, "add {} to random.rs", kind.full_name());
        }
    }
}

#[test]
fn every_command_with_a_key_range_has_an_extra_cost() {
    let mut store = Store::default();
    let puts: Vec<_> = (1..=100).map(|key| Command::Put(put(&[key], b"")).into()).collect();
    store.apply(&entry(1, &puts));
    for (message, path) in [("Command", &[][..]), ("TxnOperation", &IN_TXN), ("PlanStep", &IN_PLAN)] {
        for kind in kinds(message) {
            let is_range =
                |field: &FieldDescriptor| field.kind().as_message().is_some_and(|of| of.name() == "KeyRange");
            let Some(range) = kind.kind().as_message().unwrap().fields().find(is_range) else { continue };
            let mut command = Vec::new();
            empty_at(&mut command, &[path, &[kind.number(), range.number()]].concat());
            assert!(
                cost::may_cost_extra(&command) && store.extra_cost(&command) > 0,
                "add {} to cost.rs",
                kind.full_name()
            );
        }
    }
}

/// Sessions cache errors, and members compare their sessions, so a member with another text would diverge.
#[test]
fn the_errors_of_admitted_commands_keep_their_texts() {
    let (mut store, mut texts) = (Store::default(), BTreeSet::new());
    for (entry, commands) in random_log() {
        for (command, reply) in commands.into_iter().zip(decode(&store.apply(&entry).answers)) {
            let command = v1::Command::decode(command).unwrap();
            let session = Some(v1::SessionCall { session: 1, sequence: 1, acknowledged_through: 0 });
            // With a session, the error may be about the session. Such an error is not cached.
            let may_be_cached = command.session.is_none() && validate(&v1::Command { session, ..command }).is_ok();
            if let Some(Reply::Error(error)) = reply.reply.filter(|_| may_be_cached) {
                let is_argument = |word: &str| word.contains(|letter: char| letter == '"' || letter.is_ascii_digit());
                let words = error.message.split(' ').map(|word| if is_argument(word) { "_" } else { word });
                texts.insert(words.collect::<Vec<_>>().join(" "));
            }
        }
    }
    let listed: BTreeSet<_> = include_str!("cached-errors.txt").lines().map(str::to_owned).collect();
    assert_eq!(texts, listed, "add the text of a new error to cached-errors.txt, and never change a line there");
}
