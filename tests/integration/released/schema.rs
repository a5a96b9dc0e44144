//! The protocol as the last release knew it: what it would have read in a message of today.

use std::collections::BTreeSet;

use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorSet};
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MethodDescriptor, ReflectMessage as _, Value};

use super::folder::{lists, promised};

const LIST: &str = "protocol.txt";
/// What differs between two runs of one and the same program.
const OF_THE_MOMENT: [&str; 20] = [
    ".remaining_ms",
    ".uptime_ms",
    ".unix_time_ms",
    ".disk_bytes",
    ".peer_address",
    ".store_time_ns",
    ".MemberCheck.hash",
    ".HelloResponse.applied_index",
    ".HelloResponse.leader_id",
    ".HelloResponse.leader_address",
    // Follows from the times that are configured.
    ".promise_ms",
    // A client asks now and then, whatever else it does.
    ".MembersResponse.header",
    ".StatusResponse.version",
    // Rises with the version.
    ".HelloResponse.feature_level",
    ".StatusResponse.load",
    ".HelloResponse.process",
    ".HelloResponse.connected",
    // Follows from the latencies that a member has measured.
    ".HelloResponse.has_fast_quorum",
    // A member's current health and progress.
    ".HelloResponse.candidacy",
    ".HelloResponse.snapshot_phase",
];

#[derive(Clone, Debug)]
pub(crate) struct Schema(DescriptorPool);

impl Schema {
    /// Today's, without the fields and methods that the last release did not have.
    pub(crate) fn released() -> Self {
        let known = std::fs::read_to_string(lists().join(LIST)).unwrap();
        let known: BTreeSet<&str> = known.lines().filter_map(|line| line.split([' ', '(']).next()).collect();
        let mut set = FileDescriptorSet::decode(d_engine_proto::FILE_DESCRIPTOR_SET).unwrap();
        for file in &mut set.file {
            let package = file.package().to_owned();
            forget_fields(&mut file.message_type, &package, &known);
            for service in &mut file.service {
                let name = format!("{package}.{}", service.name());
                service.method.retain(|method| known.contains(&*format!("{name}.{}", method.name())));
            }
        }
        Self(DescriptorPool::from_file_descriptor_set(set).unwrap())
    }

    pub(crate) fn today() -> Self {
        Self(DescriptorPool::decode(d_engine_proto::FILE_DESCRIPTOR_SET).unwrap())
    }

    /// Every message, field, value and method with what it is on the wire, one a line.
    fn describe(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for field in self.0.all_messages().flat_map(|message| message.fields().collect::<Vec<_>>()) {
            let oneof = field.containing_oneof().map_or_else(String::new, |oneof| format!(", one of {}", oneof.name()));
            let (name, number) = (field.full_name(), field.number());
            lines.insert(format!("{name} = {number}: {:?} {:?}{oneof}", field.cardinality(), field.kind()));
        }
        for value in self.0.all_enums().flat_map(|known| known.values().collect::<Vec<_>>()) {
            lines.insert(format!("{} = {}", value.full_name(), value.number()));
        }
        for method in self.0.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            let stream = |streaming| if streaming { "stream of " } else { "" };
            let (ask, answer) = (stream(method.is_client_streaming()), stream(method.is_server_streaming()));
            let (input, output) = (method.input(), method.output());
            lines.insert(format!(
                "{}({ask}{}) -> {answer}{}",
                method.full_name(),
                input.full_name(),
                output.full_name()
            ));
        }
        lines
    }

    pub(crate) fn pool(&self) -> &DescriptorPool {
        &self.0
    }

    /// The method of a path such as `/d_engine.v1.Kv/Get`; `None` if there was none.
    pub(crate) fn method(&self, path: &str) -> Option<MethodDescriptor> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        self.0.get_service_by_name(service)?.methods().find(|known| known.name() == method)
    }

    pub(crate) fn ask(&self, path: &str, bytes: &[u8]) -> DynamicMessage {
        DynamicMessage::decode(self.method(path).unwrap().input(), bytes).unwrap()
    }

    pub(crate) fn answer(&self, path: &str, bytes: &[u8]) -> DynamicMessage {
        DynamicMessage::decode(self.method(path).unwrap().output(), bytes).unwrap()
    }
}

/// Removes all fields but those that are `known`.
fn forget_fields(messages: &mut [DescriptorProto], scope: &str, known: &BTreeSet<&str>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        message.field.retain(|field| known.contains(&*format!("{name}.{}", field.name())));
        forget_fields(&mut message.nested_type, &name, known);
    }
}

/// What `found` says otherwise than `recorded`, to who knows no more than the recorded protocol.
pub(crate) fn differences(recorded: &DynamicMessage, found: &DynamicMessage) -> Vec<String> {
    let mut differences = Vec::new();
    compare(recorded, found, "", &mut differences);
    differences
}

fn compare(recorded: &DynamicMessage, found: &DynamicMessage, place: &str, differences: &mut Vec<String>) {
    let kind = |message: &DynamicMessage| message.get_field_by_name("kind").map(|kind| kind.into_owned());
    if recorded.descriptor().name() == "StateHashResponse" && kind(recorded) != kind(found) {
        // Members know that such hashes do not compare.
        return;
    }
    let lasting = |field: &FieldDescriptor| !OF_THE_MOMENT.iter().any(|end| field.full_name().ends_with(end));
    for field in recorded.descriptor().fields().filter(lasting) {
        let place = format!("{place}.{}", field.name());
        let was = recorded.has_field(&field).then(|| recorded.get_field(&field));
        let is = found.has_field(&field).then(|| found.get_field(&field));
        match (was.as_deref(), is.as_deref()) {
            (Some(was), Some(is)) => compare_values(was, is, &place, differences),
            (None, None) => {}
            (was, is) => differences.push(format!("{place} was {was:?} and is {is:?}")),
        }
    }
}

fn compare_values(was: &Value, is: &Value, place: &str, differences: &mut Vec<String>) {
    match (was, is) {
        (Value::Message(was), Value::Message(is)) => compare(was, is, place, differences),
        (Value::List(was), Value::List(is)) if was.len() == is.len() => {
            for (number, (was, is)) in was.iter().zip(is).enumerate() {
                compare_values(was, is, &format!("{place}[{number}]"), differences);
            }
        }
        _ if was == is => {}
        _ => differences.push(format!("{place} was {was:?} and is {is:?}")),
    }
}

#[test]
pub(crate) fn the_protocol_has_everything_it_had() {
    let etcd = Schema(DescriptorPool::decode(d_engine_proto::ETCD_DESCRIPTOR_SET).unwrap());
    promised(LIST, &(&Schema::today().describe() | &etcd.describe()));
}
