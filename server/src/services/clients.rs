//! `d_engine.v1.Clients`, the service behind `d-engine top`: reports which clients cause the load on this node.
//!
//! Each connection counts its own [`ConnectionTraffic`]. A measurement reads the counters of all client
//! connections twice and reports the difference, so nothing is aggregated until an operator asks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{ErrorCode, v1};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::RpcResult;
use super::authenticator::Authenticator;
use super::error::{detailed_status, to_status};
use crate::engine::{Caller, Engine};
use crate::limits::CALL_TIMEOUT_MAX;
use crate::tls::{ConnectionInfo, ConnectionTraffic};

const DURATION_DEFAULT: Duration = Duration::from_secs(1);
/// The most concurrent measurements. They are limited because each holds a copy of all counters.
const MEASUREMENTS_MAX: usize = 8;
/// A response has the clients with the most requests and those with the most bytes, this many of each.
const BUSIEST_MAX: usize = 1000;
/// Below this number of connections, closed ones are not swept (removed from the registry).
const SWEEP_MIN: usize = 256;
/// During a measurement, closed connections are kept until there are this many connections.
const CLOSED_KEPT_MAX: usize = 65_536;

/// The connections on which a client has sent at least one request.
pub(super) struct ClientRegistry {
    connections: Mutex<Connections>,
    /// Each running measurement holds one permit.
    measurements: Semaphore,
}

#[derive(Default)]
struct Connections {
    /// Indexed by [`key`].
    by_key: HashMap<usize, ClientConnection>,
    /// Closed connections are removed once the map is larger than this.
    sweep_threshold: usize,
}

#[derive(Clone)]
struct ClientConnection {
    address: IpAddr,
    traffic: Arc<ConnectionTraffic>,
}

/// A connection's ID: the memory address of its counters, which is unique while they are referenced.
fn key(traffic: &Arc<ConnectionTraffic>) -> usize {
    Arc::as_ptr(traffic).addr()
}

impl Default for ClientRegistry {
    fn default() -> Self {
        Self { connections: Mutex::default(), measurements: Semaphore::new(MEASUREMENTS_MAX) }
    }
}

impl ClientRegistry {
    /// Counts a request, and registers its connection if it is new.
    pub(super) fn record_request(&self, connection: &ConnectionInfo, caller: Option<&Arc<Caller>>) {
        let Some(address) = connection.address.map(|address| address.ip().to_canonical()) else { return };
        connection.traffic.count_requests(1);
        if let Some(caller) = caller.filter(|caller| caller.has_credentials()) {
            *connection.traffic.last_caller.lock() = Some(Arc::<Caller>::clone(caller));
        }
        // Only the first request of a connection takes the node-wide lock.
        if connection.traffic.is_in_client_registry.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut connections = self.connections.lock();
        let client = ClientConnection { address, traffic: Arc::clone(&connection.traffic) };
        connections.by_key.insert(key(&connection.traffic), client);
        let count = connections.by_key.len();
        let is_measuring = || self.measurements.available_permits() != MEASUREMENTS_MAX;
        if count > connections.sweep_threshold && (count > CLOSED_KEPT_MAX || !is_measuring()) {
            // A connection is closed if only this map still refers to its counters. During a measurement, closed
            // connections are kept if possible, so that their traffic is reported.
            connections.by_key.retain(|_, client| Arc::strong_count(&client.traffic) > 1);
            connections.sweep_threshold = SWEEP_MIN.max(2 * connections.by_key.len());
        }
    }

    /// Each connection with its counters: requests, bytes received and bytes sent.
    fn read_counters(&self) -> HashMap<usize, (ClientConnection, [u64; 3])> {
        let connections = self.connections.lock();
        connections.by_key.iter().map(|(key, client)| (*key, (client.clone(), client.traffic.counters()))).collect()
    }

    /// Measures the traffic until `period` completes, by user and address, except on the connection `excluded`.
    async fn measure(
        &self,
        period: impl Future<Output = ()>,
        excluded: Option<&ConnectionInfo>,
        user_of: impl Fn(&Caller) -> Option<String>,
    ) -> Result<Vec<v1::ClientTraffic>, Status> {
        let _measuring = self.measurements.try_acquire().map_err(|_| {
            let message = format!("this node already runs {MEASUREMENTS_MAX} measurements: retry when one has ended");
            detailed_status(ErrorCode::ResourceExhausted, Outcome::NotApplied, message)
        })?;
        let before = self.read_counters();
        period.await;
        let mut after = self.read_counters();
        if let Some(excluded) = excluded {
            after.remove(&key(&excluded.traffic));
        }
        let mut clients: BTreeMap<(String, IpAddr), v1::ClientTraffic> = BTreeMap::new();
        for (key, (client, counters)) in after {
            let earlier = before.get(&key).map_or([0; 3], |(_, counters)| *counters);
            if counters != earlier {
                let last_caller = client.traffic.last_caller.lock().clone();
                let user = last_caller.and_then(|last_caller| user_of(last_caller.downcast_ref()?)).unwrap_or_default();
                let sum = clients.entry((user, client.address)).or_default();
                sum.connections += 1;
                sum.requests += counters[0] - earlier[0];
                sum.received_bytes += counters[1] - earlier[1];
                sum.sent_bytes += counters[2] - earlier[2];
            }
        }
        let with_user_and_address = |((user, address), sum): ((String, IpAddr), v1::ClientTraffic)| v1::ClientTraffic {
            user,
            address: address.to_string(),
            ..sum
        };
        Ok(busiest(clients.into_iter().map(with_user_and_address).collect()))
    }
}

