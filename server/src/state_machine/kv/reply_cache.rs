//! A session's cache of responses for retried requests, by sequence number.
//!
//! Sequence numbers are nearly consecutive, so responses are stored in fixed-size chunks. Clones share the chunks,
//! because every log entry that uses the session clones it for the background write to disk.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use d_engine_proto::{limits, puts};

const CHUNK_LEN: usize = 32;

/// Memory use of a chunk, including allocator rounding. Measured with 60 000 chunks.
const CHUNK_BYTES: usize = 1400;

/// The responses in the session's window: the `SESSION_WINDOW_CALLS` sequence numbers after the last acknowledged one.
#[derive(Clone, Default)]
pub(super) struct ReplyCache {
    /// The greatest sequence number that the client has acknowledged.
    acknowledged_through: u64,
    /// The first chunk is the one that contains `acknowledged_through`.
    chunks: VecDeque<Arc<Chunk>>,
    bytes: u64,
}

type Chunk = [Option<CachedResponse>; CHUNK_LEN];

/// An encoded reply, and the hash of its request.
#[derive(Clone)]
pub(super) struct CachedResponse {
    pub(super) payload_hash: u64,
    reply: Reply,
}

/// An encoded `CommandReply`.
#[derive(Clone)]
enum Reply {
    /// A put's reply that contains nothing but this revision. Nearly all replies are of this kind, which needs no
    /// allocation.
    Put(u64),
    /// Any other reply; empty if it was too large to be cached.
    Other(Arc<[u8]>),
}

impl CachedResponse {
    /// Appends the encoded reply, or nothing if it was too large to be cached.
    pub(super) fn encode_into(&self, reply: &mut BytesMut) {
        match &self.reply {
            Reply::Put(revision) => puts::write_reply(reply, *revision),
            Reply::Other(bytes) => reply.extend_from_slice(bytes),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        match &self.reply {
            Reply::Put(revision) => puts::reply_len(*revision) as u64,
            Reply::Other(bytes) => bytes.len() as u64,
        }
    }
}

impl ReplyCache {
    pub(super) fn with_acknowledged(acknowledged_through: u64) -> Self {
        Self { acknowledged_through, ..Self::default() }
    }

    pub(super) fn acknowledged_through(&self) -> u64 {
        self.acknowledged_through
    }

    /// The greatest sequence number that the client may use.
    pub(super) fn window_end(&self) -> u64 {
        self.acknowledged_through.saturating_add(limits::SESSION_WINDOW_CALLS)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Approximate memory use of the cache. Takes constant time.
    pub(super) fn memory_bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES + usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Discards the responses up to and including `through`.
    pub(super) fn acknowledge(&mut self, through: u64) {
        let old_through = self.acknowledged_through;
        if through <= old_through {
            return;
        }
        self.acknowledged_through = through;
        let obsolete_chunks = usize::try_from(chunk_of(through) - chunk_of(old_through)).unwrap_or(usize::MAX);
        let mut freed: u64 =
            self.chunks.drain(..obsolete_chunks.min(self.chunks.len())).map(|chunk| reply_bytes(&chunk[..])).sum();
        if let Some(chunk) = self.chunks.front_mut() {
            let first_slot = if obsolete_chunks == 0 { slot_of(old_through) } else { 0 };
            let responses = &mut Arc::make_mut(chunk)[first_slot..=slot_of(through)];
            freed += reply_bytes(responses);
            responses.fill(None);
        }
        self.bytes -= freed;
    }

    /// The cached response to a request, whose sequence number must not be acknowledged yet.
    pub(super) fn get(&self, sequence: u64) -> Option<&CachedResponse> {
        self.chunks.get(self.index_of(sequence))?[slot_of(sequence)].as_ref()
    }

    /// Caches the response to a request. The sequence number must be within the window, and must not have a response
    /// yet.
    pub(super) fn insert(&mut self, sequence: u64, payload_hash: u64, reply: &[u8]) {
        let reply = match puts::reply(reply) {
            Some(revision) => Reply::Put(revision),
            None => Reply::Other(reply.into()),
        };
        let response = CachedResponse { payload_hash, reply };
        self.bytes += response.bytes();
        let index = self.index_of(sequence);
        if index >= self.chunks.len() {
            self.chunks.resize(index + 1, Arc::default());
        }
        Arc::make_mut(&mut self.chunks[index])[slot_of(sequence)] = Some(response);
    }

    /// All responses with their sequence numbers, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &CachedResponse)> {
        let first_sequence = chunk_of(self.acknowledged_through) * CHUNK_LEN as u64;
        let slots = self.chunks.iter().flat_map(|chunk| chunk.iter()).enumerate();
        slots.filter_map(move |(slot, response)| Some((first_sequence + slot as u64, response.as_ref()?)))
    }

