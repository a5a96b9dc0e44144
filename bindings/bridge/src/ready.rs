//! The pipe that notifies an event loop of pending answers or log records.
//!
//! Windows can only poll sockets, so there it is a loopback connection.

use std::io;

#[cfg(unix)]
pub use std::io::{PipeReader as Reader, PipeWriter as Writer};
#[cfg(windows)]
pub use std::net::{TcpStream as Reader, TcpStream as Writer};

/// A pipe that never blocks, even if it is full or a forked child has consumed its bytes.
///
/// # Errors
/// The system has no file descriptors left.
#[cfg(unix)]
pub fn pipe() -> io::Result<(Reader, Writer)> {
    // Linux's `eventfd` would be hardly faster.
    let (reader, writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&reader, true)?;
    rustix::io::ioctl_fionbio(&writer, true)?;
    Ok((reader, writer))
}

/// A pipe that never blocks.
///
/// # Errors
/// The system has no sockets left.
#[cfg(windows)]
pub fn pipe() -> io::Result<(Reader, Writer)> {
    let listener = std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0))?;
    let writer = Writer::connect(listener.local_addr()?)?;
    // Otherwise, a signal would wait until the last one is acknowledged.
    writer.set_nodelay(true)?;
    writer.set_nonblocking(true)?;
    loop {
        let (reader, from) = listener.accept()?;
        // Another process may have connected first.
        if from == writer.local_addr()? {
            reader.set_nonblocking(true)?;
            return Ok((reader, writer));
        }
    }
}

/// The file descriptor.
#[cfg(unix)]
pub fn descriptor(reader: &Reader) -> i32 {
    std::os::fd::AsRawFd::as_raw_fd(reader)
}

/// The number of the socket. Windows uses no more than 32 bits of it.
#[cfg(windows)]
pub fn descriptor(reader: &Reader) -> i32 {
    i32::try_from(std::os::windows::io::AsRawSocket::as_raw_socket(reader)).unwrap_or(-1)
}