/// The `BUSIEST_MAX` clients with the most requests, and as many of the others with the most bytes.
fn busiest(mut clients: Vec<v1::ClientTraffic>) -> Vec<v1::ClientTraffic> {
    clients.sort_by_key(|client| Reverse(client.requests));
    if let Some(rest) = clients.get_mut(BUSIEST_MAX..) {
        rest.sort_by_key(|client| Reverse(client.received_bytes + client.sent_bytes));
    }
    clients.truncate(2 * BUSIEST_MAX);
    clients
}

pub(super) async fn serve_top(authenticator: &Authenticator, request: Request<Bytes>) -> RpcResult<Vec<u8>> {
    let engine: Engine = authenticator.engine_for_caller(&request);
    engine.audit_result("Clients/Top", engine.authorize_admin()).map_err(to_status)?;
    let invalid = |message| detailed_status(ErrorCode::InvalidArgument, Outcome::NotApplied, message);
    let top_request = v1::TopRequest::decode(request.get_ref().clone()).map_err(|error| invalid(error.to_string()))?;
    let duration = match Duration::from_millis(top_request.duration_ms) {
        Duration::ZERO => DURATION_DEFAULT,
        duration if duration <= CALL_TIMEOUT_MAX => duration,
        duration => return Err(invalid(format!("a measurement takes at most {CALL_TIMEOUT_MAX:?}, not {duration:?}"))),
    };
    // The connection that asks for the measurement is left out of it.
    let (began, excluded) = (Instant::now(), request.extensions().get::<ConnectionInfo>());
    let clients = authenticator
        .clients()
        .measure(tokio::time::sleep(duration), excluded, |caller| engine.user_name_of(caller))
        .await?;
    let duration_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    let response = v1::TopResponse { header: engine.header(engine.revision()), duration_us, clients };
    Ok(Response::new(response.encode_to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(host: u32) -> ConnectionInfo {
        let address = Some((std::net::Ipv4Addr::from(0x7f00_0000 + host), 1).into());
        ConnectionInfo {
            address,
            uses_tls: false,
            clearance: crate::tls::Clearance::Cleared,
            identity: None,
            has_peer_request: None,
            traffic: Arc::default(),
        }
    }

    #[tokio::test]
    async fn measurement_counts_only_its_interval_and_includes_closed_connections() {
        let (clients, busy, idle) = (ClientRegistry::default(), connection(1), connection(2));
        clients.record_request(&busy, None);
        clients.record_request(&idle, None);
        let during = async {
            busy.traffic.count_received(70);
            (0..1000).for_each(|_| clients.record_request(&connection(1), None));
        };
        // Each `connection(1)` above is a new connection from 127.0.0.1, which closes after one request.
        let expected = v1::ClientTraffic {
            address: "127.0.0.1".into(),
            connections: 1001,
            requests: 1000,
            received_bytes: 70,
            ..Default::default()
        };
        assert_eq!(clients.measure(during, None, |_| None).await.unwrap(), [expected]);
    }

    #[tokio::test]
    async fn registry_is_bounded_and_keeps_busiest_clients() {
        let (clients, most_bytes) = (ClientRegistry::default(), connection(u32::from(u16::MAX) * 9));
        (0..10_000).for_each(|host| clients.record_request(&connection(host), None));
        assert!(clients.connections.lock().by_key.len() <= SWEEP_MIN + 1);
        let during = async {
            (0..70_000).for_each(|host| clients.record_request(&connection(host), None));
            clients.record_request(&most_bytes, None);
            most_bytes.traffic.count_sent(1 << 20);
            assert!(clients.connections.lock().by_key.len() <= CLOSED_KEPT_MAX);
        };
        let busiest = clients.measure(during, None, |_| None).await.unwrap();
        assert_eq!(busiest.len(), 2 * BUSIEST_MAX);
        assert!(busiest.iter().any(|client| client.sent_bytes == 1 << 20));
    }
}
