//! Incoming connections: the handshake, the identity of the caller, and the log of rejections.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::net::TcpStream;
use d_engine_common::tls;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, Ready};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::material::TlsMaterial;
use super::port::{Callers, PeerPort};
use super::rejection::{CertificateRejection, capture_client_certificate};
use super::stream::RevocableStream;
use super::{CertificateIdentity, ConnectionInfo, Tls};
use crate::config::ClientIdentity;
use crate::limits::{TLS_ALERT_TIME_MAX, TLS_HANDSHAKE_TIME_MAX};

pub(crate) type MaybeTlsStream = Either<RevocableStream<Box<TlsStream<TcpStream>>>, TcpStream>;

impl Tls {
    /// Performs the TLS handshake on an accepted connection within [`TLS_HANDSHAKE_TIME_MAX`], or rejects the
    /// connection. Also returns the identity in the client's verified certificate, if it presented one. With
    /// `tls.allow_plain`, a connection that does not begin with TLS stays in plain text.
    pub(crate) async fn accept(
        &self,
        mut tcp: TcpStream,
        from: Option<SocketAddr>,
    ) -> Option<(MaybeTlsStream, Option<Arc<CertificateIdentity>>)> {
        let material = self.current.load_full();
        let handshake = async {
            match FirstByte::of(&mut tcp).await {
                FirstByte::Closed => return Ok(None),
                FirstByte::PlainText if self.port.allows_plain() => return Ok(Some(Either::Right(tcp))),
                FirstByte::PlainText | FirstByte::Tls => {}
            }
            let acceptor = TlsAcceptor::from(Arc::clone(&material.server));
            acceptor.accept(tcp).into_fallible().await.map(|stream| Some(Either::Left(Box::new(stream))))
        };
        let (outcome, presented_leaf) = capture_client_certificate(within_clients_time(handshake)).await;
        match outcome {
            // Like a load balancer's health check, or a client that has given up. This does not count as a rejection.
            Some(Ok(None)) => None,
            Some(Ok(Some(Either::Left(stream)))) => {
                let presented_chain = stream.get_ref().1.peer_certificates();
                let identity = match &self.port.callers {
                    Callers::Peers(port) => {
                        Some(self.identify_peer(&material, port, presented_chain.unwrap_or_default(), from).await?)
                    }
                    Callers::Clients(port) => presented_chain
                        .and_then(|chain| restrict_names(material.identify(chain)?, port.client_identity)),
                };
                let chain = presented_chain.unwrap_or_default().to_vec();
                let stream = RevocableStream::new(stream, chain, self.revocation_lists.as_ref());
                Some((Either::Left(stream), identity.map(Arc::new)))
            }
            Some(Ok(Some(Either::Right(tcp)))) => {
                let what = "accepted a connection without TLS, because tls.allow_plain is true";
                if self.log_limit.should_log_about((from.map(|from| from.ip()), what.to_owned())) {
                    tracing::info!(from = from.map(tracing::field::display), "{what}");
                }
                Some((Either::Right(tcp), None))
            }
            Some(Err((error, tcp))) => {
                self.record_rejection(from, &describe_handshake_error(&error, presented_leaf.as_ref()));
                close_after_alert(tcp).await;
                None
            }
            None => {
                self.record_rejection(from, &format!("no TLS handshake within {TLS_HANDSHAKE_TIME_MAX:?}"));
                None
            }
        }
    }

    /// Whether the other end of an accepted connection has presented a certificate that this port has verified.
    pub(crate) fn has_verified_certificate(&self, stream: &TlsStream<TcpStream>) -> bool {
        !self.port.accepts_any_peer() && stream.get_ref().1.peer_certificates().is_some()
    }

