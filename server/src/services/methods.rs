//! The names of the client methods, which label the request metrics. Peer requests are not counted, because most of
//! them are heartbeats.

use std::sync::LazyLock;

use d_engine_proto::ETCD_DESCRIPTOR_SET;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::engine::UNARY_METHODS;

/// The client methods of `d_engine.v1` that may run for as long as the client stays connected. All others are in
/// `UNARY_METHODS`.
pub(super) const LONG_RUNNING_METHODS: [&str; 7] = [
    "Clients/Top",
    "Control/Exchange",
    "Lease/KeepAlive",
    "Maintenance/Check",
    "Maintenance/Snapshot",
    "Pipeline/Exchange",
    "Watch/Watch",
];

pub(super) static METHODS: LazyLock<Vec<&'static str>> =
    LazyLock::new(|| [UNARY_METHODS, &LONG_RUNNING_METHODS].concat());

pub(super) static ETCD_DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    // Decoding cannot fail: `make generate` writes the descriptor set, and a broken set would fail every test.
    DescriptorPool::decode(ETCD_DESCRIPTOR_SET).unwrap_or_default()
});

/// etcd's methods, with their packages, because some have the same names as ours: `etcdserverpb.KV/Put`.
pub(super) static ETCD_METHODS: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    let methods = ETCD_DESCRIPTORS.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let name = |method: MethodDescriptor| format!("{}/{}", method.parent_service().full_name(), method.name());
    // Leaks each name once per process.
    methods.map(|method| &*name(method).leak()).collect()
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use d_engine_proto::FILE_DESCRIPTOR_SET;
    use prost::Message;

    use super::*;

    #[test]
    fn method_list_matches_client_grpc_services() {
        let files = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
        let services = files.iter().flat_map(|file| &file.service).filter(|service| service.name() != "Peer");
        let names = services.flat_map(|service| {
            service.method.iter().map(move |method| format!("{}/{}", service.name(), method.name()))
        });
        assert_eq!(names.collect::<BTreeSet<_>>(), METHODS.iter().map(|name| (*name).to_owned()).collect());
    }
}
