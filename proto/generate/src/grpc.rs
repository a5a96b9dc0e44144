//! `docs/reference/grpc.md`: the services that clients call and every type that they use, with the comments of the
//! `.proto` files. Stored formats and the protocol between members are left out.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use protox::prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, ServiceDescriptor,
};

const INTRODUCTION: &str = "\
<!-- Generated from proto/d_engine/v1 by `make generate`; change the comments there. -->

# gRPC reference

This page lists the services and messages of the package `d_engine.v1`. [The protocol](protocol.md) explains deadlines,
forwarding, retries and pipelining, [errors](errors.md) has the limits that the descriptions name, and
[replacing etcd](../guides/etcd.md) lists the etcd services on the same port.

";

/// In reading order. The `.proto` file of a new client service has to be added here.
const FILES: [&str; 10] =
    ["kv", "watch", "history", "lease", "control", "session", "pipeline", "access", "cluster", "maintenance"];
/// Travels in the status of a failed request, so no method names it.
const ERROR_DETAIL: &str = "d_engine.v1.ErrorDetail";
/// The number of `syntax` in `FileDescriptorProto`. The comment above that line describes the file.
const SYNTAX_FIELD: i32 = 12;

/// The path and the content of the page.
pub(super) fn file(proto: &Path, root: &Path) -> (PathBuf, Vec<u8>) {
    let names = FILES.map(|name| format!("d_engine/v1/{name}.proto"));
    let pool = DescriptorPool::from_file_descriptor_set(protox::compile(&names, [proto]).unwrap()).unwrap();
    let mut files: Vec<FileDescriptor> = pool.files().collect();
    files.sort_by_key(|file| names.iter().position(|name| name == file.name()).unwrap_or(names.len()));
    let used = used_types(&pool);

    let mut page = vec![INTRODUCTION.trim_end().to_owned()];
    let services = files.iter().flat_map(FileDescriptor::services);
    let services: Vec<String> =
        services.map(|service| format!("[{}](#{}-service)", service.name(), anchor(service.name()))).collect();
    page.push(format!("Services: {}.", services.join(", ")));
    for file in &files {
        let is_shown = |name: &str, parent: FileDescriptor| used.contains(name) && parent == *file;
        let messages = pool.all_messages().filter(|it| is_shown(it.full_name(), it.parent_file()));
        let enums = pool.all_enums().filter(|it| is_shown(it.full_name(), it.parent_file()));
        let mut blocks: Vec<String> = file.services().flat_map(|it| service(&it)).collect();
        blocks.extend(messages.flat_map(|it| message(&it)));
        blocks.extend(enums.flat_map(|it| enumeration(&it)));
        if !blocks.is_empty() {
            page.push(format!("## {}", file.name().rsplit('/').next().unwrap()));
            page.push(comment(file, &[SYNTAX_FIELD]));
            page.extend(blocks);
        }
    }
    page.retain(|block| !block.is_empty());
    (root.join("docs/reference/grpc.md"), (page.join("\n\n") + "\n").into_bytes())
}

/// The full names of the messages and enums that a client can send or receive.
fn used_types(pool: &DescriptorPool) -> BTreeSet<String> {
    let mut pending = vec![pool.get_message_by_name(ERROR_DETAIL).unwrap()];
    for service in pool.services() {
        pending.extend(service.methods().flat_map(|method| [method.input(), method.output()]));
    }
    let mut used = BTreeSet::new();
    while let Some(message) = pending.pop() {
        if used.insert(message.full_name().to_owned()) {
            for field in message.fields() {
                let kind = field.kind();
                pending.extend(kind.as_message().cloned());
                used.extend(kind.as_enum().map(|it| it.full_name().to_owned()));
            }
        }
    }
    used
}

fn service(service: &ServiceDescriptor) -> [String; 3] {
    let file = service.parent_file();
    let side = |message: MessageDescriptor, streams: bool| {
        format!("{}{}", if streams { "stream of " } else { "" }, link(message.full_name()))
    };
    let rows = service.methods().map(|method| {
        vec![
            format!("`{}`", method.name()),
            side(method.input(), method.is_client_streaming()),
            side(method.output(), method.is_server_streaming()),
            comment(&file, method.path()),
        ]
    });
    let table = table(&["Method", "Request", "Response", "Description"], rows);
    [format!("### {} service", service.name()), comment(&file, service.path()), table]
}

fn message(message: &MessageDescriptor) -> [String; 3] {
    let file = message.parent_file();
    let rows = message.fields().map(|field| {
        vec![
            format!("`{}`", field.name()),
            field.number().to_string(),
            field_type(&field),
            comment(&file, field.path()),
        ]
    });
    let fields = if message.fields().len() == 0 {
        "This message has no fields.".to_owned()
    } else {
        table(&["Field", "Number", "Type", "Description"], rows)
    };
    [format!("### {}", short(message.full_name())), comment(&file, message.path()), fields]
}

fn enumeration(enumeration: &EnumDescriptor) -> [String; 3] {
    let file = enumeration.parent_file();
    let rows = enumeration
        .values()
        .map(|value| vec![format!("`{}`", value.name()), value.number().to_string(), comment(&file, value.path())]);
    let table = table(&["Value", "Number", "Description"], rows);
    [format!("### {}", short(enumeration.full_name())), comment(&file, enumeration.path()), table]
}

fn field_type(field: &FieldDescriptor) -> String {
    let name = if let Kind::Message(message) = field.kind() {
        link(message.full_name())
    } else if let Kind::Enum(enumeration) = field.kind() {
        link(enumeration.full_name())
    } else {
        field.field_descriptor_proto().r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase()
    };
    if field.is_list() || field.is_map() {
        format!("repeated {name}")
    } else if field.field_descriptor_proto().proto3_optional() {
        format!("optional {name}")
    } else if let Some(oneof) = field.containing_oneof() {
        format!("{name} (oneof `{}`)", oneof.name())
    } else {
        name
    }
}

/// A Markdown table. A cell may hold neither a line break nor a bare `|`.
fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut lines = vec![head.join(" | "), vec!["---"; head.len()].join(" | ")];
    let cell = |text: &String| text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    lines.extend(rows.map(|row| row.iter().map(cell).collect::<Vec<_>>().join(" | ")));
    lines.iter().map(|line| format!("| {line} |")).collect::<Vec<_>>().join("\n")
}

/// The comments above and beside the element at `path`, as Markdown.
pub(crate) fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref().unwrap().location;
    let Some(location) = locations.iter().find(|location| location.path == path) else { return String::new() };
    let text = [location.leading_comments(), location.trailing_comments()].concat();
    let text = text.lines().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect::<Vec<_>>().join("\n");
    // Outside code spans, `<name>` would be taken for an HTML tag.
    let escape =
        |(index, part): (usize, &str)| if index % 2 == 0 { part.replace('<', "&lt;") } else { part.to_owned() };
    text.trim().split('`').enumerate().map(escape).collect::<Vec<_>>().join("`")
}

fn short(full_name: &str) -> &str {
    full_name.trim_start_matches("d_engine.v1.")
}

fn anchor(name: &str) -> String {
    name.to_lowercase().replace('.', "")
}

fn link(full_name: &str) -> String {
    format!("[{}](#{})", short(full_name), anchor(short(full_name)))
}
