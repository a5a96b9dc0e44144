//! One connection: held until a replica is active, forwarded to it, and cut when that replica is no longer active.

use std::io;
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
/// Limit of one attempt to connect to a replica.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Pause between attempts: the replica may have died, and not be replaced yet.
const PAUSE: Duration = Duration::from_millis(50);
/// After this time without a byte, the system sends keep-alive probes.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Forwards a client's connection until both sides have closed it. Any other end, such as another route or the end of
/// this program, resets it, so that neither side takes it for the end of the data.
pub(super) async fn relay(mut client: TcpStream, mut routes: watch::Receiver<Route>, wait_timeout: Duration) {
    if let Err(error) = prepare(&client) {
        return tracing::debug!(%error, "a connection failed during setup");
    }
    let Ok((mut replica, route)) = timeout(wait_timeout, reach(&mut routes)).await else {
        return tracing::debug!("no replica accepted the connection in time");
    };
    let passed = tokio::select! {
        passed = pass_both(&mut client, &mut replica) => passed,
        () = changed(&mut routes, &route) => return,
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
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE_MAX))?;
    // Resets the connection when the stream is dropped.
    socket.set_linger(Some(Duration::ZERO))
}

/// Connects to the active replica, however long that takes.
async fn reach(routes: &mut watch::Receiver<Route>) -> (TcpStream, Route) {
    loop {
        let route = routes.borrow_and_update().clone();
        let Some(address) = &route.address else {
            changed(routes, &route).await;
            continue;
        };
        tokio::select! {
            connected = timeout(CONNECT_MAX, net::connect(address)) => match connected {
                Ok(Ok(stream)) => match prepare(&stream) {
                    Ok(()) => return (stream, route),
                    Err(error) => tracing::debug!(address, %error, "the active replica closed a connection"),
                },
                Ok(Err(error)) => tracing::debug!(address, %error, "cannot connect to the active replica"),
                Err(_) => tracing::debug!(address, "connecting to the active replica timed out"),
            },
            () = changed(routes, &route) => continue,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn changed(routes: &mut watch::Receiver<Route>, route: &Route) {
    // Without a sender, the route never changes again.
    if routes.wait_for(|now| now != route).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Forwards data both ways, until both sides have closed the connection. An error means that one has broken it off.
async fn pass_both(client: &mut TcpStream, replica: &mut TcpStream) -> io::Result<()> {
    let ((from_client, to_client), (from_replica, to_replica)) = (client.split(), replica.split());
    tokio::try_join!(pass(from_client, to_replica), pass(from_replica, to_client)).map(drop)
}

async fn pass(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            // The other direction goes on, and notices if the connection is broken.
            let _ = to.shutdown().await;
            return Ok(());
        }
        if to.write_all(&buffer[..read]).await.is_err() {
            // A side that no longer reads may have sent something before: the other direction forwards it to its end.
            return Ok(());
        }
    }
}
