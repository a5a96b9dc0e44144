//! Tells systemd when the server has started, as a unit with `Type=notify` expects: see sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use d_engine_server::engine::Engine;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixDatagram;
use tokio::time::Instant;

/// Without a leader for this long, a node counts as started, too. Otherwise the first node of a cluster that was
/// stopped as a whole would hold up the script that starts the others.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

const PERIOD: Duration = Duration::from_millis(50);

/// Waits until the node serves, and reports that to the service manager, if there is one that wants to know.
pub(crate) async fn report_start(engine: Engine) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let begun = Instant::now();
    while engine.problem().is_some() && begun.elapsed().min(engine.consensus().leader_silent_for()) < LEADERLESS_MAX {
        tokio::time::sleep(PERIOD).await;
    }
    if let Err(error) = notify(&socket).await {
        tracing::warn!(%error, ?socket, "systemd still waits for this node to start: NOTIFY_SOCKET cannot be used");
    }
}

async fn notify(socket: &OsStr) -> io::Result<()> {
    // `@` stands for the zero byte that an abstract name begins with.
    let mut address = socket.as_bytes().to_vec();
    if let Some(first @ b'@') = address.first_mut() {
        *first = 0;
    }
    let sender = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
    sender.connect(&SockAddr::unix(OsStr::from_bytes(&address))?)?;
    sender.set_nonblocking(true)?;
    UnixDatagram::from_std(sender.into())?.send(b"READY=1").await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::notify;

    #[tokio::test]
    async fn the_socket_has_a_path_or_an_abstract_name() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let name = format!("d-engine-test-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name).unwrap();
        for (receiver, socket) in [
            (UnixDatagram::bind(&path).unwrap(), path.into_os_string()),
            (UnixDatagram::bind_addr(&abstract_address).unwrap(), format!("@{name}").into()),
        ] {
            notify(&socket).await.unwrap();
            let mut message = [0; 16];
            let length = receiver.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1", "{socket:?}");
        }
    }
}
