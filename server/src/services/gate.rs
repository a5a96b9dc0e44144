//! Who makes a call, by its certificate and its token. What the caller may do, the engine decides.

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use tonic::Request;

use super::clients::Clients;
use super::turns::Crowd;
use crate::engine::{Caller, Engine, EngineError};
use crate::tls::{AccessFile, Caller as Connection, Permissions};

/// Where etcd's clients put the token.
const TOKEN: &str = "token";

/// The engine behind a port. Services get it only on behalf of a caller, unless they say otherwise.
#[derive(Clone)]
pub(super) struct Gate {
    engine: Engine,
    /// `None`: there is no `tls.access_file`.
    file: Option<Arc<AccessFile>>,
    clients: Arc<Clients>,
    announcements: Crowd,
    /// Whether all requests come from the application that embeds the node. Never true for the gate of a port.
    is_in_process: bool,
}

/// The parts of a request that tell who sends it, for a check while its body is being read.
pub(super) struct Credentials {
    token: Option<HeaderValue>,
    connection: Option<Connection>,
}

impl Credentials {
    pub(super) fn of(headers: &HeaderMap, extensions: &Extensions) -> Self {
        Self { token: token_header(headers).cloned(), connection: extensions.get().cloned() }
    }
}

impl Gate {
    pub(super) fn new(engine: Engine, file: Option<Arc<AccessFile>>) -> Self {
        Self { engine, file, clients: Arc::default(), announcements: Crowd::default(), is_in_process: false }
    }

    /// The gate for the application that embeds the node, which has every permission.
    pub(super) fn in_process(engine: Engine) -> Self {
        Self { is_in_process: true, ..Self::new(engine, None) }
    }

    pub(super) fn is_in_process(&self) -> bool {
        self.is_in_process
    }

    /// The control streams that wait to announce a change.
    pub(super) fn announcements(&self) -> &Crowd {
        &self.announcements
    }

    /// The connections whose requests have passed here.
    pub(super) fn clients(&self) -> &Clients {
        &self.clients
    }

    /// The engine for what no caller asks for.
    pub(super) fn trusted(&self) -> &Engine {
        &self.engine
    }

    /// The engine as the caller may use it.
    pub(super) fn engine_for<T>(&self, request: &Request<T>) -> Engine {
        self.engine_with(request.metadata().as_ref(), request.extensions())
    }

    /// As [`engine_for`](Self::engine_for), by the parts of a request that tell who makes it.
    pub(super) fn engine_with(&self, headers: &HeaderMap, extensions: &Extensions) -> Engine {
        if self.is_in_process {
            return self.engine.trusted();
        }
        let connection = extensions.get::<Connection>();
        let caller = self.caller(token_header(headers), connection);
        self.count(connection, caller.as_ref());
        self.engine.on_behalf_of(caller)
    }

    /// Authenticates the sender of a request that is not decoded yet. A request that fails here reaches no service, so
    /// it is counted and written to the audit log here.
    pub(super) async fn authenticate(&self, credentials: Credentials, method: &'static str) -> Result<(), EngineError> {
        let connection = credentials.connection.as_ref();
        let caller = self.caller(credentials.token.as_ref(), connection);
        let engine = self.engine.on_behalf_of(caller.clone());
        let authenticated = engine.audit_denial(method, engine.authenticate().await);
        authenticated.inspect_err(|_| self.count(connection, caller.as_ref()))
    }

    fn caller(&self, token_header: Option<&HeaderValue>, connection: Option<&Connection>) -> Option<Arc<Caller>> {
        // While `tls.allow_plain` lets callers in, the cluster is still moving to TLS, and they pass the file by.
        let file = self.file.clone().filter(|_| connection.is_none_or(|connection| connection.speaks_tls));
        let file = file.map(|file| Permissions::new(file, connection));
        // An expired token is as invalid as a malformed one, and clients authenticate again.
        let token = token_header.map(token).map(|token| if self.engine.has_token_expired(token) { "" } else { token });
        Caller::new(file, connection, token, self.engine.issuer())
    }

    fn count(&self, connection: Option<&Connection>, caller: Option<&Arc<Caller>>) {
        if let Some(connection) = connection {
            self.clients.note(connection, caller);
        }
    }
}

fn token_header(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION))
}

fn token(header: &HeaderValue) -> &str {
    let token = header.to_str().unwrap_or_default();
    token.strip_prefix("Bearer ").filter(|_| token != d_engine_proto::MUST_LOG_IN).unwrap_or(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_wherever_clients_put_it() {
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
