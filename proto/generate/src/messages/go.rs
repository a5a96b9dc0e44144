//! `go/messages.go`, formatted as `gofmt` does.

use std::fmt::Write as _;

use super::{Field, Holds, Message, Messages, NOTICE, Times, Use, camel, capital};

pub(super) fn file(Messages { messages, enums }: &Messages) -> String {
    let mut out = format!("// Code {} DO NOT EDIT.\n\npackage dengine\n", NOTICE.replace("Generated", "generated"));
    for message in messages {
        match message.use_ {
            Use::Numbers => {
                let fields = message.fields.iter().map(|field| (field.camel(), i64::from(field.number)));
                numbers(&mut out, "fields", &message.name, fields);
            }
            Use::Write => writer(&mut out, message),
            Use::Read => reader(&mut out, message),
        }
    }
    for (name, values) in enums {
        numbers(&mut out, "values", name, values.iter().map(|(value, number)| (camel(value), i64::from(*number))));
    }
    out
}

/// Lines of two columns.
fn columns(out: &mut String, lines: &[(String, String)]) {
    let width = lines.iter().map(|(first, _)| first.len()).max().unwrap_or_default();
    for (first, second) in lines {
        writeln!(out, "\t{first:width$} {second}").unwrap();
    }
}

fn numbers(out: &mut String, what: &str, of: &str, named: impl Iterator<Item = (String, i64)>) {
    writeln!(out, "\n// The {what} of {of}.\nconst (").unwrap();
    let prefix = of[..1].to_lowercase() + &of[1..];
    let lines = named.map(|(name, number)| (format!("{prefix}{}", capital(&name)), format!("= {number}")));
    columns(out, &lines.collect::<Vec<_>>());
    out.push_str(")\n");
}

fn writer(out: &mut String, message: &Message) {
    let mut kinds = Vec::new();
    let mut arguments = vec!["b []byte".to_owned()];
    let mut body = String::new();
    for field in &message.fields {
        let (name, number) = (argument(field), field.number);
        // Text and bytes alike, and any message: Go makes a function for each.
        let mut generic = |bound: &str| {
            let kind = format!("T{}", kinds.len() + 1);
            kinds.push(format!("{kind} {bound}"));
            kind
        };
        let (kind, usual, always) = match field.holds {
            Holds::Number => ("uint64".to_owned(), "appendNumber", "appendZero"),
            Holds::Signed => ("int64".to_owned(), "appendSigned", "appendSignedZero"),
            Holds::Flag => ("bool".to_owned(), "appendBool", ""),
            Holds::Bytes | Holds::Text => (generic("text"), "appendBytes", "appendField"),
            Holds::Message if field.times == Times::Many => (generic("appender"), "", "appendMessage"),
            Holds::Message => ("appender".to_owned(), "", "appendMessage"),
        };
        match field.times {
            Times::One => {
                arguments.push(format!("{name} {kind}"));
                writeln!(body, "\tb = {usual}(b, {number}, {name})").unwrap();
            }
            Times::Optional if field.holds == Holds::Message => {
                arguments.push(format!("{name} {kind}"));
                writeln!(body, "\tif {name} != nil {{\n\t\tb = {always}(b, {number}, {name})\n\t}}").unwrap();
            }
            Times::Optional => {
                arguments.push(format!("{name} *{kind}"));
                writeln!(body, "\tif {name} != nil {{\n\t\tb = {always}(b, {number}, *{name})\n\t}}").unwrap();
            }
            Times::Many => {
                arguments.push(format!("{name} []{kind}"));
                writeln!(body, "\tfor _, one := range {name} {{\n\t\tb = {always}(b, {number}, one)\n\t}}").unwrap();
            }
        }
    }
    let kinds = if kinds.is_empty() { String::new() } else { format!("[{}]", kinds.join(", ")) };
    let (name, arguments) = (&message.name, arguments.join(", "));
    writeln!(out, "\nfunc append{name}{kinds}({arguments}) []byte {{\n{body}\treturn b\n}}").unwrap();
}

/// The name of a field as an argument, which must be no word of the language.
fn argument(field: &Field) -> String {
    match field.camel().as_str() {
        "range" => "keys".to_owned(),
        name => name.to_owned(),
    }
}

fn reader(out: &mut String, message: &Message) {
    let Message { name, fields, .. } = message;
    let kind = format!("{}Message", message.camel());
    writeln!(out, "\n// Bytes are parts of what was read, and messages not read yet.\ntype {kind} struct {{").unwrap();
    let lines = fields.iter().map(|field| {
        let one = match field.holds {
            Holds::Number => "uint64",
            Holds::Signed => "int64",
            Holds::Flag => "bool",
            Holds::Bytes | Holds::Text | Holds::Message => "[]byte",
        };
        (field.camel(), if field.times == Times::Many { format!("[]{one}") } else { one.to_owned() })
    });
    columns(out, &lines.collect::<Vec<_>>());
    writeln!(
        out,
        "}}\n\nfunc read{name}(b []byte) (m {kind}, err error) {{\n\tall := fields{{rest: b}}\n\t\
         for part, ok := all.next(); ok; part, ok = all.next() {{\n\t\tswitch part.id {{"
    )
    .unwrap();
    for field in fields {
        let (name, number) = (field.camel(), field.number);
        let value = match field.holds {
            Holds::Number => "part.number",
            Holds::Signed => "int64(part.number)",
            Holds::Flag => "part.number != 0",
            Holds::Bytes | Holds::Text | Holds::Message => "part.bytes",
        };
        let value = if field.times == Times::Many { format!("append(m.{name}, {value})") } else { value.to_owned() };
        writeln!(out, "\t\tcase {number}:\n\t\t\tm.{name} = {value}").unwrap();
    }
    out.push_str("\t\t}\n\t}\n\treturn m, all.err\n}\n");
}
