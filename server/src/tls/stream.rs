//! Ends an open connection once the certificate of its other end is revoked. A handshake checks a certificate only
//! once, and a connection can last for months.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use super::revocation::RevocationLists;

/// A stream whose reads and writes fail from the moment at which a revocation list names the other end.
pub(crate) struct RevocableStream<S> {
    inner: S,
    /// `None` if the port has no list, or the other end no certificate.
    revoked: Option<MaybeDone<BoxFuture<'static, ()>>>,
}

impl<S> RevocableStream<S> {
    /// `chain` is that of the other end. The current lists count too, because they may be newer than the handshake's.
    pub(super) fn new(
        inner: S,
        chain: Vec<CertificateDer<'static>>,
        lists: Option<&watch::Sender<Arc<RevocationLists>>>,
    ) -> Self {
        let revoked = lists.filter(|_| !chain.is_empty()).map(watch::Sender::subscribe).map(|mut lists| async move {
            let is_revoked = lists.wait_for(|lists| lists.check(&chain[0], &chain[1..]).is_err()).await.is_ok();
            if !is_revoked {
                // The port is gone, so its lists are final.
                std::future::pending::<()>().await;
            }
        });
        Self { inner, revoked: revoked.map(|revoked| maybe_done(revoked.boxed())) }
    }

    pub(crate) fn get_ref(&self) -> &S {
        &self.inner
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.revoked.as_mut().map(|revoked| revoked.poll_unpin(cx)) {
            Some(Poll::Ready(())) => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the certificate of the other end is revoked"))
            }
            _ => Ok(()),
        }
    }
}

impl<S> std::fmt::Debug for RevocableStream<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevocableStream").finish_non_exhaustive()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RevocableStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RevocableStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.inner).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
