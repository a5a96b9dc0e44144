//! `node/src/generated/messages.ts`
//!
//! Each message is a plain object with a function that writes or reads it whole. The client returns the objects that are
//! read to the application, so their types carry the comments of the `.proto` files.

use std::fmt::Write as _;

use protox::prost_reflect::Kind;

use super::{Field, Holds, Message, Messages, NOTICE, Times, camel, enumeration};
use crate::grpc::comment;

/// Message fields that are never absent, so that their types need no `undefined`.
const ALWAYS_SET: [&str; 3] = ["header", "WatchEvent.kv", "OperationError.detail"];

/// The endings of the names of 64-bit fields that stay below 2^53. All other 64-bit fields are `bigint`.
const SMALL: [&str; 9] = ["_ms", "_bytes", "candidate", "count", "deleted", "handle", "keys", "limit", "permits"];

pub(super) fn file(Messages { messages, enums }: &Messages) -> String {
    let mut out = format!(
        "// {NOTICE}\n\nimport type {{ Buffer }} from \"node:buffer\";\n\
         import {{ type Bytes, EMPTY, type Reader, type Writer }} from \"../wire.js\";\n"
    );
    for (name, values) in enums {
        let names: Vec<_> = values.iter().map(|(value, _)| format!("{:?}", camel(value))).collect();
        writeln!(out, "\nexport type {name} = {};\nexport const {name} = {{", names.join(" | ")).unwrap();
        for (value, number) in values {
            writeln!(out, "  {}: {number},", camel(value)).unwrap();
        }
        out.push_str("} as const;\n");
    }
    for message in messages {
        match message.name.as_str() {
            "Operation" => {
                numbers(&mut out, message);
                requests(&mut out, message);
            }
            "Operations" | "Answers" | "Answer" => numbers(&mut out, message),
            _ if message.is_written => writer(&mut out, message),
            _ => reader(&mut out, message),
        }
    }
    out
}

/// The numbers of the fields that the queue writes or reads itself.
fn numbers(out: &mut String, Message { name, fields, .. }: &Message) {
    writeln!(out, "\nexport const {name}Field = {{").unwrap();
    for field in fields.iter().filter(|field| !is_choice(field) || field.name == "error") {
        writeln!(out, "  {}: {},", field.camel(), field.number).unwrap();
    }
    out.push_str("} as const;\n");
}

/// A function for each request, which writes it as a field of its operation.
fn requests(out: &mut String, operation: &Message) {
    out.push_str("\nexport const requests = {\n");
    for field in operation.fields.iter().filter(|field| is_choice(field)) {
        let (name, number) = (field.camel(), field.number);
        if field.descriptor.kind().as_message().is_some_and(|message| message.fields().len() == 0) {
            writeln!(out, "  {name}: (w: Writer): void => w.bytes({number}, EMPTY, {name:?}),").unwrap();
        } else {
            writeln!(out, "  {name}: (w: Writer, m: {}): void => {},", kind(field, true), write(field, "m")).unwrap();
        }
    }
    out.push_str("};\n");
}

fn writer(out: &mut String, Message { name, fields, .. }: &Message) {
    writeln!(out, "\nexport interface {name} {{").unwrap();
    let mut body = String::new();
    for field in fields {
        let (name, kind) = (field.camel(), kind(field, true));
        let value = format!("m.{name}");
        if field.times == Times::Many {
            writeln!(out, "  readonly {name}?: readonly {kind}[] | undefined;").unwrap();
            writeln!(body, "  for (const one of w.list({value}, {name:?})) {};", write(field, "one")).unwrap();
        } else if field.times == Times::One && field.holds == Holds::Bytes {
            writeln!(out, "  readonly {name}: {kind};").unwrap();
            writeln!(body, "  {};", write(field, &value)).unwrap();
        } else {
            writeln!(out, "  readonly {name}?: {kind} | undefined;").unwrap();
            writeln!(body, "  if ({value} !== undefined) {};", write(field, &value)).unwrap();
        }
    }
    writeln!(out, "}}\n\nexport function write{name}(w: Writer, m: {name}): void {{\n{body}}}").unwrap();
}

/// The expression that writes `value` as this field.
fn write(field: &Field, value: &str) -> String {
    let (name, number, kind) = (field.camel(), field.number, kind(field, true));
    match field.holds {
        Holds::Number if field.descriptor.kind().as_enum().is_some() => {
            format!("w.choice({number}, {value}, {kind}, {name:?})")
        }
        Holds::Number => format!("w.number({number}, {value}, {name:?})"),
        Holds::Signed => format!("w.signed({number}, {value}, {name:?})"),
        Holds::Flag => format!("w.flag({number}, {value}, {name:?})"),
        Holds::Bytes | Holds::Text => format!("w.bytes({number}, {value}, {name:?})"),
        Holds::Message => format!("w.message({number}, {value}, write{kind})"),
    }
}

