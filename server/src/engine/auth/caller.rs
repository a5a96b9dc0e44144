//! Who makes a call: a user with a token, the holder of a certificate, or nobody.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use d_engine_proto::{MUST_LOG_IN, WILL_LOG_IN};
use ring::digest::{SHA256, digest};

use super::jwt::{Issuer, Rejection, Verified, is_jwt};
use super::login::Token;
use crate::consensus::Flow;
use crate::engine::Engine;
use crate::state_machine::kv::{Access, Author, Denied};
use crate::tls::{Caller as Connection, Identity, Permissions};

/// On whose behalf an [`Engine`] acts.
pub(crate) struct Caller {
    /// What `tls.access_file` allows. `None`: there is no such file, or `tls.allow_plain` lets the caller pass it by.
    pub(super) file: Option<Permissions>,
    claim: Claim,
    /// Its certificate, also if it has a token.
    pub(super) certificate: Option<Arc<Identity>>,
    address: Option<SocketAddr>,
}

/// Who the caller says to be.
enum Claim {
    Nobody,
    /// Somebody with a password, who logs in once this is asked for.
    WillLogIn,
    /// `None`: the token is malformed.
    Token(Option<Token>),
    Jwt(Result<Verified, Rejection>),
    Certificate(Arc<Identity>),
    /// The member that forwards the call has authenticated it.
    Checked {
        author: Author,
        /// Whether that member writes the call to its audit log.
        is_audited: bool,
    },
}

impl Caller {
    /// `None`: the caller may do everything, as a member may. Of a token and a certificate, the token counts, even if it
    /// is wrong. Only `root` need not get one with a member's certificate: the Helm chart passes both, and must be able to
    /// reset an outdated password.
    pub(crate) fn new(
        file: Option<Permissions>,
        connection: Option<&Connection>,
        token: Option<&str>,
        issuer: Option<&Issuer>,
    ) -> Option<Arc<Self>> {
        let identity = connection.and_then(|connection| connection.identity.as_ref());
        let is_member = identity.is_some_and(|identity| identity.is_member);
        let claim = match (token, identity) {
            (None | Some(WILL_LOG_IN), _) if is_member => return None,
            (Some(WILL_LOG_IN | MUST_LOG_IN), _) => Claim::WillLogIn,
            (Some(token), _) if is_jwt(token) => {
                Claim::Jwt(issuer.map_or(Err(Rejection::NotConfigured), |issuer| issuer.verify(token)))
            }
            (Some(token), _) => Claim::Token(Token::parse(token)),
            (None, Some(identity)) => Claim::Certificate(Arc::clone(identity)),
            (None, None) => Claim::Nobody,
        };
        let address = connection.and_then(|connection| connection.address);
        // The file lets a member do everything, which would override the user's roles.
        let file = file.filter(|_| !is_member);
        Some(Arc::new(Self { file, claim, certificate: identity.cloned(), address }))
    }

    /// Whoever another member has found to be the author.
    pub(in crate::engine) fn forwarded(author: Author, is_audited: bool) -> Arc<Self> {
        Arc::new(Self { file: None, claim: Claim::Checked { author, is_audited }, certificate: None, address: None })
    }

    /// Whether the member that forwards the call writes it to its audit log.
    pub(super) fn is_audited_elsewhere(&self) -> bool {
        matches!(self.claim, Claim::Checked { is_audited: true, .. })
    }

    /// Whether another member has checked the call.
    pub(super) fn is_forwarded(&self) -> bool {
        matches!(self.claim, Claim::Checked { .. })
    }

    /// Who a caller was found to be, by [`forwarded`](Self::forwarded).
    pub(in crate::engine) fn checked_author(&self) -> Author {
        if let Claim::Checked { author, .. } = self.claim { author } else { Author::default() }
    }

    /// Whether it repeats a call that is refused because it is not logged in.
    pub(super) fn will_log_in(&self) -> bool {
        matches!(self.claim, Claim::WillLogIn)
    }

