//! The sender of a request: a user with a token, the holder of a certificate, or an anonymous client.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use d_engine_proto::{MUST_LOG_IN, WILL_LOG_IN};

use super::jwt::{JwtRejection, JwtVerifier, VerifiedJwt, is_jwt};
use super::login::Token;
use crate::consensus::ProposalFlow;
use crate::engine::Engine;
use crate::state_machine::kv::{AuthStore, Denied, Principal};
use crate::tls::{AccessFilePermissions, CertificateIdentity, Clearance, ConnectionInfo as Connection};

/// The client on whose behalf an [`Engine`] acts.
pub(crate) struct Caller {
    /// The permissions that `tls.access_file` grants to the caller's certificate. `None`: there is no such file, or the
    /// caller is exempt from it, as is a connection without TLS under `tls.allow_plain`.
    pub(super) file_permissions: Option<AccessFilePermissions>,
    /// Whether the caller is on another host and has no certificate, so it is denied while authentication is disabled.
    pub(super) needs_user: bool,
    credentials: Credentials,
    /// The caller's certificate, even if it also has a token.
    pub(super) certificate: Option<Arc<CertificateIdentity>>,
    address: Option<SocketAddr>,
}

enum Credentials {
    Anonymous,
    /// A client that has a password but no token yet. It authenticates once the server requires it.
    WillLogIn,
    /// The token from a login with a password; `None` if it is malformed.
    Token(Option<Token>),
    Jwt(Result<VerifiedJwt, JwtRejection>),
    Certificate(Arc<CertificateIdentity>),
    /// A member's certificate, which has all permissions.
    Member(Arc<CertificateIdentity>),
    /// The member that forwards the request has authenticated the caller, and writes the request to its audit log.
    Forwarded {
        author: Principal,
    },
}

impl Caller {
    /// A token takes precedence over a certificate, even if the token is invalid.
    ///
    /// A client that has a password but no token yet sends a placeholder as its token: `WILL_LOG_IN` if its user is
    /// `root`, and `MUST_LOG_IN` otherwise.
    ///
    /// A caller that sends `WILL_LOG_IN` with a member's peer certificate gets all permissions without a login: the
    /// Helm chart passes both a certificate and a password, and must be able to reset an outdated password.
    pub(crate) fn new(
        granted_by_file: Option<AccessFilePermissions>,
        connection: Option<&Connection>,
        token: Option<&str>,
        jwt_verifier: Option<&JwtVerifier>,
    ) -> Arc<Self> {
        let identity = connection.and_then(|connection| connection.identity.as_ref());
        let is_member = identity.is_some_and(|identity| identity.is_peer);
        let credentials = match (token, identity) {
            (None | Some(WILL_LOG_IN), Some(identity)) if is_member => Credentials::Member(Arc::clone(identity)),
            (Some(WILL_LOG_IN | MUST_LOG_IN), _) => Credentials::WillLogIn,
            (Some(token), _) if is_jwt(token) => Credentials::Jwt(
                jwt_verifier.map_or(Err(JwtRejection::NotConfigured), |verifier| verifier.verify(token)),
            ),
            (Some(token), _) => Credentials::Token(Token::parse(token)),
            (None, Some(identity)) => Credentials::Certificate(Arc::clone(identity)),
            (None, None) => Credentials::Anonymous,
        };
        let address = connection.and_then(|connection| connection.address);
        // A caller with a peer certificate that has sent a token or `MUST_LOG_IN` acts as a user.
        // `tls.access_file` grants a peer certificate all permissions, which would override that user's roles.
        let granted_by_file = granted_by_file.filter(|_| !is_member);
        let needs_user = connection.is_some_and(|connection| connection.clearance != Clearance::Cleared);
        Arc::new(Self {
            file_permissions: granted_by_file,
            needs_user,
            credentials,
            certificate: identity.cloned(),
            address,
        })
    }

    /// The caller of a forwarded request, whom another member has authenticated as `author`.
    pub(in crate::engine) fn forwarded(author: Principal) -> Arc<Self> {
        Arc::new(Self {
            file_permissions: None,
            needs_user: false,
            credentials: Credentials::Forwarded { author },
            certificate: None,
            address: None,
        })
    }

    pub(super) fn is_forwarded(&self) -> bool {
        matches!(self.credentials, Credentials::Forwarded { .. })
    }

    /// The author that was passed to [`forwarded`](Self::forwarded); `Principal::ANONYMOUS` for any other caller.
    pub(in crate::engine) fn forwarded_author(&self) -> Principal {
        if let Credentials::Forwarded { author } = self.credentials { author } else { Principal::ANONYMOUS }
    }

    /// Whether the client will authenticate and retry if the request is denied for lack of credentials.
    pub(super) fn authenticates_on_denial(&self) -> bool {
        matches!(self.credentials, Credentials::WillLogIn)
    }

