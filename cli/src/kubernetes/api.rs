//! Access to the Kubernetes API with the service account of this pod.

use std::time::Duration;

use crate::failure::Failure;

/// Sends no request yet.
pub(super) fn client() -> Result<kube::Client, Failure> {
    let failed = |error: &dyn std::error::Error| {
        Failure::Usage(format!(
            "cannot use the Kubernetes API: {error}. Run this command in a pod that has a service account token"
        ))
    };
    let mut config = kube::Config::incluster().map_err(|error| failed(&error))?;
    // By default, a response that hangs is awaited forever.
    config.read_timeout = Some(Duration::from_secs(10));
    // A pod with data waits for this long if the API is unreachable.
    config.connect_timeout = Some(Duration::from_secs(5));
    kube::Client::try_from(config).map_err(|error| failed(&error))
}

/// Whether Services get IPv6 addresses by default, as that of the API shows.
pub(super) fn is_ipv6() -> bool {
    std::env::var("KUBERNETES_SERVICE_HOST").is_ok_and(|host| host.contains(':'))
}

/// The failure of a request. `action` follows "cannot".
pub(super) fn failure(action: &str, error: kube::Error) -> Failure {
    let reason = match error {
        // `kube::Error` would show the status as debug output.
        kube::Error::Api(status) => status.message,
        other => other.to_string(),
    };
    Failure::Stopped(format!("cannot {action}: {reason}"))
}
