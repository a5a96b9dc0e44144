//! Writes what is checked in of `vocabulary.toml` and the `.proto` files, in every language: `make generate`.
//!
//! A crate of its own, so that a stale or broken generated file never keeps it from building. Its test fails when
//! what is checked in is not what it would write.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a developer's tool: a panic is its error message"
)]

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use protox::prost_reflect::prost_types::FileDescriptorSet;
use vocabulary::Vocabulary;

mod grpc;
mod languages;
mod manual;
mod messages;
mod rust;
mod vocabulary;

const NOTICE: &str = "// Generated from proto/vocabulary.toml by `make generate`; change it there.\n";

/// The `.proto` files of the protocol between members and of the stored formats, which no client uses.
const INTERNAL_FILES: [&str; 8] = ["archive", "command", "forward", "log", "peer", "plan", "snapshot", "stored"];

fn main() {
    for (path, bytes) in generated_files() {
        // Cargo would compile the server again for a file that was merely rewritten.
        if !std::fs::read(&path).is_ok_and(|old| old == bytes) {
            std::fs::write(path, bytes).unwrap();
        }
    }
}

/// Every generated file: where it stands and what it must hold.
fn generated_files() -> Vec<(PathBuf, Vec<u8>)> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let root = proto.parent().unwrap();
    let vocabulary = Vocabulary::read(&proto.join("vocabulary.toml"));
    let codes = proto.join("d_engine/v1/error_codes.proto");
    let codes_text = languages::protobuf(&vocabulary);
    if std::fs::read_to_string(&codes).ok().as_deref() != Some(&codes_text) && !cfg!(test) {
        // The other .proto files import it.
        std::fs::write(&codes, &codes_text).unwrap();
    }
    let errors_page = root.join("docs/reference/errors.md");
    let errors_text = manual::errors(&std::fs::read_to_string(&errors_page).unwrap(), &vocabulary);
    let texts = [
        (codes, codes_text),
        (proto.join("src/vocabulary.rs"), rust::shared(&vocabulary)),
        (root.join("client-rust/src/types/error_kind.rs"), rust::client(&vocabulary)),
        (root.join("bindings/c/src/code.rs"), languages::c(&vocabulary)),
        (root.join("go/codes.go"), languages::go(&vocabulary)),
        (root.join("swift/Sources/DEngine/ErrorKind.swift"), languages::swift(&vocabulary)),
        (root.join("kotlin/src/main/kotlin/dengine/ErrorKind.kt"), languages::kotlin(&vocabulary)),
        (root.join("node/src/generated/codes.ts"), languages::typescript(&vocabulary)),
        (root.join("python/d_engine/_codes.py"), languages::python(&vocabulary)),
        (root.join("kotlin/src/main/kotlin/dengine/ErrorCause.kt"), languages::kotlin_causes(&vocabulary)),
        (root.join("python/d_engine/causes.py"), languages::python_causes(&vocabulary)),
        (errors_page, errors_text),
    ];
    let mut files: Vec<_> = texts.into_iter().map(|(path, text)| (path, text.into_bytes())).collect();
    files.extend(compiled_protos(proto));
    files.extend(etcd_protos(proto));
    files.extend(messages::files(proto, root));
    files.push(grpc::file(proto, root));
    files
}