    /// The name of the user, or that in the certificate, and how it is known.
    pub(in crate::engine) fn name(&self, access: &Access) -> (Option<String>, &'static str) {
        let user = || Some(access.login(self.login(access).ok()?.0)?.name.to_string());
        match &self.claim {
            Claim::Nobody | Claim::WillLogIn => (None, "nobody"),
            Claim::Token(_) => (user(), "password"),
            Claim::Jwt(token) => (token.as_ref().ok().map(|token| token.user.clone()), "jwt"),
            Claim::Certificate(identity) => (user().or_else(|| Some(identity.subject.clone())), "certificate"),
            Claim::Checked { .. } => (user(), "member"),
        }
    }

    /// Why the caller's JWT is rejected, if it has one and that is so.
    pub(super) fn jwt_rejection(&self, access: &Access) -> Option<Rejection> {
        let Claim::Jwt(token) = &self.claim else { return None };
        jwt_author(token, access).err()
    }

    /// Returns when the key that signed the caller's JWT is removed; never for other callers.
    pub(in crate::engine) async fn jwt_key_removed(&self) {
        match &self.claim {
            Claim::Jwt(Ok(token)) => token.key_removed().await,
            _ => std::future::pending().await,
        }
    }

    /// Reports each change of `tls.access_file` after this call; `None` if no such file applies to the caller.
    pub(in crate::engine) fn file_changes(&self) -> Option<tokio::sync::watch::Receiver<()>> {
        self.file.as_ref().map(Permissions::changes)
    }

    /// The token of the caller's password.
    pub(super) fn token(&self) -> Option<&Token> {
        if let Claim::Token(token) = &self.claim { token.as_ref() } else { None }
    }

    /// Whether the caller authenticated on a member without a quorum.
    pub(super) fn has_provisional_token(&self) -> bool {
        matches!(&self.claim, Claim::Token(Some(token)) if token.is_provisional())
    }

    pub(in crate::engine) fn address(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip())
    }

    /// Whether the request has a token or a certificate, valid or not.
    pub(crate) fn has_credentials(&self) -> bool {
        !matches!(self.claim, Claim::Nobody | Claim::WillLogIn)
    }

    /// The user, or the user's password, by which the caller is known.
    pub(super) fn login(&self, access: &Access) -> Result<Author, Denied> {
        match &self.claim {
            Claim::Nobody | Claim::WillLogIn => Err(Denied::Nobody),
            Claim::Token(token) => {
                let known = token.as_ref().filter(|token| token.is_known(access));
                known.map(|token| Author(token.number)).ok_or(Denied::Token)
            }
            Claim::Jwt(token) => jwt_author(token, access).map_err(|rejection| {
                rejection.log(self.address());
                Denied::Token
            }),
            Claim::Certificate(identity) if identity.common_name.is_none() && identity.names.is_empty() => {
                Err(Denied::Nobody)
            }
            Claim::Certificate(identity) => {
                let mut names = identity.common_name.iter().chain(&identity.names);
                let user = names.find_map(|name| access.user(name));
                user.map(|user| Author(user.number)).ok_or(Denied::UnknownUser)
            }
            Claim::Checked { author, .. } => Ok(*author),
        }
    }
}

impl Engine {
    /// The flow of the caller's writes.
    pub(in crate::engine) fn flow(&self) -> Flow {
        self.caller.as_ref().and_then(|caller| caller.address).map_or(Flow::Local, Flow::Connection)
    }

    /// The name of a caller's user, or the subject of its certificate; `None` without valid credentials.
    pub(crate) fn user_of(&self, caller: &Caller) -> Option<String> {
        self.inner.kv.with_store(|store| caller.name(store.access()).0)
    }
}

fn jwt_author(token: &Result<Verified, Rejection>, access: &Access) -> Result<Author, Rejection> {
    token.as_ref().map_err(Rejection::clone)?.author(access)
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}
