//! One connection: held until a replica is active, forwarded to it, and cut when that replica is no longer active.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_common::net;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::timeout;

use super::route::Route;

/// The buffer of one direction of a connection: a side that sends faster than the other one reads has to wait.
const BUFFER_BYTES: usize = 16 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between attempts: the replica may have died, and not be replaced yet.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the data that a side sent before its reset may take to be forwarded.
const RESET_DELAY_MAX: Duration = Duration::from_secs(1);
/// After this time without a byte, the system sends keep-alive probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// Forwards a client's connection until both sides have closed it. Any other end, such as another route or the end of
/// this process, resets it, so that neither side takes it for the end of the data.
pub(super) async fn relay(mut client: TcpStream, mut routes: watch::Receiver<Route>, wait_timeout: Duration) {
    if let Err(error) = prepare(&client) {
        return tracing::debug!(%error, "a connection failed during setup");
    }
    let Ok((mut replica, route)) = timeout(wait_timeout, reach(&mut routes)).await else {
        return tracing::debug!("no replica accepted the connection in time");
    };
    let passed = tokio::select! {
        passed = pass_both(&mut client, &mut replica) => passed,
        () = until(&mut routes, |now| now.changes != route.changes) => return,
    };
    if passed.is_ok() {
        for stream in [&client, &replica] {
            // Data in flight still arrives.
            let _ = SockRef::from(stream).set_linger(None);
        }
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE))?;
    // Resets the connection when the stream is dropped.
    socket.set_linger(Some(Duration::ZERO))
}

/// Connects to the active replica, however long that takes.
async fn reach(routes: &mut watch::Receiver<Route>) -> (TcpStream, Route) {
    loop {
        let route = routes.borrow_and_update().clone();
        let Some(address) = &route.address else {
            until(routes, |now| *now != route).await;
            continue;
        };
        tokio::select! {
            connected = timeout(CONNECT_TIMEOUT, net::connect(address)) => match connected {
                Ok(Ok(stream)) => match prepare(&stream) {
                    Ok(()) => return (stream, route),
                    Err(error) => tracing::debug!(address, %error, "the active replica closed a connection"),
                },
                Ok(Err(error)) => tracing::debug!(address, %error, "cannot connect to the active replica"),
                Err(_) => tracing::debug!(address, "connecting to the active replica timed out"),
            },
            () = until(routes, |now| *now != route) => continue,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn until(routes: &mut watch::Receiver<Route>, condition: impl FnMut(&Route) -> bool) {
    // Without a sender, the route never changes again.
    if routes.wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Forwards data both ways, until both sides have closed the connection. An error means that one has broken it off.
async fn pass_both(client: &mut TcpStream, replica: &mut TcpStream) -> io::Result<()> {
    let ((from_client, to_client), (from_replica, to_replica)) = (client.split(), replica.split());
    let is_reset = AtomicBool::new(false);
    tokio::try_join!(pass(from_client, to_replica, &is_reset), pass(from_replica, to_client, &is_reset)).map(drop)
}

/// Forwards one direction. The system reports a reset only once: if a write gets the error, a read of the same socket
/// sees a regular end. `is_reset` reports the reset to the other direction.
async fn pass(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_reset: &AtomicBool) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            if is_reset.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            // The other direction goes on, and notices if the connection is broken.
            let _ = to.shutdown().await;
            return Ok(());
        }
        // A side that no longer reads may have sent something before, which the other direction still forwards.
        match to.write_all(&buffer[..read]).await {
            Ok(()) => {}
            // That side ended its data regularly, or the read gets the reset.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => {
                is_reset.store(true, Ordering::Relaxed);
                tokio::time::sleep(RESET_DELAY_MAX).await;
                return Err(error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::Interest;
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// The upload and the reset have both arrived before the relay starts, and it forwards the upload first.
    #[tokio::test]
    async fn a_reset_that_a_write_discovers_is_not_a_regular_end() {
        let ((mut client, mut front), (mut back, replica)) = (connection().await, connection().await);
        client.write_all(b"upload").await.unwrap();
        front.readable().await.unwrap();
        replica.set_zero_linger().unwrap();
        drop(replica);
        back.ready(Interest::READABLE).await.unwrap();
        assert_eq!(pass_both(&mut front, &mut back).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
