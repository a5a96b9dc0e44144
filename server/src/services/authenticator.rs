//! Identifies the caller of a request by its certificate and its token. Authorization is left to the engine.

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use tonic::Request;

use super::clients::ClientRegistry;
use super::throttle::ReconnectLimiter;
use crate::engine::{Caller, Engine, EngineError};
use crate::tls::{AccessFile, AccessFilePermissions, ConnectionInfo};

/// The header in which etcd's clients send the token.
const TOKEN: &str = "token";

/// Gives the services of a port an [`Engine`] that acts with the permissions of a request's caller.
#[derive(Clone)]
pub(super) struct Authenticator {
    engine: Engine,
    /// The permissions of the names in client certificates. `None`: there is no `tls.access_file`.
    access_file: Option<Arc<AccessFile>>,
    clients: Arc<ClientRegistry>,
    /// Paces the announcements of a leader or membership change across all streams of a port. Otherwise all clients
    /// would learn of a failover, and reconnect, at the same moment.
    cluster_change_limiter: ReconnectLimiter,
    /// Whether all requests come from the application that embeds the node. Never true for a network port.
    is_in_process: bool,
}

/// A request's token and connection, kept to authenticate the caller while the body is being read.
pub(super) struct Credentials {
    token: Option<HeaderValue>,
    connection: Option<ConnectionInfo>,
}

impl Credentials {
    pub(super) fn from_request_parts(headers: &HeaderMap, extensions: &Extensions) -> Self {
        Self { token: token_header(headers).cloned(), connection: extensions.get().cloned() }
    }
}

impl Authenticator {
    pub(super) fn new(engine: Engine, access_file: Option<Arc<AccessFile>>) -> Self {
        Self {
            engine,
            access_file,
            clients: Arc::default(),
            cluster_change_limiter: ReconnectLimiter::default(),
            is_in_process: false,
        }
    }

    /// The authenticator for the application that embeds the node, which has every permission.
    pub(super) fn in_process(engine: Engine) -> Self {
        Self { is_in_process: true, ..Self::new(engine, None) }
    }

    pub(super) fn is_in_process(&self) -> bool {
        self.is_in_process
    }

    pub(super) fn cluster_change_limiter(&self) -> &ReconnectLimiter {
        &self.cluster_change_limiter
    }

    pub(super) fn clients(&self) -> &ClientRegistry {
        &self.clients
    }

    /// The engine without permission checks, for the server's own work.
    pub(super) fn engine_without_permission_checks(&self) -> &Engine {
        &self.engine
    }

    pub(super) fn engine_for_caller<T>(&self, request: &Request<T>) -> Engine {
        self.engine_for_caller_from_parts(request.metadata().as_ref(), request.extensions())
    }

    pub(super) fn engine_for_caller_from_parts(&self, headers: &HeaderMap, extensions: &Extensions) -> Engine {
        if self.is_in_process {
            return self.engine.with_all_permissions();
        }
        let connection = extensions.get::<ConnectionInfo>();
        let caller = self.caller(token_header(headers), connection);
        self.count_request(connection, &caller);
        self.engine.on_behalf_of(Some(caller))
    }

    /// Authenticates the sender of a request that is not decoded yet. A request that fails here reaches no service, so
    /// it is counted and written to the audit log here.
    pub(super) async fn authenticate(&self, credentials: Credentials, method: &'static str) -> Result<(), EngineError> {
        let connection = credentials.connection.as_ref();
        let caller = self.caller(credentials.token.as_ref(), connection);
        let engine = self.engine.on_behalf_of(Some(caller.clone()));
        let authenticated = engine.audit_if_denied(method, engine.authenticate().await);
        authenticated.inspect_err(|_| self.count_request(connection, &caller))
    }

    /// Identifies a request's sender by its client certificate and its token.
    fn caller(&self, token_header: Option<&HeaderValue>, connection: Option<&ConnectionInfo>) -> Arc<Caller> {
        // The access file does not apply to connections without TLS, which `tls.allow_plain` admits while the cluster
        // migrates to TLS.
        let access_file = self.access_file.clone().filter(|_| connection.is_none_or(|connection| connection.uses_tls));
        let permissions = access_file.map(|access_file| AccessFilePermissions::new(access_file, connection));
        // An expired token is replaced with an empty one, which the engine rejects as invalid, so that the client
        // authenticates again.
        let token = token_header.map(token).map(|token| if self.engine.has_token_expired(token) { "" } else { token });
        Caller::new(permissions, connection, token, self.engine.jwt_verifier())
    }

    fn count_request(&self, connection: Option<&ConnectionInfo>, caller: &Arc<Caller>) {
        if let Some(connection) = connection {
            self.clients.record_request(connection, Some(caller));
        }
    }
}

fn token_header(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION))
}

/// The token without its `Bearer ` prefix. `MUST_LOG_IN` keeps the prefix, because it is no token: with that value, a
/// client asks to be authenticated as a user even if its certificate alone would be accepted.
fn token(header: &HeaderValue) -> &str {
    let token = header.to_str().unwrap_or_default();
    token.strip_prefix("Bearer ").filter(|_| token != d_engine_proto::MUST_LOG_IN).unwrap_or(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_read_from_token_or_authorization_header() {
        let found = |headers: &[(&'static str, &'static str)]| {
            let headers: HeaderMap =
                headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            token_header(&headers).map(|header| token(header).to_owned())
        };
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[("authorization", "2.ab")]).unwrap(), "2.ab");
        assert_eq!(found(&[("authorization", "Bearer 2.ab")]).unwrap(), "2.ab");
        assert_eq!(found(&[("authorization", "3.cd"), ("token", "2.ab")]).unwrap(), "2.ab");
    }
}
