//! One answer for a readiness probe: whether the cluster can serve this client now.
//!
//! What a client or a node knows, such as the leader and the members, still looks healthy without a quorum. So the check
//! is a linearizable read. It names no key, and therefore needs valid credentials but no permission.

use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::LeaseId;
use futures_util::future::BoxFuture;

use super::read::is_consistency_rejected;
use crate::client::Client;
use crate::types::{Consistency, Error, ErrorKind};

/// Less than the default timeout of a Kubernetes probe, which is a second, so that the probe gets the reason.
const TIMEOUT: Duration = Duration::from_millis(800);

/// A readiness check; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct CheckReadiness {
    client: Client,
    timeout: Duration,
}

/// Whether the cluster can serve a client.
#[derive(Clone, Debug)]
#[must_use = "the cluster may not be ready"]
#[non_exhaustive]
pub struct Readiness {
    /// Whether a quorum has confirmed a read of this client within the timeout.
    pub ready: bool,
    /// Why not, in one line for the body of a probe's response. Empty if it is ready.
    pub reason: String,
    /// The error behind the reason.
    pub error: Option<Error>,
}

impl CheckReadiness {
    /// Sets the timeout of the check. Default: 800 milliseconds, whatever the client's call timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

impl IntoFuture for CheckReadiness {
    type Output = Readiness;
    type IntoFuture = BoxFuture<'static, Readiness>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let error = reach_quorum(&self.client.within(self.timeout)).await.err();
            Readiness { ready: error.is_none(), reason: error.as_ref().map(reason).unwrap_or_default(), error }
        })
    }
}

async fn reach_quorum(client: &Client) -> Result<(), Error> {
    for consistency in [Consistency::Linearizable, Consistency::Lease] {
        match client.get_many([""; 0]).consistency(consistency).await {
            Err(error) if is_consistency_rejected(&error) => {}
            read => return read.map(drop),
        }
    }
    // The servers enforce eventual reads, which need no quorum. A write does, and no lease has this ID.
    match client.revoke_lease(LeaseId(u64::MAX)).await {
        Err(error) if error.kind() != ErrorKind::LeaseNotFound => Err(error),
        _ => Ok(()),
    }
}

fn reason(error: &Error) -> String {
    let cause = error.message_with_endpoint();
    match error.kind() {
        ErrorKind::Unauthenticated => format!("the client cannot authenticate to d-engine: {cause}"),
        kind if kind.is_outage() => format!("the d-engine cluster is unavailable: {cause}"),
        _ => cause,
    }
}

impl Client {
    /// Checks whether the cluster can serve this client now: it is reachable, has a leader and a quorum, and accepts the
    /// client's credentials. It needs no permission for any key, and never fails. A cluster whose storage quota is exceeded
    /// counts as ready, because it serves reads and deletions.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let readiness = client.readiness().await;
    /// let (status, body) = if readiness.ready { (200, "ready".to_owned()) } else { (503, readiness.reason) };
    /// println!("{status} {body}");
    /// # Ok(()) }) }
    /// ```
    pub fn readiness(&self) -> CheckReadiness {
        CheckReadiness { client: self.clone(), timeout: self.scope().limit(None).unwrap_or(TIMEOUT) }
    }
}
