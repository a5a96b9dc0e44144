//! Connections for clients of another protocol, such as etcd's, made in the same way as those of this client.

use std::sync::Arc;
use std::time::Duration;

use d_engine_common::net::Dialer;
use tonic::transport::Channel;

use super::address::Address;
use super::channels::open;
use super::privacy::{Privacy, WITHHELD};
use super::tls::{Security, TlsOptions};
use crate::protocol::Problem;
use crate::types::{Error, ErrorCause, ErrorKind, Outcome};

const OPERATION: &str = "connect";

/// Connects to `host:port`, with TLS if `tls` has options. The channel reconnects when its connection ends. `timeout`
/// begins after the DNS lookup, which takes as long as the system's resolver does.
///
/// # Errors
/// `InvalidArgument` for a malformed address or unusable options, `Unavailable` if the name cannot be resolved or the
/// server does not respond in time.
pub async fn open_channel(endpoint: &str, tls: Option<TlsOptions>, timeout: Duration) -> Result<Channel, Error> {
    connect(endpoint, tls, timeout).await.map(|(channel, _)| channel)
}

/// As [`open_channel`], for a channel that carries a password.
///
/// # Errors
/// Also `InvalidArgument` if the connection leads to another host without TLS.
pub async fn open_private_channel(
    endpoint: &str,
    tls: Option<TlsOptions>,
    timeout: Duration,
) -> Result<Channel, Error> {
    let (channel, privacy) = connect(endpoint, tls, timeout).await?;
    if privacy.is_exposed() { Err(Error::invalid(OPERATION, format!("{endpoint}: {WITHHELD}"))) } else { Ok(channel) }
}

async fn connect(endpoint: &str, tls: Option<TlsOptions>, timeout: Duration) -> Result<(Channel, Privacy), Error> {
    // Servers written in Go close connections that are pinged more often than every five seconds, or while idle.
    const PING_INTERVAL: Duration = Duration::from_secs(12);
    let address = Address::parse(endpoint).map_err(|problem| Error::invalid(OPERATION, problem))?;
    let security = tls.map_or_else(Security::default, Security::new);
    security.check().map_err(|problem| Error::invalid(OPERATION, problem))?;
    let unavailable = |Problem { message, cause }| {
        let message = format!("{address}: {message}");
        Error::new(OPERATION, ErrorKind::Unavailable, Outcome::NotApplied, message).with_cause(cause)
    };
    let of_dns = |message| Problem::new(ErrorCause::DnsFailed, message);
    let dialer = Dialer::new(address.as_str(), None);
    dialer.resolve().await.map_err(|error| unavailable(of_dns(error.to_string())))?;
    let opened = open(&address, dialer.clone(), security, timeout, Arc::default(), |endpoint| {
        endpoint.http2_keep_alive_interval(PING_INTERVAL).keep_alive_while_idle(false)
    })
    .await;
    let (channel, _, privacy) = opened.map_err(|problem| unavailable(dialer.dns_problem().map_or(problem, of_dns)))?;
    Ok((channel, privacy))
}
