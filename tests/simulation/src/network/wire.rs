//! Reads the gRPC messages between nodes from their connections, so that checks see what was really sent.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use d_engine_proto::v1;
use parking_lot::Mutex;
use prost::Message;

use super::Route;
use crate::clock;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const MESSAGE_HEADER_BYTES: usize = 5;

/// Types of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// `/d_engine.v1.Peer/` and the name of a method, in the Huffman code of RFC 7541. `h2` never indexes a path, so these bytes
/// are in the headers of every request. If that changed, the scenarios would pass without the guards of `promises`.
const PATHS: [(&[u8], Method); 4] = [
    // Append
    (b"\x62\x48\x8b\x54\xc6\xa8\xab\xf7\x0a\xfa\xca\x5b\x18\x86\xba\xcb\x54\x9f", Method::Append),
    // Heartbeat
    (b"\x62\x48\x8b\x54\xc6\xa8\xab\xf7\x0a\xfa\xca\x5b\x18\xc6\x51\xd8\x98\xca\x34\xff", Method::Append),
    // Vote
    (b"\x62\x48\x8b\x54\xc6\xa8\xab\xf7\x0a\xfa\xca\x5b\x18\xe2\x74\x97", Method::Vote),
    // TransferLeader
    (b"\x62\x48\x8b\x54\xc6\xa8\xab\xf7\x0a\xfa\xca\x5b\x18\xdf\x60\xea\x44\xa5\xb3\x39\x47\x21\x6c", Method::Transfer),
];

static SENT: Mutex<Vec<(Route, Sent)>> = Mutex::new(Vec::new());

/// What a message says.
#[derive(Clone, Copy)]
pub(crate) enum Sent {
    /// A leader's commit position.
    Commit { index: u64 },
    /// An acknowledgement, by which the leader of `term` expects no vote before `end`.
    Promise { term: u64, end: Duration },
    /// A request for a vote, which is the candidate's own vote, or a response that grants one. Never a pre-vote.
    Vote { term: u64, candidate: u16 },
    /// The leader of `term` transfers leadership.
    Transfer { term: u64 },
}

/// The messages since the last call, in order.
pub(crate) fn take_sent() -> Vec<(Route, Sent)> {
    std::mem::take(&mut SENT.lock())
}

#[derive(Clone, Copy, Debug)]
enum Method {
    Append,
    Vote,
    Transfer,
}

/// Follows one connection.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The incomplete frame of the listener, and that of the caller.
    unread: [Vec<u8>; 2],
    streams: BTreeMap<u32, Stream>,
}

#[derive(Debug)]
struct Stream {
    method: Method,
    /// The incomplete response, and the incomplete request.
    unread: [Vec<u8>; 2],
    /// The term of each request without a response, and when it was sent. An append stream omits responses, so a
    /// response may be to a later request than the first of these.
    requests: VecDeque<(u64, Duration)>,
}

impl Reader {
    pub(super) fn read(&mut self, route: Route, bytes: &[u8]) {
        let unread = &mut self.unread[usize::from(route.is_from_caller)];
        unread.extend(bytes);
        let mut rest = unread.strip_prefix(PREFACE).unwrap_or(unread);
        while let Some((&[a, b, c, kind, _flags, id @ ..], after)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>()
            && let Some((payload, after)) = after.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)
        {
            let id = u32::from_be_bytes(id);
            let has_path = |(path, _): &(&[u8], Method)| payload.windows(path.len()).any(|it| it == *path);
            if kind == HEADERS
                && let Some((_, method)) = PATHS.into_iter().find(has_path)
            {
                self.streams.insert(id, Stream { method, unread: Default::default(), requests: VecDeque::new() });
            } else if kind == DATA
                && let Some(stream) = self.streams.get_mut(&id)
            {
                stream.read(route, payload);
            }
            rest = after;
        }
        *unread = rest.to_vec();
    }
}

impl Stream {
    fn read(&mut self, route: Route, bytes: &[u8]) {
        let mut unread = std::mem::take(&mut self.unread[usize::from(route.is_from_caller)]);
        unread.extend(bytes);
        let mut rest = &unread[..];
        while let Some((&[_is_compressed, length @ ..], after)) = rest.split_first_chunk::<MESSAGE_HEADER_BYTES>()
            && let Some((message, after)) = after.split_at_checked(u32::from_be_bytes(length) as usize)
        {
            let sent = if route.is_from_caller { self.request(route, message) } else { self.response(route, message) };
            SENT.lock().extend(sent.map(|sent| (route, sent)));
            rest = after;
        }
        self.unread[usize::from(route.is_from_caller)] = rest.to_vec();
    }

    fn request(&mut self, route: Route, message: &[u8]) -> Option<Sent> {
        Some(match self.method {
            Method::Append => {
                let request: v1::AppendRequest = decode(message);
                self.requests.push_back((request.vote?.term, clock::elapsed()));
                Sent::Commit { index: request.committed?.index }
            }
            Method::Vote => Sent::Vote { term: decode::<v1::VoteRequest>(message).vote?.term, candidate: route.from },
            Method::Transfer => Sent::Transfer { term: decode::<v1::TransferLeaderRequest>(message).from_leader?.term },
        })
    }

    fn response(&mut self, route: Route, message: &[u8]) -> Option<Sent> {
        match self.method {
            Method::Append => {
                let v1::AppendResponse { promise_ms, extension_ms, .. } = decode(message);
                let (term, sent) = self.requests.pop_front()?;
                let end = sent + Duration::from_millis(promise_ms + extension_ms);
                (promise_ms > 0).then_some(Sent::Promise { term, end })
            }
            Method::Vote => {
                let v1::VoteResponse { vote, granted, .. } = decode(message);
                granted.then_some(Sent::Vote { term: vote?.term, candidate: route.to })
            }
            Method::Transfer => None,
        }
    }
}

fn decode<M: Message + Default>(message: &[u8]) -> M {
    M::decode(message).expect("nodes send valid messages")
}
