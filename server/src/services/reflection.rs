//! gRPC server reflection, for tools such as `grpcurl`.

use std::sync::LazyLock;

use d_engine_proto::FILE_DESCRIPTOR_SET;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};

use super::error::ServeError;

/// Built once per process, because decoding the descriptors takes most of the CPU time of an engine's start.
static SERVICES: LazyLock<Result<Routes, Error>> = LazyLock::new(|| {
    let builder = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // `v1alpha` is for tools that predate the stable version.
    Ok(Routes::new(builder().build_v1()?).add_service(builder().build_v1alpha()?))
});

pub(super) fn services() -> Result<Routes, ServeError> {
    SERVICES.as_ref().cloned().map_err(|error| ServeError::Ended { message: error.to_string() })
}