    fn index_of(&self, sequence: u64) -> usize {
        usize::try_from(chunk_of(sequence) - chunk_of(self.acknowledged_through)).unwrap_or(usize::MAX)
    }
}

fn chunk_of(sequence: u64) -> u64 {
    sequence / CHUNK_LEN as u64
}

fn slot_of(sequence: u64) -> usize {
    usize::try_from(sequence % CHUNK_LEN as u64).unwrap_or_default()
}

fn reply_bytes(responses: &[Option<CachedResponse>]) -> u64 {
    responses.iter().flatten().map(CachedResponse::bytes).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::collections::btree_map::Entry;

    use super::*;

    /// The payload hash and the encoded reply, by sequence number.
    type Contents = BTreeMap<u64, (u64, Vec<u8>)>;

    fn contents(responses: &ReplyCache) -> Contents {
        let to_entry = |(sequence, response): (u64, &CachedResponse)| {
            let mut reply = BytesMut::new();
            response.encode_into(&mut reply);
            assert_eq!(response.bytes(), reply.len() as u64);
            (sequence, (response.payload_hash, reply.to_vec()))
        };
        responses.iter().map(to_entry).collect()
    }

    #[test]
    fn replies_are_cached_until_acknowledged_and_clones_are_independent() {
        let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
        let (mut responses, mut expected) = (ReplyCache::default(), Contents::new());
        let mut clones = Vec::new();
        for step in 0..5000 {
            let max_offset = [3, 100, limits::SESSION_WINDOW_CALLS][rng.usize(..3)];
            let sequence = responses.acknowledged_through() + 1 + rng.u64(..max_offset);
            let mut reply = BytesMut::new();
            match rng.u8(..4) {
                0 => reply.extend_from_slice(&vec![7; rng.usize(..50)]),
                _ => puts::write_reply(&mut reply, rng.u64(..) >> rng.u8(..64)),
            }
            if let Entry::Vacant(slot) = expected.entry(sequence) {
                assert!(responses.get(sequence).is_none());
                responses.insert(sequence, step, &reply);
                slot.insert((step, reply.to_vec()));
            }
            assert!(responses.get(sequence).is_some());
            if rng.u8(..3) == 0 {
                let max_offset = [2, 70, 5000][rng.usize(..3)];
                let through = responses.acknowledged_through() + rng.u64(..max_offset);
                responses.acknowledge(through);
                expected = expected.split_off(&(through + 1));
            }
            assert_eq!(responses.bytes(), expected.values().map(|(_, reply)| reply.len() as u64).sum::<u64>());
            if step % 50 == 0 {
                clones.push((responses.clone(), expected.clone()));
            }
        }
        responses.acknowledge(u64::MAX - 1);
        assert!(responses.iter().next().is_none() && responses.bytes() == 0);
        responses.insert(u64::MAX, 1, b"the last one");
        assert_eq!(contents(&responses), [(u64::MAX, (1, b"the last one".to_vec()))].into());
        for (responses, expected) in clones {
            assert_eq!(contents(&responses), expected);
        }
    }
}