    /// Authenticates a member that has connected to the peer port. Logs any other caller, and returns `None` for it.
    async fn identify_peer(
        &self,
        material: &TlsMaterial,
        PeerPort { rules, client_key_pair }: &PeerPort,
        chain: &[CertificateDer<'_>],
        from: Option<SocketAddr>,
    ) -> Option<CertificateIdentity> {
        if self.port.accepts_any_peer() {
            return Some(CertificateIdentity { is_peer: true, ..CertificateIdentity::default() });
        }
        let leaf = chain.first()?;
        let identity = CertificateIdentity::from_certificate(leaf)?;
        let checked = async {
            // The handshake has checked the CA, but that CA may also issue client certificates. So a peer's certificate
            // must also be valid for a server, unless members connect with a separate client certificate.
            match client_key_pair {
                Some(_) => rules.check_allowed_names(leaf)?,
                None => material.check_peer_chain(chain)?,
            }
            let source_check = rules.check_source_address(leaf, from, self.members_by_ip.get());
            let result = tokio::time::timeout(TLS_HANDSHAKE_TIME_MAX, source_check).await;
            result.unwrap_or_else(|_| Err("DNS did not resolve its names in time".to_owned()))
        };
        match checked.await {
            Ok(()) => Some(CertificateIdentity { is_peer: true, ..identity }),
            Err(problem) => {
                self.record_rejection(from, &format!("{identity} is not that of a peer: {problem}"));
                None
            }
        }
    }

    /// Rejects a caller without a peer certificate of this cluster. The error is for the caller, and is also logged.
    pub(crate) fn require_peer_certificate(&self, caller: Option<&ConnectionInfo>) -> Result<(), String> {
        // Without TLS there is no certificate. Such a connection is accepted only with `tls.allow_plain`.
        if caller.is_some_and(|caller| !caller.uses_tls) {
            return Ok(());
        }
        let identity = caller.and_then(|caller| caller.identity.as_deref());
        if identity.is_some_and(|identity| identity.is_peer) {
            return Ok(());
        }
        let presented = identity.map_or_else(|| "no certificate".to_owned(), |identity| identity.to_string());
        let needed = match self.port.peer_name() {
            Some(name) => format!("a certificate for the name {name} from a CA in tls.peer_ca_file"),
            None => "tls.peer_ca_file and tls.peer_name, which are not set on this node".to_owned(),
        };
        let problem = format!("a peer request requires {needed}, but the caller presented {presented}");
        self.record_rejection(caller.and_then(|caller| caller.address), &problem);
        Err(problem)
    }

    fn record_rejection(&self, from: Option<SocketAddr>, problem: &str) {
        self.metrics.tls_refused();
        if self.log_limit.should_log_about((from.map(|from| from.ip()), problem.to_owned())) {
            let from = from.map_or_else(|| "unknown".to_owned(), |from| from.to_string());
            let port = if self.port.is_only_for_peers() { "peer" } else { "client" };
            // `peer_name` is set only on a port that clients and peers share, where the caller may be either. Any other
            // port uses etcd's wording, which operators search for.
            match self.port.peer_name() {
                Some(_) => tracing::warn!(from, problem, "rejected a connection or peer request"),
                None => tracing::warn!(from, problem, "rejected connection on {port} endpoint"),
            }
        }
    }
}

/// Removes the names that `tls.client_identity` excludes from a client's identity. A peer keeps all its names.
/// `None`: with this setting, certificates do not identify clients.
fn restrict_names(identity: CertificateIdentity, setting: ClientIdentity) -> Option<CertificateIdentity> {
    match setting {
        _ if identity.is_peer => Some(identity),
        ClientIdentity::AllNames => Some(identity),
        ClientIdentity::CommonName => Some(CertificateIdentity { alt_names: Vec::new(), ..identity }),
        ClientIdentity::None => None,
    }
}

/// Waits [`TLS_HANDSHAKE_TIME_MAX`] for the client, one second at a time. However long this node's own queue or a pause
/// delays the handshake, that uses up only one of these seconds. Otherwise a busy node would end the handshakes that
/// it has just computed, and their clients would start over.
async fn within_clients_time<T>(handshake: impl Future<Output = T>) -> Option<T> {
    let mut handshake = pin!(handshake);
    for _ in 0..TLS_HANDSHAKE_TIME_MAX.as_secs() {
        if let Ok(outcome) = tokio::time::timeout(Duration::from_secs(1), &mut handshake).await {
            return Some(outcome);
        }
    }
    None
}

#[derive(Debug, PartialEq)]
enum FirstByte {
    /// The client has closed the connection, before it sent anything or before its TLS handshake was answered.
    Closed,
    Tls,
    /// Such as HTTP, which begins with a letter.
    PlainText,
}

impl FirstByte {
    async fn of(tcp: &mut TcpStream) -> Self {
        const HANDSHAKE: u8 = 0x16;
        let mut first = [0];
        match tcp.peek(&mut first).await {
            Ok(0) | Err(_) => Self::Closed,
            Ok(_) if first != [HANDSHAKE] => Self::PlainText,
            // Such a client cannot finish the handshake, so the key exchange and the signature would be wasted.
            Ok(_) if tcp.ready(Interest::READABLE).await.is_ok_and(Ready::is_read_closed) => Self::Closed,
            Ok(_) => Self::Tls,
        }
    }
}

fn describe_handshake_error(error: &io::Error, presented_leaf: Option<&CertificateDer<'_>>) -> String {
    let cause = rustls_error_in(error);
    if let Some(error @ (rustls::Error::InvalidCertificate(_) | rustls::Error::InvalidCertRevocationList(_))) = cause
        && let Some(leaf) = presented_leaf
    {
        let CertificateRejection { problem, remedy } = CertificateRejection::explain(leaf, error);
        return format!("the client's certificate is invalid: {problem}; {remedy}");
    }
    match cause {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            "the client does not use TLS, which this port requires; enable TLS in the client".to_owned()
        }
        Some(rustls::Error::NoCertificatesPresented) => {
            "the client presented no certificate, and tls.client_auth is \"required\"".to_owned()
        }
        Some(rustls::Error::AlertReceived(alert)) => {
            format!("the client rejected this node's certificate with the TLS alert \"{}\"", tls::words(alert))
        }
        Some(cause) => format!("the TLS handshake failed: {}", tls::describe(cause)),
        None => format!("the TLS handshake failed: {error}"),
    }
}

