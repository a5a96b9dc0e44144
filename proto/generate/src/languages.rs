//! The errors and causes of the vocabulary, as the protocol and each language but Rust name them.

use std::fmt::Write as _;

use super::NOTICE;
use super::vocabulary::{CAUSE_DOC, ErrorRow, OUTAGE_DOC, Vocabulary};

/// `proto/d_engine/v1/error_codes.proto`
pub(crate) fn protobuf(vocabulary: &Vocabulary) -> String {
    let mut out = format!("{NOTICE}syntax = \"proto3\";\npackage d_engine.v1;\n");
    out.push_str("option go_package = \"d_engine/v1;denginev1\";\n\nenum ErrorCode {\n");
    out.push_str("  ERROR_CODE_UNSPECIFIED = 0;\n");
    for row in vocabulary.of_servers() {
        writeln!(out, "  // {}\n  ERROR_CODE_{} = {};", row.meaning, row.screaming(), row.number).unwrap();
    }
    writeln!(out, "}}\n\n// {CAUSE_DOC}\nenum ErrorCause {{\n  ERROR_CAUSE_UNSPECIFIED = 0;").unwrap();
    for row in vocabulary.causes.iter().filter(|row| row.is_of_servers()) {
        writeln!(out, "  // {}\n  ERROR_CAUSE_{} = {};", row.meaning, row.screaming(), row.number).unwrap();
    }
    out + "}\n"
}

/// `bindings/c/src/code.rs`, from which the header has them.
pub(crate) fn c(vocabulary: &Vocabulary) -> String {
    let mut out = format!("{NOTICE}\n//! What functions return that failed.\n\n");
    for row in &vocabulary.errors {
        writeln!(out, "/// {}\npub const D_ENGINE_{}: i32 = {};", row.meaning, row.screaming(), row.number).unwrap();
    }
    out += "\n/// The error has no cause that this version knows.\npub const D_ENGINE_CAUSE_NONE: i32 = 0;\n";
    for row in &vocabulary.causes {
        let name = row.screaming();
        writeln!(out, "/// {}\npub const D_ENGINE_CAUSE_{name}: i32 = {};", row.meaning, row.number).unwrap();
    }
    out
}

/// `go/codes.go`
pub(crate) fn go(vocabulary: &Vocabulary) -> String {
    let mut out = "// Code generated from proto/vocabulary.toml by `make generate`; change it there. DO NOT EDIT.\n\n\
                   package dengine\n\n\
                   // What a call can fail with. The message of an [*Error] says what to do about it.\nconst (\n"
        .to_owned();
    for row in &vocabulary.errors {
        writeln!(out, "\t// {}\n\tErr{} Code = {}", row.meaning, row.name, row.number).unwrap();
    }
    out +=
        ")\n\n// The code in words; none for one from a newer version.\nfunc (c Code) words() string {\n\tswitch c {\n";
    for row in &vocabulary.errors {
        writeln!(out, "\tcase Err{}:\n\t\treturn {:?}", row.name, row.words()).unwrap();
    }
    out += "\tdefault:\n\t\treturn \"\"\n\t}\n}\n\n// The causes of an [*Error].\nconst (\n\
            \t// The error has no cause that this version knows.\n\tCauseNone Cause = 0\n";
    for row in &vocabulary.causes {
        writeln!(out, "\t// {}\n\tCause{} Cause = {}", row.meaning, row.name, row.number).unwrap();
    }
    out += ")\n\n// String returns the cause in words.\nfunc (c Cause) String() string {\n\tswitch c {\n";
    for row in &vocabulary.causes {
        writeln!(out, "\tcase Cause{}:\n\t\treturn {:?}", row.name, row.words()).unwrap();
    }
    out + "\tdefault:\n\t\treturn \"none\"\n\t}\n}\n"
}

/// `swift/Sources/DEngine/ErrorKind.swift`
pub(crate) fn swift(vocabulary: &Vocabulary) -> String {
    let mut out = format!(
        "{NOTICE}\nextension DEngineError {{\n    \
         /// What a call can fail with. The numbers are the same in every language. Later versions add kinds, so a\n    \
         /// `switch` needs a `default`.\n    \
         public struct Kind: RawRepresentable, Hashable, Sendable, CustomStringConvertible {{\n        \
         /// The number of the kind.\n        public let rawValue: Int32\n\n        \
         /// The kind with this number.\n        \
         public init(rawValue: Int32) {{ self.rawValue = rawValue }}\n\n        \
         /// The kind of an error with this code, or ``unrecognized`` if this version does not know the code.\n        \
         public init(code: Int32) {{ self = Self.names[code] == nil ? .unrecognized : Self(rawValue: code) }}\n\n        \
         /// The name of the kind, such as `leaseNotFound`.\n        \
         public var description: String {{ Self.names[rawValue] ?? String(rawValue) }}\n\n"
    );
    for row in &vocabulary.errors {
        let name = match row.camel().as_str() {
            "internal" => "`internal`".to_owned(),
            name => name.to_owned(),
        };
        writeln!(out, "        /// {}", row.meaning).unwrap();
        writeln!(out, "        public static let {name} = Kind(rawValue: {})", row.number).unwrap();
    }
    out += "\n        private static let names: [Int32: String] = [\n";
    for row in &vocabulary.errors {
        writeln!(out, "            {}: {:?},", row.number, row.camel()).unwrap();
    }
    out + "        ]\n    }\n\n" + &swift_causes(vocabulary) + "}\n"
}

