//! A table of the repeated fields (lists) in each gRPC method's request, built from the protobuf descriptors. The
//! decode limiter uses it to count list entries before a request is decoded.

use std::collections::HashMap;
use std::sync::LazyLock;

use d_engine_proto::FILE_DESCRIPTOR_SET;
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

use crate::services::PATH_PREFIX;
use crate::services::methods::ETCD_DESCRIPTORS;

pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::new);

pub(super) struct Schema {
    /// Keyed by request path, such as `/d_engine.v1.Kv/Put`.
    methods: HashMap<String, Method>,
    /// Returned for a path that names no known method.
    unknown: Method,
    /// The type of the protobuf message `Operation`. The list entries of each operation of a pipeline are counted
    /// separately.
    pub(super) operation: Option<MessageType>,
    /// For each [`MessageType`], its full name and the fields that are or contain lists.
    message_types: Vec<(String, Vec<Field>)>,
}

pub(super) struct Method {
    /// As in the metrics: `Kv/Put`, or `etcdserverpb.KV/Put`.
    pub(super) name: String,
    pub(super) is_etcd: bool,
    /// Whether the request is a single message, not a stream.
    pub(super) is_unary: bool,
    /// The type of the request. `None`: the request has no lists.
    pub(super) input: Option<MessageType>,
}

/// The index of a message type that has lists, directly or in a nested message.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageType(usize);

/// A field that is a list, or a message with lists, or both.
#[derive(Clone, Copy)]
pub(super) struct Field {
    number: u32,
    pub(super) is_list: bool,
    /// The type of the field, or of its entries, if that is a message with lists.
    pub(super) nested: Option<MessageType>,
}

impl Schema {
    fn new() -> Self {
        let unknown = Method { name: "unknown".to_owned(), is_etcd: false, is_unary: false, input: None };
        let mut schema = Self { methods: HashMap::new(), unknown, operation: None, message_types: Vec::new() };
        let descriptors = [
            FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        // Decoding cannot fail: the descriptors are generated, and a test finds the methods of each.
        let pool = DescriptorPool::decode(&descriptors.concat()[..]).unwrap_or_default();
        for (pool, is_etcd) in [(&pool, false), (&*ETCD_DESCRIPTORS, true)] {
            for service in pool.services() {
                for method in service.methods() {
                    let path = format!("/{}/{}", service.full_name(), method.name());
                    let name = path.strip_prefix(PATH_PREFIX).unwrap_or(&path[1..]).to_owned();
                    let input = schema.add(&method.input());
                    schema
                        .methods
                        .insert(path, Method { name, is_etcd, is_unary: !method.is_client_streaming(), input });
                }
            }
        }
        schema.operation = pool.get_message_by_name("d_engine.v1.Operation").and_then(|message| schema.add(&message));
        schema
    }

    /// Registers a message type unless it is already known. `None`: it has no lists.
    fn add(&mut self, message: &MessageDescriptor) -> Option<MessageType> {
        if !has_lists(message) {
            return None;
        }
        if let Some(known) = self.message_types.iter().position(|(name, _)| name == message.full_name()) {
            return Some(MessageType(known));
        }
        // Registered before its fields, because the type may be recursive.
        let index = self.message_types.len();
        self.message_types.push((message.full_name().to_owned(), Vec::new()));
        for field in message.fields() {
            let (is_list, nested) = (is_list(&field), field.kind().as_message().and_then(|nested| self.add(nested)));
            if is_list || nested.is_some() {
                self.message_types[index].1.push(Field { number: field.number(), is_list, nested });
            }
        }
        Some(MessageType(index))
    }

    pub(super) fn method(&self, path: &str) -> &Method {
        self.methods.get(path).unwrap_or(&self.unknown)
    }

    /// The field with this protobuf field number. `None`: the field is unknown, or neither is nor contains a list.
    pub(super) fn field(&self, MessageType(index): MessageType, number: u64) -> Option<Field> {
        self.message_types[index].1.iter().find(|field| u64::from(field.number) == number).copied()
    }
}

/// Whether the field is a list whose entries must be counted. A list of numbers is not: decoded, it is at most eight
/// times as large as on the wire.
fn is_list(field: &FieldDescriptor) -> bool {
    field.is_map() || field.is_list() && matches!(field.kind(), Kind::Message(_) | Kind::Bytes | Kind::String)
}

/// Whether a message has a list, directly or in a nested message. This relies on a rule for the protobuf definitions: a
/// message may contain its own type only through a list. Otherwise the entry count would not bound its nested messages,
/// and this recursion would not end.
fn has_lists(message: &MessageDescriptor) -> bool {
    message.fields().any(|field| is_list(&field) || field.kind().as_message().is_some_and(has_lists))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::methods::{ETCD_METHODS, METHODS};

    #[test]
    fn schema_covers_all_methods_and_scans_only_requests_with_repeated_fields() {
        for name in METHODS.iter() {
            assert_eq!(SCHEMA.method(&format!("{PATH_PREFIX}{name}")).name, *name);
        }
        let others = [
            "grpc.health.v1.Health/Check",
            "grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        ];
        for name in ETCD_METHODS.iter().chain(&others) {
            assert_eq!(SCHEMA.method(&format!("/{name}")).name, *name);
        }
        let has_lists = |path| SCHEMA.method(path).input.is_some();
        assert!(["/d_engine.v1.Peer/Append", "/etcdserverpb.Cluster/MemberAdd"].into_iter().all(has_lists));
        assert!(!["/d_engine.v1.Kv/Put", "/d_engine.v1.Kv/Get", "/etcdserverpb.KV/Put"].into_iter().any(has_lists));
    }
}