pub(super) fn rustls_error_in(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Closes the connection gracefully, so that the client receives the TLS alert. Dropping it with unread bytes would
/// send a TCP reset, and the alert could be lost.
async fn close_after_alert(mut tcp: TcpStream) {
    let drain = async {
        tcp.shutdown().await?;
        let mut unread = [0; 1024];
        while tcp.read(&mut unread).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    let _ = tokio::time::timeout(TLS_ALERT_TIME_MAX, drain).await;
}

#[cfg(test)]
mod tests {
    use d_engine_common::net::TcpListener;
    use futures_util::FutureExt as _;
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_clients_delay_uses_up_the_time_of_a_handshake() {
        let begun = Instant::now();
        assert_eq!(within_clients_time(std::future::pending::<()>()).await, None);
        assert_eq!(begun.elapsed(), TLS_HANDSHAKE_TIME_MAX);

        let (finish, finished) = tokio::sync::oneshot::channel();
        let mut handshake = pin!(within_clients_time(finished));
        assert!((&mut handshake).now_or_never().is_none());
        advance(10 * TLS_HANDSHAKE_TIME_MAX).await;
        assert!((&mut handshake).now_or_never().is_none(), "the client has had no time to respond");
        finish.send(()).unwrap();
        assert_eq!(handshake.await, Some(Ok(())));
    }

    #[tokio::test]
    async fn handshake_of_a_client_that_has_left_is_not_begun() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (sent, has_left, expected) in
            [(0x16, false, FirstByte::Tls), (0x16, true, FirstByte::Closed), (b'G', true, FirstByte::PlainText)]
        {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut accepted, _) = listener.accept().await.unwrap();
            client.write_all(&[sent]).await.unwrap();
            if has_left {
                client.shutdown().await.unwrap();
                while !accepted.ready(Interest::READABLE).await.unwrap().is_read_closed() {
                    tokio::task::yield_now().await;
                }
            }
            assert_eq!(FirstByte::of(&mut accepted).await, expected);
        }
    }
}