    /// The name of the user, or the name in the certificate, and the authentication method.
    pub(in crate::engine) fn name_and_auth_method(&self, auth_store: &AuthStore) -> (Option<String>, &'static str) {
        let user = || Some(auth_store.user_by_id(self.authenticate(auth_store).ok()?.0)?.name.to_string());
        match &self.credentials {
            Credentials::Anonymous | Credentials::WillLogIn => (None, "nobody"),
            Credentials::Token(_) => (user(), "password"),
            Credentials::Jwt(token) => (token.as_ref().ok().map(|token| token.user.clone()), "jwt"),
            Credentials::Certificate(identity) => (user().or_else(|| Some(identity.subject.clone())), "certificate"),
            Credentials::Member(identity) => (Some(identity.subject.clone()), "certificate"),
            Credentials::Forwarded { .. } => (user(), "member"),
        }
    }

    /// The author of the caller's changes in the history: the user, or else the name in the certificate.
    pub(in crate::engine) fn author(&self, auth_store: &AuthStore) -> Option<String> {
        let user = self.authenticate(auth_store).ok().and_then(|principal| auth_store.user_by_id(principal.0));
        let user = match &self.credentials {
            // The user of a JWT may exist only at its issuer.
            Credentials::Jwt(Ok(token)) => Some(token.user.clone()),
            _ => user.map(|user| user.name.to_string()),
        };
        user.or_else(|| {
            let identity = self.certificate.as_ref()?;
            Some(identity.common_name.as_ref().or(identity.alt_names.first()).unwrap_or(&identity.subject).clone())
        })
    }

    pub(super) fn is_member(&self) -> bool {
        matches!(self.credentials, Credentials::Member(_))
    }

    /// The reason why the caller's JWT is rejected; `None` if the caller has no JWT, or a valid one.
    pub(super) fn jwt_rejection(&self, auth_store: &AuthStore) -> Option<JwtRejection> {
        let Credentials::Jwt(token) = &self.credentials else { return None };
        jwt_author(token, auth_store).err()
    }

    /// Returns when the key that signed the caller's JWT is removed; never for other callers.
    pub(in crate::engine) async fn jwt_key_removed(&self) {
        match &self.credentials {
            Credentials::Jwt(Ok(token)) => token.key_removed().await,
            _ => std::future::pending().await,
        }
    }

    /// Reports each change of `tls.access_file` after this call; `None` if no such file applies to the caller.
    pub(in crate::engine) fn access_file_changes(&self) -> Option<tokio::sync::watch::Receiver<()>> {
        self.file_permissions.as_ref().map(AccessFilePermissions::changes)
    }

    pub(super) fn token(&self) -> Option<&Token> {
        if let Credentials::Token(token) = &self.credentials { token.as_ref() } else { None }
    }

    pub(super) fn has_provisional_token(&self) -> bool {
        matches!(&self.credentials, Credentials::Token(Some(token)) if token.is_provisional())
    }

    pub(in crate::engine) fn address(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip())
    }

    pub(crate) fn has_credentials(&self) -> bool {
        !matches!(self.credentials, Credentials::Anonymous | Credentials::WillLogIn)
    }

    /// Authenticates the caller, and returns its user ID or password ID.
    pub(super) fn authenticate(&self, auth_store: &AuthStore) -> Result<Principal, Denied> {
        match &self.credentials {
            Credentials::Anonymous | Credentials::WillLogIn => Err(Denied::Nobody),
            Credentials::Token(token) => {
                let valid_token = token.as_ref().filter(|token| token.matches_stored_password(auth_store));
                valid_token.map(|token| Principal(token.password_id)).ok_or(Denied::Token)
            }
            Credentials::Jwt(token) => jwt_author(token, auth_store).map_err(|rejection| {
                rejection.log(self.address());
                Denied::Token
            }),
            Credentials::Certificate(identity) if identity.common_name.is_none() && identity.alt_names.is_empty() => {
                Err(Denied::Nobody)
            }
            Credentials::Certificate(identity) => {
                let mut names = identity.common_name.iter().chain(&identity.alt_names);
                let user = names.find_map(|name| auth_store.user(name));
                user.map(|user| Principal(user.id)).ok_or(Denied::UnknownUser)
            }
            Credentials::Member(_) => Ok(Principal::TRUSTED),
            Credentials::Forwarded { author } => Ok(*author),
        }
    }
}

impl Engine {
    /// The client that has sent the request; `None` for the node itself and the embedding application.
    pub(in crate::engine) fn sender(&self) -> Option<&Caller> {
        self.caller.as_deref().or(self.member.as_deref())
    }

    /// The flow of the caller's writes: its connection, if it has one.
    pub(in crate::engine) fn fair_queue_flow(&self) -> ProposalFlow {
        self.caller.as_ref().and_then(|caller| caller.address).map_or(ProposalFlow::Local, ProposalFlow::Connection)
    }

    /// The name of a caller's user, or the subject of its certificate; `None` without valid credentials.
    pub(crate) fn user_name_of(&self, caller: &Caller) -> Option<String> {
        self.inner.kv.with_store(|store| caller.name_and_auth_method(store.auth_store()).0)
    }
}

fn jwt_author(token: &Result<VerifiedJwt, JwtRejection>, auth_store: &AuthStore) -> Result<Principal, JwtRejection> {
    token.as_ref().map_err(JwtRejection::clone)?.author(auth_store)
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}
