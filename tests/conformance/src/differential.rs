//! Random programs, the same for every language: all clients must get the same answers and leave the same state.

use std::collections::HashMap;

use fastrand::Rng;
use serde_json::{Map, Value, json};

/// Operations with their arguments, done one after the other.
pub type Program = Vec<(&'static str, Value)>;

const PROGRAMS: usize = 10;
const OPERATIONS: usize = 60;

// Few, so that operations touch the same keys.
const KEYS: [&str; 6] = ["a", "a\0", "b", "b/c", "\u{ff}", "\u{80}"];
const VALUES: [&str; 5] = ["", "one", "two", "\0", "\u{e9}\u{ff}"];

/// Generates the programs of a seed.
#[must_use]
pub fn programs(seed: u64) -> Vec<Program> {
    let mut rng = Rng::with_seed(seed);
    (0..PROGRAMS).map(|_| (0..OPERATIONS).map(|_| operation(&mut rng)).collect()).collect()
}

fn key(rng: &mut Rng) -> &'static str {
    KEYS[rng.usize(..KEYS.len())]
}

fn value(rng: &mut Rng) -> &'static str {
    VALUES[rng.usize(..VALUES.len())]
}

fn operation(rng: &mut Rng) -> (&'static str, Value) {
    match rng.u8(..11) {
        0..3 => ("put", put(rng)),
        3 => ("get", json!({ "key": key(rng) })),
        4 => (if rng.bool() { "get_many" } else { "get_values" }, json!({ "keys": [key(rng), key(rng)] })),
        5 => ("range", json!({ "limit": rng.u8(..4), "descending": rng.bool(), "keys_only": rng.bool() })),
        6 => ("delete", json!({ "key": key(rng), "return_previous": rng.bool() })),
        7 => ("delete_range", interval(rng)),
        8 => {
            let expected = if rng.bool() { json!(value(rng)) } else { Value::Null };
            ("compare_and_swap", json!({ "key": key(rng), "expected": expected, "value": value(rng) }))
        }
        9 => ("increment", json!({ "key": key(rng), "delta": rng.i8(-3..=3), "min": -2, "max": rng.i8(0..5) })),
        _ => ("txn", transaction(rng)),
    }
}

fn put(rng: &mut Rng) -> Value {
    json!({ "key": key(rng), "value": value(rng), "return_previous": rng.bool() })
}

fn interval(rng: &mut Rng) -> Value {
    json!({ "start": key(rng), "end": key(rng), "return_previous": rng.bool() })
}

/// Some are invalid: they put a key twice.
fn transaction(rng: &mut Rng) -> Value {
    let relation = ["equal", "not_equal", "less", "greater"][rng.usize(..4)];
    let compare = match rng.bool() {
        true => json!({ "key": key(rng), "relation": relation, "value": value(rng) }),
        false => json!({ "key": key(rng), "relation": relation, "version": rng.u8(..3) }),
    };
    let then = json!([{ "put": put(rng) }, { "get": { "key": key(rng) } }, { "put": put(rng) }]);
    let otherwise = json!([{ "delete": { "key": key(rng) } }, { "delete_range": interval(rng) }, { "range": {} }]);
    json!({ "compare": [compare], "then": then, "otherwise": otherwise })
}

/// Makes answers comparable: revisions are numbered in the order in which they appear, and messages for people are left
/// out.
#[derive(Debug, Default)]
pub struct Comparable {
    revisions: HashMap<u64, usize>,
}

impl Comparable {
    /// The answer, without what may differ between languages.
    pub fn of(&mut self, answer: Value) -> Value {
        match answer {
            Value::Array(values) => values.into_iter().map(|value| self.of(value)).collect(),
            Value::Object(fields) => {
                let mut kept = Map::new();
                for (name, value) in fields {
                    let value = match value.as_u64() {
                        Some(revision) if name.ends_with("revision") => {
                            let next = self.revisions.len();
                            (*self.revisions.entry(revision).or_insert(next)).into()
                        }
                        _ => self.of(value),
                    };
                    if name != "message" {
                        kept.insert(name, value);
                    }
                }
                Value::Object(kept)
            }
            other => other,
        }
    }
}
