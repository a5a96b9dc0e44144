//! The messages between the host languages and the client: what reads and writes them in Go, Kotlin, Swift and
//! TypeScript, and the types in Rust. TypeScript differs from what follows: see its module.
//!
//! A message that the client reads has a function that writes it, with an argument for each field. One that the client
//! writes has a type that reads it. Neither has defaults, so that a host which does not follow a new field does not
//! compile. Messages within a message stay unread until the host asks for them: it makes its own types of them, and a
//! second set of objects would take time.
//!
//! Messages with a `oneof`, and the batches, are read and written field by field, and have only the numbers. Those of
//! enumerations have names, too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use protox::prost_reflect::{Cardinality, DescriptorPool, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};

use super::stubs;
use super::vocabulary::words;

mod go;
mod kotlin;
mod swift;
mod typescript;

/// The enumerations that each language gets from the vocabulary, which has more values than the protocol.
const VOCABULARY_ENUMS: [&str; 2] = ["ErrorCode", "ErrorCause"];

const NOTICE: &str = "Generated from bindings/bridge/messages.proto by `make generate`; change it there.";
const PACKAGE: &str = "d_engine.bridge";

/// What hosts leave to the client.
const OF_THE_CLIENT: [&str; 14] = [
    "change_access",
    "change_history",
    "change_member",
    "compact",
    "history",
    "load",
    "login",
    "session",
    "session_close",
    "session_register",
    "session_renew",
    "show_access",
    "show_history",
    "transfer_leadership",
];

/// What hosts need to know.
pub(super) struct Messages {
    pub(super) messages: Vec<Message>,
    /// The enumerations that their fields hold, by name, such as `WatchEventKind`. Each value has its name, such as
    /// `not_applied`, and its number; those that stand for none are left out.
    pub(super) enums: BTreeMap<String, Vec<(String, i32)>>,
}

/// A message, as all host languages need it.
pub(super) struct Message {
    /// `GetManyRequest`
    pub(super) name: String,
    pub(super) fields: Vec<Field>,
    pub(super) use_: Use,
    /// Whether hosts write it. Otherwise, they read it.
    pub(super) is_written: bool,
    pub(super) descriptor: MessageDescriptor,
}

/// What hosts do with a message.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Use {
    Read,
    Write,
    /// Field by field.
    Numbers,
}

