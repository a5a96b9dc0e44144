//! The answers that a scenario expects, and references to earlier answers.
//!
//! An expected object may leave out fields; the ones it names must match. A list must match completely. `$name.field`
//! is a field of the answer that was kept as `name`, and `$name.revision+1` is one more. `{over: 7}` is any greater
//! number, `{contains: [a, b]}` any text with these parts, `{one_of: [a, b]}` either text, and
//! `{fill: x, bytes: 9}` a text of nine x.

use std::collections::HashMap;

use serde_json::{Map, Value};

/// Answers by name.
pub type Kept = HashMap<String, Value>;

/// Replaces references by the values they refer to.
///
/// # Errors
/// A reference to something that does not exist.
pub fn resolve(value: &Value, kept: &Kept) -> Result<Value, String> {
    match value {
        Value::String(text) if text.starts_with('$') => refer(text, kept),
        Value::Array(values) => values.iter().map(|value| resolve(value, kept)).collect(),
        Value::Object(fields) => {
            if let (Some(Value::String(fill)), Some(bytes), 2) =
                (fields.get("fill"), fields.get("bytes").and_then(Value::as_u64), fields.len())
            {
                return Ok(Value::String(fill.repeat(usize::try_from(bytes).unwrap_or(usize::MAX))));
            }
            let resolved: Result<Map<String, Value>, String> =
                fields.iter().map(|(name, value)| Ok((name.clone(), resolve(value, kept)?))).collect();
            resolved.map(Value::Object)
        }
        other => Ok(other.clone()),
    }
}

fn refer(text: &str, kept: &Kept) -> Result<Value, String> {
    let path = text.trim_start_matches('$');
    let (path, more) = match path.find(['+', '-']) {
        Some(at) => (&path[..at], path[at..].parse::<i64>().map_err(|_| format!("{text}: no number after the sign"))?),
        None => (path, 0),
    };
    let mut names = path.split('.');
    let mut found =
        names.next().and_then(|name| kept.get(name)).ok_or_else(|| format!("{text}: nothing is kept so"))?;
    for name in names {
        let field = match name.parse::<usize>() {
            Ok(index) => found.get(index),
            Err(_) => found.get(name),
        };
        found = field.ok_or_else(|| format!("{text}: there is no {name} in {found}"))?;
    }
    if more == 0 {
        return Ok(found.clone());
    }
    let number = found.as_u64().and_then(|number| number.checked_add_signed(more));
    number.map(Value::from).ok_or_else(|| format!("{text}: {found} is no such number"))
}

/// Compares an answer with the expected one.
///
/// # Errors
/// The first difference.
pub fn compare(expected: &Value, answer: &Value) -> Result<(), String> {
    compare_at("", expected, answer)
}

fn compare_at(path: &str, expected: &Value, answer: &Value) -> Result<(), String> {
    match (expected, answer) {
        (Value::Object(expected), Value::Object(answer)) => {
            for (name, expected) in expected {
                let path = format!("{path}.{name}");
                let found = answer
                    .get(name)
                    .ok_or_else(|| format!("{path} is missing in {}", short(&answer.clone().into())))?;
                compare_at(&path, expected, found)?;
            }
            Ok(())
        }
        (Value::Array(expected), Value::Array(answer)) => {
            for (index, (expected, answer)) in expected.iter().zip(answer).enumerate() {
                compare_at(&format!("{path}.{index}"), expected, answer)?;
            }
            if expected.len() != answer.len() {
                let answer = short(&Value::from(answer.clone()));
                return Err(format!("{path} has {answer}, not {} elements", expected.len()));
            }
            Ok(())
        }
        (Value::Object(over), Value::Number(answer)) if over.len() == 1 && over.contains_key("over") => {
            if answer.as_u64() > over["over"].as_u64() {
                Ok(())
            } else {
                Err(format!("{path} is {answer}, not over {}", over["over"]))
            }
        }
        (Value::Object(with), Value::String(text)) if with.len() == 1 && with.contains_key("contains") => {
            let has = |part: &Value| part.as_str().is_some_and(|part| text.contains(part));
            if with["contains"].as_array().is_some_and(|parts| parts.iter().all(has)) {
                Ok(())
            } else {
                Err(format!("{path} is {}, and does not contain all of {}", short(answer), with["contains"]))
            }
        }
        (_, Value::String(_)) if expected["one_of"].as_array().is_some_and(|texts| texts.contains(answer)) => Ok(()),
        _ if expected == answer => Ok(()),
        _ => Err(format!("{path} is {}, not {}", short(answer), short(expected))),
    }
}

/// A value, shortened for people.
#[must_use]
pub fn short(value: &Value) -> String {
    const SHOWN: usize = 300;
    let text = value.to_string();
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_expectation_checks_only_the_fields_that_it_names() {
        let answer = json!({ "revision": 7, "kv": { "value": "1", "version": 2 }, "events": [1, 2] });
        compare(&json!({ "kv": { "value": "1" }, "revision": { "over": 6 } }), &answer).unwrap();
        compare(&json!({ "kv": { "value": { "contains": ["1"] } } }), &answer).unwrap();
        for wrong in [
            json!({ "kv": { "value": { "contains": ["1", "2"] } } }),
            json!({ "kv": { "value": { "contains": "2" } } }),
            json!({ "kv": null }),
            json!({ "kv": { "value": "2" } }),
            json!({ "kv": { "valeu": null } }),
            json!({ "events": [1] }),
            json!({ "events": [1, 2, 3] }),
            json!({ "revision": "7" }),
            json!({ "revision": { "over": 7 } }),
        ] {
            compare(&wrong, &answer).unwrap_err();
        }
    }

    #[test]
    fn references_lead_to_earlier_answers_or_are_errors() {
        let kept = Kept::from([("put".to_owned(), json!({ "revision": 7, "kvs": [{ "key": "a" }] }))]);
        let resolved = |text: &str| resolve(&json!(text), &kept);
        assert_eq!(resolved("$put.revision"), Ok(json!(7)));
        assert_eq!(resolved("$put.revision+1"), Ok(json!(8)));
        assert_eq!(resolved("$put.revision-1"), Ok(json!(6)));
        assert_eq!(resolved("$put.kvs.0.key"), Ok(json!("a")));
        assert_eq!(resolve(&json!({ "fill": "a", "bytes": 3 }), &kept), Ok(json!("aaa")));
        for nothing in ["$get.revision", "$put.revisoin", "$put.revision-8", "$put.kvs.1"] {
            resolved(nothing).unwrap_err();
        }
    }
}
