//! Keeps an import from exposing keys that only client certificates protect in etcd. Such an etcd has no user with which
//! the import could protect the cluster, so the cluster must require a certificate or a user already.
//!
//! No API reports whether a port requires certificates, so both sides get a request without one.

use d_engine_client::{Client, ErrorCause, open_channel};
use d_engine_proto::DetailedStatus;
use d_engine_proto::v1::kv_client::KvClient;
use d_engine_proto::v1::{AccessMode, GetRequest};

use super::CALL_TIMEOUT;
use super::source::{FIRST, Source};
use crate::args::ClientArgs;
use crate::failure::Failure;

/// Fails if the cluster serves a client without credentials, and etcd does not. `anonymous` connects to etcd without any.
pub(super) async fn check_not_exposed(anonymous: &Source, client: &Client, args: &ClientArgs) -> Result<(), Failure> {
    if client.access(None).await?.mode() == AccessMode::On
        || requires_certificate(args).await?
        || anonymous.count(0).await.is_ok()
    {
        return Ok(());
    }
    let problem = "etcd requires a client certificate, but d-engine serves clients without a certificate or a user, so \
                   they could read the imported keys. Set tls.client_ca_file and tls.client_auth = \"required\" on its \
                   nodes, or run `d-engine auth enable` first. To import the keys unprotected, pass --without-users";
    Err(Failure::Usage(problem.to_owned()))
}

/// Whether every endpoint that responds denies a read without a certificate, and there is one.
async fn requires_certificate(args: &ClientArgs) -> Result<bool, Failure> {
    let Some(tls) = args.anonymous_tls()? else { return Ok(false) };
    let mut was_denied = false;
    for endpoint in args.endpoints() {
        was_denied |= match open_channel(endpoint, Some(tls.clone()), CALL_TIMEOUT).await {
            Err(error) => error.cause() == Some(ErrorCause::CertificateRequired),
            Ok(channel) => {
                let read = KvClient::new(channel).get(GetRequest { key: FIRST, read: None }).await;
                match read.err().and_then(|status| DetailedStatus::from_status(&status)) {
                    Some(status) if status.is_permission_denied() => true,
                    _ => return Ok(false),
                }
            }
        };
    }
    Ok(was_denied)
}