fn reader(out: &mut String, Message { name, fields, descriptor, .. }: &Message) {
    let file = descriptor.parent_file();
    // Further sentences describe the protocol.
    let summary = comment(&file, descriptor.path());
    let summary = summary.split_inclusive(". ").next().unwrap_or_default();
    writeln!(out, "\n{}export interface {name} {{", documented(summary, "")).unwrap();
    let (mut defaults, mut cases, mut last) = (String::new(), String::new(), "");
    for field in fields {
        let (property, kind) = (field.camel(), kind(field, false));
        let is_set =
            [&field.name, &format!("{name}.{}", field.name)].iter().any(|it| ALWAYS_SET.contains(&it.as_str()));
        let (wire_type, value, default) = read(field);
        out.push_str(&documented(&comment(&file, field.descriptor.path()), "  "));
        let (declared, default) = match field.times {
            Times::Many => (format!(": {kind}[]"), Some("[]".to_owned())),
            Times::Optional if is_choice(field) => (format!("?: {kind}"), None),
            Times::Optional if !is_set => (format!(": {kind} | undefined"), Some("undefined".to_owned())),
            Times::One | Times::Optional => (format!(": {kind}"), Some(default)),
        };
        writeln!(out, "  {property}{declared};").unwrap();
        if let Some(default) = default {
            writeln!(defaults, "    {property}: {default},").unwrap();
        }
        let set = if field.times == Times::Many { format!(".push({value})") } else { format!(" = {value}") };
        writeln!(cases, "      case {}: m.{property}{set}; break;", (field.number << 3) | wire_type).unwrap();
        if field.name == "header" {
            out.push_str("  /** The revision of the header. */\n  revision: bigint;\n");
            defaults.push_str("    revision: 0n,\n");
            last = "  m.revision = m.header.revision;\n";
        }
    }
    writeln!(
        out,
        "}}\n\nexport function read{name}(r: Reader, end: number): {name} {{\n  const m: {name} = {{\n{defaults}  }};\n  \
         while (r.at < end) {{\n    switch (r.tag()) {{\n{cases}      default: r.skip();\n    }}\n  }}\n{last}  return m;\n}}"
    )
    .unwrap();
}

/// The wire type of a field, the expression that reads it, and its default value.
fn read(field: &Field) -> (u32, String, String) {
    let plain = |wire_type, value: &str, default: &str| (wire_type, value.to_owned(), default.to_owned());
    let kind = kind(field, false);
    match field.descriptor.kind() {
        Kind::Message(_) => (2, format!("read{kind}(r, r.end())"), format!("read{kind}(r, 0)")),
        Kind::Bytes => plain(2, "r.bytes()", "EMPTY"),
        Kind::String => plain(2, "r.text()", "\"\""),
        Kind::Bool => plain(0, "r.number() !== 0", "false"),
        Kind::Fixed64 => plain(1, "r.fixed()", "0n"),
        Kind::Int64 => plain(0, "r.signed()", "0n"),
        _ if kind == "bigint" => plain(0, "r.bigint()", "0n"),
        Kind::Enum(of) if kind != "number" => {
            let (name, values) = enumeration(&of);
            let zero = values.iter().find(|(_, number)| *number == 0);
            let default = zero.map_or_else(|| "unknown".to_owned(), |(value, _)| camel(value));
            (0, format!("r.choice({name})"), format!("{default:?}"))
        }
        _ => plain(0, "r.number()", "0"),
    }
}

/// The type of one value of a field.
fn kind(field: &Field, is_written: bool) -> String {
    let is_small = SMALL.iter().any(|ending| field.name.ends_with(ending));
    match field.descriptor.kind() {
        Kind::Message(message) => message.name().to_owned(),
        Kind::Enum(of) if super::VOCABULARY_ENUMS.contains(&of.name()) => "number".to_owned(),
        Kind::Enum(of) if is_written => enumeration(&of).0,
        // A newer server may send another value.
        Kind::Enum(of) => format!("{} | \"unknown\"", enumeration(&of).0),
        Kind::Bytes if is_written => "Bytes".to_owned(),
        Kind::Bytes => "Buffer".to_owned(),
        Kind::String => "string".to_owned(),
        Kind::Bool => "boolean".to_owned(),
        Kind::Int64 if is_written => "bigint | number".to_owned(),
        Kind::Int64 => "bigint".to_owned(),
        Kind::Uint64 | Kind::Fixed64 if !is_small => "bigint".to_owned(),
        _ => "number".to_owned(),
    }
}

/// Whether a field is part of a `oneof`.
fn is_choice(field: &Field) -> bool {
    field.descriptor.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic())
}

/// A documentation comment with its line end, or nothing for an empty text.
fn documented(text: &str, indent: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{indent}/** {} */\n", text.trim().replace('\n', " ")) }
}