/// Formats as the workspace does, so that `cargo fmt --check` and this test agree.
fn rustfmt(source: &str) -> String {
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../rustfmt.toml");
    let mut child = Command::new("rustfmt")
        .args(["--edition", "2024", "--config-path"])
        .arg(config)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("rustfmt is part of the toolchain");
    child.stdin.take().unwrap().write_all(source.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap()
}

fn compiled_protos(proto: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(proto.join("d_engine/v1")).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let descriptors = protox::compile(&files, [proto]).unwrap();
    let code = stubs("d_engine.v1", |builder| {
        let servers = "#[cfg(feature = \"server\")]";
        // A large part of a rare answer: otherwise, every answer to a call would take as much room.
        let builder = builder.boxed(".d_engine.v1.StatusResponse.load");
        // `proto/src/redaction.rs` has what they show instead.
        let builder = builder.skip_debug(
            ["LoginRequest", "LoginResponse", "Password", "Password.form"].map(|name| format!(".d_engine.v1.{name}")),
        );
        // Which prost leaves out for messages with a list of others. A release has them.
        let builder = ["StatusResponse", "NodeLoad", "StoredJournal", "StoredRule"]
            .map(|name| format!(".d_engine.v1.{name}"))
            .into_iter()
            .fold(builder, |builder, message| builder.type_attribute(message, "#[derive(Eq, Hash)]"));
        builder.server_mod_attribute(".", servers).compile_fds(descriptors.clone()).unwrap();
    });
    let generated = proto.join("src/generated");
    vec![
        (generated.join("d_engine.v1.rs"), hide_internals(&code, &descriptors).into_bytes()),
        (generated.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors)),
    ]
}

/// etcd's API as this server has it, apart from its own.
fn etcd_protos(proto: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    const PACKAGES: [&str; 3] = ["etcdserverpb", "v3electionpb", "v3lockpb"];
    let files = PACKAGES.map(|package| format!("{package}.proto"));
    let descriptors = protox::compile(files, [proto.join("etcd")]).unwrap();
    let generated = proto.join("src/generated");
    let compiled = PACKAGES.map(|package| {
        let code = stubs(package, |builder| {
            let servers = "#[cfg(feature = \"server\")]";
            let secret =
                ["AuthenticateRequest", "AuthenticateResponse", "AuthUserAddRequest", "AuthUserChangePasswordRequest"];
            let builder = builder.skip_debug(secret.map(|name| format!(".etcdserverpb.{name}")));
            builder.server_mod_attribute(".", servers).compile_fds(descriptors.clone()).unwrap();
        });
        (generated.join(format!("{package}.rs")), code.into_bytes())
    });
    let descriptors = (generated.join("etcd_descriptors.bin"), prost::Message::encode_to_vec(&descriptors));
    compiled.into_iter().chain([descriptors]).collect()
}

/// The formatted code of a package, written by what `compile` makes of a builder.
fn stubs(package: &str, compile: impl FnOnce(tonic_prost_build::Builder)) -> String {
    let out = tempfile::tempdir().unwrap();
    compile(tonic_prost_build::configure().out_dir(out.path()).bytes("."));
    rustfmt(&std::fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap())
}

/// Hides the types and services of the [`INTERNAL_FILES`] from rustdoc, with the modules that belong to them. This
/// edits the code, because prost has no attributes for the module of a message's nested types.
fn hide_internals(code: &str, descriptors: &FileDescriptorSet) -> String {
    // In lower case and without underscores, a message and the module of its nested types have the same name.
    let normalized = |name: &str| name.replace('_', "").to_lowercase();
    let is_internal = |path: &str| INTERNAL_FILES.iter().any(|name| path == format!("d_engine/v1/{name}.proto"));
    let mut hidden = BTreeSet::new();
    for file in descriptors.file.iter().filter(|file| is_internal(file.name())) {
        hidden.extend(file.message_type.iter().map(|message| normalized(message.name())));
        hidden.extend(file.enum_type.iter().map(|enumeration| normalized(enumeration.name())));
        for service in &file.service {
            hidden.extend(["client", "server"].map(|side| normalized(service.name()) + side));
        }
    }
    let is_hidden = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["pub", "struct" | "enum" | "mod", name, ..] => hidden.contains(&normalized(name)),
        _ => false,
    };
    code.lines().flat_map(|line| [if is_hidden(line) { "#[doc(hidden)]\n" } else { "" }, line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn generated_files_are_up_to_date() {
        for (path, expected) in super::generated_files() {
            let current = std::fs::read(&path).unwrap_or_default();
            assert!(current == expected, "{} is stale: run `make generate`", path.display());
        }
    }
}