pub(super) struct Field {
    /// `return_previous`
    pub(super) name: String,
    pub(super) number: u32,
    pub(super) holds: Holds,
    pub(super) times: Times,
    pub(super) descriptor: FieldDescriptor,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Holds {
    /// An unsigned integer of any kind, or an enumeration.
    Number,
    /// An `int64`.
    Signed,
    Flag,
    Bytes,
    Text,
    Message,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Times {
    /// Absent if it has the default value.
    One,
    /// Absent, or of any value.
    Optional,
    Many,
}

impl Field {
    /// `returnPrevious`
    pub(super) fn camel(&self) -> String {
        camel(&self.name)
    }
}

impl Message {
    /// `getManyRequest`
    pub(super) fn camel(&self) -> String {
        self.name[..1].to_lowercase() + &self.name[1..]
    }
}

/// `returnPrevious`, of `return_previous`
fn camel(name: &str) -> String {
    let mut words = name.split('_');
    words.next().into_iter().map(str::to_owned).chain(words.map(capital)).collect()
}

fn capital(word: &str) -> String {
    word[..1].to_uppercase() + &word[1..]
}

/// Every generated file: where it stands and what it must hold.
pub(super) fn files(proto: &Path, root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let bridge = root.join("bindings/bridge");
    let file = bridge.join("messages.proto");
    let descriptors =
        protox::compile([&file, &proto.join("d_engine/v1/pipeline.proto")], [bridge.as_path(), proto]).unwrap();
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone()).unwrap();
    let messages = messages(&pool);
    let rust = stubs(PACKAGE, |builder| {
        // A large part of a rare answer: otherwise, every answer would take as much room.
        let builder = builder.boxed(".d_engine.bridge.Opened.last_run");
        // The options contain secrets.
        let builder = builder.skip_debug([".d_engine.bridge.ClientOptions"]);
        builder.extern_path(".d_engine.v1", "::d_engine_proto::v1").compile_fds(descriptors).unwrap();
    });
    [
        (bridge.join("src/generated/messages.rs"), with_protocol(&rust, &pool)),
        (root.join("go/messages.go"), go::file(&messages)),
        (root.join("kotlin/src/main/kotlin/dengine/internal/generated/Messages.kt"), kotlin::file(&messages)),
        (root.join("swift/Sources/DEngine/Messages.swift"), swift::file(&messages)),
        (root.join("node/src/generated/messages.ts"), typescript::file(&messages)),
    ]
    .map(|(path, text)| (path, text.into_bytes()))
    .into()
}

/// The messages that hosts use, by name: the options of a client, and those that an operation or an answer can contain.
fn messages(pool: &DescriptorPool) -> Messages {
    let mut found: Vec<Message> = Vec::new();
    let mut enums = BTreeMap::new();
    for (root, use_) in [("Operations", Use::Write), ("Answers", Use::Read), ("ClientOptions", Use::Write)] {
        let mut names = BTreeSet::new();
        let mut open_ends = vec![pool.get_message_by_name(&format!("{PACKAGE}.{root}")).unwrap()];
        while let Some(message) = open_ends.pop() {
            if !names.insert(message.name().to_owned()) {
                continue;
            }
            let fields = fields(pool, &message);
            let inner = fields.iter().filter_map(|field| field.kind().as_message().cloned());
            open_ends.extend(inner);
            enums.extend(fields.iter().filter_map(|field| field.kind().as_enum().map(enumeration)));
            let is_batch = matches!(message.name(), "Operations" | "Answers");
            let by_field = is_batch || message.oneofs().any(|oneof| !oneof.is_synthetic());
            found.push(Message {
                name: message.name().to_owned(),
                fields: fields.iter().map(field).collect(),
                use_: if by_field { Use::Numbers } else { use_ },
                is_written: use_ == Use::Write,
                descriptor: message.clone(),
            });
        }
    }
    // One without fields needs neither reader nor writer.
    found.retain(|message| !message.fields.is_empty());
    found.sort_by(|a, b| a.name.cmp(&b.name));
    enums.retain(|name, _| !VOCABULARY_ENUMS.contains(&name.as_str()));
    Messages { messages: found, enums }
}

fn enumeration(of: &EnumDescriptor) -> (String, Vec<(String, i32)>) {
    let owner = of.parent_message().map(|message| message.name().to_owned()).unwrap_or_default();
    let prefix = words(of.name()).replace(' ', "_") + "_";
    let values = of.values().map(|value| {
        let name = value.name().to_lowercase();
        (name.strip_prefix(&prefix).unwrap().to_owned(), value.number())
    });
    (owner + of.name(), values.filter(|(name, _)| name != "unspecified").collect())
}

/// The fields of a message, with those of the protocol for an operation and an answer.
fn fields(pool: &DescriptorPool, message: &MessageDescriptor) -> Vec<FieldDescriptor> {
    let mut fields: Vec<_> = message.fields().collect();
    if message.package_name() == PACKAGE {
        fields.extend(of_protocol(pool, message.name()));
    }
    let own: Vec<_> = message.fields().map(|field| field.name().to_owned()).collect();
    let is_protocols = |field: &FieldDescriptor| field.parent_message() != message;
    fields.retain(|field| {
        // The client's own `status` names the node.
        let is_replaced = is_protocols(field) && own.iter().any(|name| name == field.name());
        !is_replaced && !OF_THE_CLIENT.contains(&field.name())
    });
    fields.sort_by_key(FieldDescriptor::number);
    fields
}

/// The requests of the protocol that an operation can have, or the replies of an answer.
fn of_protocol(pool: &DescriptorPool, message: &str) -> Vec<FieldDescriptor> {
    let protocol = match message {
        "Operation" | "Answer" => pool.get_message_by_name(&format!("d_engine.v1.{message}")).unwrap(),
        _ => return Vec::new(),
    };
    protocol.oneofs().next().unwrap().fields().collect()
}

fn field(field: &FieldDescriptor) -> Field {
    let holds = match field.kind() {
        Kind::Message(_) => Holds::Message,
        Kind::Bytes => Holds::Bytes,
        Kind::String => Holds::Text,
        Kind::Bool => Holds::Flag,
        Kind::Int64 => Holds::Signed,
        Kind::Float | Kind::Double | Kind::Sint32 | Kind::Sint64 => panic!("no host can read {}", field.full_name()),
        _ => Holds::Number,
    };
    let times = match field.cardinality() {
        Cardinality::Repeated => Times::Many,
        _ if holds == Holds::Message || field.supports_presence() => Times::Optional,
        _ => Times::One,
    };
    let is_packed = times == Times::Many && matches!(holds, Holds::Number | Holds::Signed | Holds::Flag);
    assert!(!is_packed, "no host can read {}", field.full_name());
    Field { name: field.name().to_owned(), number: field.number(), holds, times, descriptor: field.clone() }
}

/// Adds the requests and replies of the protocol to the types for `Operation` and `Answer`.
fn with_protocol(rust: &str, pool: &DescriptorPool) -> String {
    let mut rust = rust.to_owned();
    for (message, oneof) in [("Operation", "request"), ("Answer", "reply")] {
        let tags: Vec<_> = of_protocol(pool, message).iter().map(|field| field.number().to_string()).collect();
        let of = format!("::d_engine_proto::v1::{}::{}", message.to_lowercase(), capital(oneof));
        let head = format!("pub struct {message} {{\n");
        let field = format!(
            "{head}    /// A {oneof} of the protocol.\n    #[prost(oneof = \"{of}\", tags = \"{}\")]\n    \
             pub {oneof}: ::core::option::Option<{of}>,\n",
            tags.join(", ")
        );
        assert!(rust.contains(&head), "prost does not write: {head}");
        // Not all messages of the protocol can be hashed.
        let derives = |traits: &str| format!("#[derive({traits}::prost::Message)]\n{head}");
        rust = rust.replace(&derives("Clone, PartialEq, Eq, Hash, "), &derives("Clone, PartialEq, "));
        rust = rust.replace(&head, &field);
    }
    super::rustfmt(&rust)
}
