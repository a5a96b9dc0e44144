//! Tells tools such as `grpcurl` which services there are.

use std::sync::LazyLock;

use d_engine_proto::FILE_DESCRIPTOR_SET;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};

use super::error::ServeError;

/// Made once for all engines of a program: decoding the descriptions takes most of the CPU time of a start.
static SERVICES: LazyLock<Result<Routes, Error>> = LazyLock::new(|| {
    let services = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // The second one is for tools that are older than the stable version.
    Ok(Routes::new(services().build_v1()?).add_service(services().build_v1alpha()?))
});

/// The services that describe all others.
pub(super) fn services() -> Result<Routes, ServeError> {
    SERVICES.as_ref().cloned().map_err(|error| ServeError::Ended { message: error.to_string() })
}
