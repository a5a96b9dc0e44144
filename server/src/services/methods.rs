//! The names of the methods for clients. Calls are counted by these names. Calls between members are not: they are
//! heartbeats for the most part.

use std::sync::LazyLock;

use d_engine_proto::ETCD_DESCRIPTOR_SET;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::engine::OPERATIONS;

/// Methods of d-engine that are no operations. They may last as long as their client listens.
pub(super) const OTHERS: [&str; 7] = [
    "Clients/Top",
    "Control/Exchange",
    "Lease/KeepAlive",
    "Maintenance/Check",
    "Maintenance/Snapshot",
    "Pipeline/Exchange",
    "Watch/Watch",
];

/// d-engine's own, such as `Kv/Put`.
pub(super) static METHODS: LazyLock<Vec<&'static str>> = LazyLock::new(|| [OPERATIONS, &OTHERS].concat());

/// etcd's messages and services.
pub(super) static ETCD: LazyLock<DescriptorPool> = LazyLock::new(|| {
    // `make generate` wrote it; a broken one would fail every test.
    DescriptorPool::decode(ETCD_DESCRIPTOR_SET).unwrap_or_default()
});

/// etcd's methods, with their packages, because some have the same names as ours: `etcdserverpb.KV/Put`.
pub(super) static ETCD_METHODS: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    let methods = ETCD.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let name = |method: MethodDescriptor| format!("{}/{}", method.parent_service().full_name(), method.name());
    // Made once, for as long as the process runs.
    methods.map(|method| &*name(method).leak()).collect()
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use d_engine_proto::FILE_DESCRIPTOR_SET;
    use prost::Message;

    use super::*;

    #[test]
    fn every_method_for_clients_is_counted_by_its_name() {
        let files = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
        let services = files.iter().flat_map(|file| &file.service).filter(|service| service.name() != "Peer");
        let names = services.flat_map(|service| {
            service.method.iter().map(move |method| format!("{}/{}", service.name(), method.name()))
        });
        assert_eq!(names.collect::<BTreeSet<_>>(), METHODS.iter().map(|name| (*name).to_owned()).collect());
    }
}