fn swift_causes(vocabulary: &Vocabulary) -> String {
    let mut out = format!(
        "    /// {CAUSE_DOC}\n    /// Later versions add causes, so a `switch` needs a `default`.\n    \
         public struct Cause: RawRepresentable, Hashable, Sendable, CustomStringConvertible {{\n        \
         /// The number of the cause, which is the same in every language.\n        public let rawValue: Int32\n\n        \
         /// The cause with this number, or `nil` if this version does not know it.\n        \
         public init?(rawValue: Int32) {{\n            guard Self.names[rawValue] != nil else {{ return nil }}\n            \
         self.rawValue = rawValue\n        }}\n\n        \
         private init(_ number: Int32) {{ rawValue = number }}\n\n        \
         /// The name of the cause, such as `quotaExceeded`.\n        \
         public var description: String {{ Self.names[rawValue] ?? String(rawValue) }}\n\n"
    );
    for row in &vocabulary.causes {
        writeln!(out, "        /// {}", row.meaning).unwrap();
        writeln!(out, "        public static let {} = Cause({})", row.camel(), row.number).unwrap();
    }
    out += "\n        private static let names: [Int32: String] = [\n";
    for row in &vocabulary.causes {
        writeln!(out, "            {}: {:?},", row.number, row.camel()).unwrap();
    }
    out + "        ]\n    }\n"
}

/// `kotlin/src/main/kotlin/dengine/ErrorKind.kt`
pub(crate) fn kotlin(vocabulary: &Vocabulary) -> String {
    let mut out = format!(
        "{NOTICE}\npackage dengine\n\n/** What a caller acts on. Later versions add kinds, so a `when` needs an `else`. */\n\
         public enum class ErrorKind(\n    \
         /** The same in every language. */\n    public val number: Int,\n) {{\n"
    );
    for row in &vocabulary.errors {
        writeln!(out, "    /** {} */\n    {}({}),\n", row.meaning, row.screaming(), row.number).unwrap();
    }
    let outages = vocabulary.outages(|row| row.screaming(), ", ");
    writeln!(out, "    ;\n\n    /** {OUTAGE_DOC} */\n    internal val isOutage: Boolean").unwrap();
    writeln!(out, "        get() = this in setOf({outages})").unwrap();
    out + "\n    internal companion object {\n        \
           fun of(number: Int): ErrorKind = entries.find { it.number == number } ?: UNRECOGNIZED\n    }\n}\n"
}

/// `kotlin/src/main/kotlin/dengine/ErrorCause.kt`
pub(crate) fn kotlin_causes(vocabulary: &Vocabulary) -> String {
    let row = |row: &ErrorRow| format!("    /** {} */\n    {}({}),\n", row.meaning, row.screaming(), row.number);
    format!(
        "{NOTICE}\npackage dengine\n\n/**\n * {CAUSE_DOC}\n * Later versions add causes, so a `when` needs an `else`.\n */\n\
         public enum class ErrorCause(\n    /** The same in every language. */\n    public val number: Int,\n) {{\n{}}}\n",
        vocabulary.causes.iter().map(row).collect::<Vec<_>>().join("\n")
    )
}

/// `node/src/generated/codes.ts`
pub(crate) fn typescript(vocabulary: &Vocabulary) -> String {
    let mut out = format!(
        "{NOTICE}\n/** The error codes, with the numbers that they have in every language. */\n\
         export const ERROR_NUMBERS = {{\n"
    );
    for row in &vocabulary.errors {
        writeln!(out, "  /** {} */\n  {}: {},", row.meaning, row.name, row.number).unwrap();
    }
    out += "} as const;\n\n/** The causes of errors, with the numbers that they have in every language. */\n\
            export const CAUSE_NUMBERS = {\n";
    for row in &vocabulary.causes {
        writeln!(out, "  /** {} */\n  {}: {},", row.meaning, row.name, row.number).unwrap();
    }
    let outages = vocabulary.outages(|row| format!("{:?}", row.name), ", ");
    format!(
        "{out}}} as const;\n\n/** {OUTAGE_DOC} */\nexport function isOutageCode(code: string): boolean {{\n  \
         return [{outages}].includes(code);\n}}\n"
    )
}

/// `python/d_engine/_codes.py`
pub(crate) fn python(vocabulary: &Vocabulary) -> String {
    let outages = vocabulary.outages(|row| format!("    errors.{},\n", row.name), "");
    format!(
        "\"\"\"{}\"\"\"\n\nfrom d_engine import errors\n\nOUTAGE: tuple[type[errors.Error], ...] = (\n{outages})\n\
         \"\"\"The errors of a request that was retried until its timeout.\"\"\"\n",
        NOTICE.trim_start_matches('/').trim()
    )
}

/// `python/d_engine/causes.py`
pub(crate) fn python_causes(vocabulary: &Vocabulary) -> String {
    let mut out = format!(
        "\"\"\"{}\"\"\"\n\nimport enum\n\n\nclass ErrorCause(enum.Enum):\n    \"\"\"{CAUSE_DOC}\"\"\"\n",
        NOTICE.trim_start_matches('/').trim()
    );
    for row in &vocabulary.causes {
        writeln!(out, "\n    {} = {}\n    \"\"\"{}\"\"\"", row.screaming(), row.number, row.meaning).unwrap();
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_error_gets_a_kind_in_kotlin_and_swift() {
        let mut vocabulary = Vocabulary::read("../vocabulary.toml".as_ref());
        vocabulary.errors.push(toml::from_str("name = 'New'\nnumber = 199\nmeaning = ''\nremedy = ''").unwrap());
        assert!(kotlin(&vocabulary).contains("NEW(199)"));
        assert!(swift(&vocabulary).contains("static let new = Kind(rawValue: 199)"));
    }
}
