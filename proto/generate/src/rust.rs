//! The vocabulary in Rust: what server and client share, and the kinds that callers of the client act on.

use std::fmt::Write as _;

use super::vocabulary::{CAUSE_DOC, ErrorRow, OUTAGE_DOC, Vocabulary};
use super::{NOTICE, rustfmt};

/// A function of an enum that has another result for each variant.
struct Column {
    doc: &'static str,
    signature: String,
    value: fn(&ErrorRow) -> String,
}

/// What every enum of errors can tell; `function` is `fn` or `const fn`.
fn columns(function: &str) -> Vec<Column> {
    vec![
        Column {
            doc: "The number, the same in every language; never reused. From 100 on it is of what only clients meet.",
            signature: format!("{function} number(self) -> i32"),
            value: |row| row.number.to_string(),
        },
        Column {
            doc: "The name, the same in every language.",
            signature: format!("{function} name(self) -> &'static str"),
            value: |row| format!("{:?}", row.name),
        },
        Column {
            doc: "The suggested remedy, in one sentence.",
            signature: format!("{function} remedy(self) -> &'static str"),
            value: |row| format!("{:?}", row.remedy),
        },
    ]
}

/// `proto/src/vocabulary.rs`
pub(crate) fn shared(vocabulary: &Vocabulary) -> String {
    let rows: Vec<_> = vocabulary.of_servers().collect();
    let mut columns = columns("const fn");
    let causes = enumeration("ErrorCause", CAUSE_DOC, &vocabulary.causes.iter().collect::<Vec<_>>(), &columns);
    columns.extend([
        Column {
            doc: "What happened, in one sentence.",
            signature: "const fn meaning(self) -> &'static str".to_owned(),
            value: |row| format!("{:?}", row.meaning),
        },
        Column {
            doc: "The gRPC status code that carries it.",
            signature: "fn grpc(self) -> tonic::Code".to_owned(),
            value: |row| format!("tonic::Code::{}", row.grpc.as_deref().unwrap()),
        },
        Column {
            doc: "Where the same request may be sent again, its outcome permitting.",
            signature: "fn retry(self) -> RetryWhere".to_owned(),
            value: |row| {
                let place = match row.retry.as_deref().unwrap() {
                    "never" => "Never",
                    "here" => "Here",
                    "leader" => "Leader",
                    other => panic!("{}: unknown retry {other:?}", row.name),
                };
                format!("RetryWhere::{place}")
            },
        },
    ]);
    let doc = "Why a server refused a request. A code exists only if a caller would act differently on it.";
    let codes = enumeration("ErrorCode", doc, &rows, &columns);
    let mut out = format!("{NOTICE}\nuse crate::RetryWhere;\n\n{codes}\n{causes}");
    for (module, doc, rows) in [
        ("limits", "Bounds that are part of the protocol.", &vocabulary.limits),
        ("defaults", "Defaults of options that every language's client has.", &vocabulary.defaults),
    ] {
        writeln!(out, "\n/// {doc}\npub mod {module} {{").unwrap();
        for (name, row) in rows {
            writeln!(out, "    /// {}\n    pub const {}: u64 = {};", row.meaning, name.to_ascii_uppercase(), row.value)
                .unwrap();
        }
        out.push_str("}\n");
    }
    rustfmt(&out)
}

/// `client-rust/src/types/error_kind.rs`
pub(crate) fn client(vocabulary: &Vocabulary) -> String {
    let rows: Vec<_> = vocabulary.errors.iter().collect();
    let doc = "The kind of an error, which a caller acts on. All languages share the kinds; some never occur in Rust.";
    let outages = vocabulary.outages(|row| format!("Self::{}", row.name), " | ");
    rustfmt(&format!(
        "{NOTICE}\n{}\nimpl ErrorKind {{\n/// {OUTAGE_DOC}\n#[must_use]\n\
         pub fn is_outage(self) -> bool {{ matches!(self, {outages}) }}\n}}\n",
        enumeration("ErrorKind", doc, &rows, &columns("fn"))
    ))
}

fn enumeration(name: &str, doc: &str, rows: &[&ErrorRow], columns: &[Column]) -> String {
    let mut out = format!("/// {doc}\n#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]\n#[non_exhaustive]\n");
    writeln!(out, "pub enum {name} {{").unwrap();
    for row in rows {
        writeln!(out, "    /// {}\n    {},", row.meaning, row.name).unwrap();
    }
    let all: String = rows.iter().map(|row| format!("Self::{},", row.name)).collect();
    writeln!(out, "}}\n\nimpl {name} {{").unwrap();
    writeln!(out, "    /// Each of them, by ascending number.\n    pub const ALL: &'static [Self] = &[{all}];")
        .unwrap();
    for Column { doc, signature, value } in columns {
        writeln!(out, "\n    /// {doc}\n    #[must_use]\n    pub {signature} {{\n        match self {{").unwrap();
        for row in rows {
            writeln!(out, "            Self::{} => {},", row.name, value(row)).unwrap();
        }
        out.push_str("        }\n    }\n");
    }
    out + "\n    /// The one of a number; `None` for one from a newer version.\n    #[must_use]\n    \
           pub fn from_number(number: i32) -> Option<Self> {\n        \
           Self::ALL.iter().copied().find(|known| known.number() == number)\n    }\n}\n"
}
