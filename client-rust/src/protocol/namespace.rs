//! Namespaces: a client that sees only the keys with a prefix, and sees them without it.
//!
//! This is the only place that maps keys: the prefix is added to requests before they are sent, and stripped from
//! answers before the caller sees them. Request builders do not know of it. A namespace has only the keys that are
//! longer than its prefix, as a key has at least one byte. Adding a prefix keeps the order of keys, so a range stays a
//! range.

use bytes::Bytes;
use d_engine_proto::v1::{self, txn_operation, txn_result};

use crate::types::KeyRange;

/// The prefix of all keys of a client. Without one, or with an empty one, the client sees the whole store.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Namespace(Option<Bytes>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unconfined {
    /// Without a namespace the server rejects an empty key; in a namespace it would become the prefix itself.
    EmptyKey,
    /// The deletion ends with a namespace whose prefix is empty, as it is if it came from an unset variable.
    EmptyPrefix,
}

impl std::fmt::Display for Unconfined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::EmptyKey => "the key is empty: a key has at least one byte",
            Self::EmptyPrefix => {
                "the namespace's prefix is empty, so the deletion would reach the last key of the store: if that is \
                 intended, use the client without a namespace"
            }
        })
    }
}

impl Namespace {
    pub(crate) fn nested(&self, prefix: &Bytes) -> Self {
        Self(Some(self.join(prefix)))
    }

    fn prefix(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    pub(crate) fn join(&self, rest: &Bytes) -> Bytes {
        if self.is_whole_store() { rest.clone() } else { [self.prefix(), rest].concat().into() }
    }

    fn is_whole_store(&self) -> bool {
        self.prefix().is_empty()
    }

    pub(crate) fn prefix_key(&self, key: &mut Bytes) -> Result<(), Unconfined> {
        if self.is_whole_store() {
            // The server rejects an empty key itself.
            return Ok(());
        }
        if key.is_empty() {
            return Err(Unconfined::EmptyKey);
        }
        *key = self.join(key);
        Ok(())
    }

    /// Adds the prefix to a range; a range without an upper bound ends with the namespace.
    pub(crate) fn prefix_range(&self, range: &mut v1::KeyRange) {
        if self.is_whole_store() {
            return;
        }
        range.end = if range.end.is_empty() { KeyRange::prefix(self.prefix()).end } else { self.join(&range.end) };
        // The prefix itself is not a key of the namespace. The first possible key is the prefix followed by a zero
        // byte.
        let start = if range.start.is_empty() { Bytes::from_static(&[0]) } else { range.start.clone() };
        range.start = self.join(&start);
    }

    fn prefix_deletion(&self, range: &mut v1::KeyRange) -> Result<(), Unconfined> {
        if range.end.is_empty() && self.0.as_ref().is_some_and(Bytes::is_empty) {
            return Err(Unconfined::EmptyPrefix);
        }
        self.prefix_range(range);
        Ok(())
    }

    /// The key without the prefix; `None` if it is outside the namespace.
    pub(crate) fn strip(&self, key: &Bytes) -> Option<Bytes> {
        let inside = self.is_whole_store() || (key.len() > self.prefix().len() && key.starts_with(self.prefix()));
        inside.then(|| key.slice(self.prefix().len()..))
    }

    /// Strips the prefix from a key of an answer. A key from outside stays as it is: only a faulty server would send
    /// one.
    pub(crate) fn strip_key(&self, key: &mut Bytes) {
        if !self.is_whole_store()
            && let Some(inside) = self.strip(key)
        {
            *key = inside;
        }
    }

    pub(crate) fn strip_kvs<'a>(&self, kvs: impl IntoIterator<Item = &'a mut v1::KeyValue>) {
        for kv in kvs {
            self.strip_key(&mut kv.key);
        }
    }
}

pub(crate) trait AddPrefix {
    fn add_prefix(&mut self, _: &Namespace) -> Result<(), Unconfined> {
        Ok(())
    }
}

pub(crate) trait StripPrefix {
    fn strip_prefix(&mut self, _: &Namespace) {}
}

macro_rules! without_keys {
    ($trait:ident: $($message:ident),* $(,)?) => { $(impl $trait for v1::$message {})* };
}

without_keys!(AddPrefix:
    LoginRequest, ChangeAccessRequest, ShowAccessRequest, MembersRequest, StatusRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseRenewRequest, LeaseTimeToLiveRequest,
    LeaseListRequest, SessionRegisterRequest, SessionRenewRequest, SessionCloseRequest, CompactRequest,
    ChangeMemberRequest, TransferLeadershipRequest, ShowHistoryRequest,
);
without_keys!(StripPrefix:
    LoginResponse, ChangeAccessResponse, ShowAccessResponse, MembersResponse, StatusResponse, LeaseGrantResponse, LeaseRevokeResponse, LeaseRenewResponse, LeaseListResponse,
    SessionRegisterResponse, SessionRenewResponse, SessionCloseResponse, CompactResponse,
    ChangeMemberResponse, TransferLeadershipResponse, IncrementResponse, ChangeHistoryResponse,
);

macro_rules! with_one_key {
    ($($message:ident),*) => {$(
        impl AddPrefix for v1::$message {
            fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
                namespace.prefix_key(&mut self.key)
            }
        }
    )*};
}

with_one_key!(PutRequest, GetRequest, DeleteRequest, CompareAndSwapRequest, IncrementRequest, Compare);

impl AddPrefix for v1::GetManyRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
        self.keys.iter_mut().try_for_each(|key| namespace.prefix_key(key))
    }
}

macro_rules! with_an_interval {
    ($($message:ident),*) => {$(
        impl AddPrefix for v1::$message {
            fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
                namespace.prefix_range(self.range.get_or_insert_default());
                Ok(())
            }
        }
    )*};
}

with_an_interval!(RangeRequest, WatchCreate, HistoryRequest);

impl AddPrefix for v1::DeleteRangeRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
        namespace.prefix_deletion(self.range.get_or_insert_default())
    }
}

impl AddPrefix for v1::ChangeHistoryRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
        use v1::change_history_request::Change;
        match &mut self.change {
            Some(Change::Keep(v1::KeepHistory { prefix, .. }) | Change::Drop(prefix)) => namespace.prefix_key(prefix),
            Some(Change::Erase(range)) => namespace.prefix_deletion(range),
            Some(Change::LimitBytes(_)) | None => Ok(()),
        }
    }
}

impl AddPrefix for v1::TxnRequest {
    fn add_prefix(&mut self, namespace: &Namespace) -> Result<(), Unconfined> {
        use txn_operation::Operation;
        self.compare.iter_mut().try_for_each(|compare| compare.add_prefix(namespace))?;
        let operations = self.then.iter_mut().chain(&mut self.otherwise);
        operations.filter_map(|operation| operation.operation.as_mut()).try_for_each(|operation| match operation {
            Operation::Put(put) => put.add_prefix(namespace),
            Operation::Get(get) => get.add_prefix(namespace),
            Operation::Range(range) => range.add_prefix(namespace),
            Operation::Delete(delete) => delete.add_prefix(namespace),
            Operation::DeleteRange(delete) => delete.add_prefix(namespace),
            Operation::Increment(increment) => increment.add_prefix(namespace),
            Operation::Txn(txn) => txn.add_prefix(namespace),
        })
    }
}

macro_rules! with_kvs {
    ($($message:ident . $field:ident),*) => {$(
        impl StripPrefix for v1::$message {
            fn strip_prefix(&mut self, namespace: &Namespace) {
                namespace.strip_kvs(&mut self.$field);
            }
        }
    )*};
}

with_kvs!(
    PutResponse.previous,
    GetResponse.kv,
    GetManyResponse.kvs,
    DeleteResponse.previous,
    DeleteRangeResponse.previous,
    CompareAndSwapResponse.current
);

impl StripPrefix for v1::RangeResponse {
    fn strip_prefix(&mut self, namespace: &Namespace) {
        namespace.strip_kvs(&mut self.kvs);
        namespace.strip_key(&mut self.next);
    }
}

impl StripPrefix for v1::TxnResponse {
    fn strip_prefix(&mut self, namespace: &Namespace) {
        use txn_result::Result as Answer;
        for answer in self.results.iter_mut().filter_map(|result| result.result.as_mut()) {
            match answer {
                Answer::Put(put) => put.strip_prefix(namespace),
                Answer::Get(get) => get.strip_prefix(namespace),
                Answer::Range(range) => range.strip_prefix(namespace),
                Answer::Delete(delete) => delete.strip_prefix(namespace),
                Answer::DeleteRange(delete) => delete.strip_prefix(namespace),
                Answer::Increment(_) => {}
                Answer::Txn(txn) => txn.strip_prefix(namespace),
            }
        }
    }
}

impl StripPrefix for v1::HistoryResponse {
    fn strip_prefix(&mut self, namespace: &Namespace) {
        self.changes.iter_mut().for_each(|change| namespace.strip_key(&mut change.key));
    }
}

impl StripPrefix for v1::ShowHistoryResponse {
    /// Only the rules that cover keys of the namespace are kept. One that covers all of them gets an empty prefix.
    fn strip_prefix(&mut self, namespace: &Namespace) {
        self.rules.retain_mut(|rule| {
            let covers_all = namespace.prefix().starts_with(&rule.prefix);
            let inside = if covers_all { Some(Bytes::new()) } else { namespace.strip(&rule.prefix) };
            inside.map(|prefix| rule.prefix = prefix).is_some()
        });
    }
}

impl StripPrefix for v1::WatchEvent {
    fn strip_prefix(&mut self, namespace: &Namespace) {
        namespace.strip_kvs(self.kv.iter_mut().chain(&mut self.previous));
    }
}

impl StripPrefix for v1::LeaseTimeToLiveResponse {
    /// A lease may have keys anywhere, of which only those in the namespace are kept.
    fn strip_prefix(&mut self, namespace: &Namespace) {
        self.keys = self.keys.iter().filter_map(|key| namespace.strip(key)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(prefix: &[u8]) -> Namespace {
        Namespace::default().nested(&Bytes::copy_from_slice(prefix))
    }

    fn contains(range: &v1::KeyRange, key: &[u8]) -> bool {
        key >= &range.start[..] && (range.end.is_empty() || key < &range.end[..])
    }

    #[test]
    fn an_interval_inside_holds_exactly_the_keys_that_are_inside_it() {
        let seed = 5;
        let mut rng = fastrand::Rng::with_seed(seed);
        let alphabet = [0u8, 1, b'a', 0xfe, 0xff];
        let mut word = |longest| -> Bytes {
            let length = rng.usize(0..=longest);
            (0..length).map(|_| alphabet[rng.usize(0..alphabet.len())]).collect()
        };
        for _ in 0..50_000 {
            let (prefix, start, end, key) = (word(2), word(2), word(2), word(5));
            let namespace = namespace(&prefix);
            let inside = v1::KeyRange { start, end };
            let mut outside = inside.clone();
            namespace.prefix_range(&mut outside);
            let expected = namespace.strip(&key).is_some_and(|key| contains(&inside, &key));
            // The store has no empty key.
            let found = !key.is_empty() && contains(&outside, &key);
            assert_eq!(found, expected && !key.is_empty(), "seed {seed}: {prefix:?} {inside:?} {key:?}");
        }
    }

    #[test]
    fn namespaces_nest_and_the_whole_store_changes_nothing() {
        let nested = namespace(b"a/").nested(&Bytes::from_static(b"b/"));
        assert_eq!(nested, namespace(b"a/b/"));
        let mut key = Bytes::from_static(b"k");
        nested.prefix_key(&mut key).unwrap();
        assert_eq!(key, "a/b/k");
        nested.strip_key(&mut key);
        assert_eq!(key, "k");
        assert_eq!(nested.strip(&Bytes::from_static(b"a/b/")), None, "the prefix is no key of the namespace");
        assert_eq!(nested.prefix_key(&mut Bytes::new()), Err(Unconfined::EmptyKey));
        let mut whole = v1::KeyRange::default();
        Namespace::default().prefix_range(&mut whole);
        assert_eq!(whole, v1::KeyRange::default());
    }

    #[test]
    fn every_key_of_a_transaction_enters_and_every_key_of_its_answer_leaves() {
        use txn_operation::Operation;
        use txn_result::Result as Answer;
        let key = || Bytes::from_static(b"k");
        let kv = || v1::KeyValue { key: Bytes::from_static(b"ns/k"), ..Default::default() };
        let range = || Some(v1::KeyRange { start: key(), end: Bytes::new() });
        let operations = |nested: v1::TxnRequest| {
            [
                Operation::Put(v1::PutRequest { key: key(), ..Default::default() }),
                Operation::Get(v1::GetRequest { key: key(), ..Default::default() }),
                Operation::Range(v1::RangeRequest { range: range(), ..Default::default() }),
                Operation::Delete(v1::DeleteRequest { key: key(), ..Default::default() }),
                Operation::DeleteRange(v1::DeleteRangeRequest { range: range(), ..Default::default() }),
                Operation::Txn(nested),
            ]
            .map(|operation| v1::TxnOperation { operation: Some(operation) })
            .to_vec()
        };
        let compare = vec![v1::Compare { key: key(), ..Default::default() }];
        let inner =
            v1::TxnRequest { compare: compare.clone(), then: operations(Default::default()), ..Default::default() };
        let otherwise = operations(Default::default());
        let mut request = v1::TxnRequest { compare, then: operations(inner), otherwise, ..Default::default() };
        request.add_prefix(&namespace(b"ns/")).unwrap();
        let text = format!("{request:?}");
        assert_eq!(text.matches("b\"ns/k\"").count(), 2 + 3 * 5, "{text}");
        assert_eq!(text.matches("end: b\"ns0\"").count(), 3 * 2, "{text}");
        assert!(!text.contains("b\"k\""), "{text}");

        let results = |nested: v1::TxnResponse| {
            [
                Answer::Put(v1::PutResponse { previous: Some(kv()), ..Default::default() }),
                Answer::Get(v1::GetResponse { kv: Some(kv()), ..Default::default() }),
                Answer::Range(v1::RangeResponse { kvs: vec![kv()], next: kv().key, ..Default::default() }),
                Answer::Delete(v1::DeleteResponse { previous: Some(kv()), ..Default::default() }),
                Answer::DeleteRange(v1::DeleteRangeResponse { previous: vec![kv()], ..Default::default() }),
                Answer::Txn(nested),
            ]
            .map(|result| v1::TxnResult { result: Some(result) })
            .to_vec()
        };
        let inner = v1::TxnResponse { results: results(Default::default()), ..Default::default() };
        let mut answer = v1::TxnResponse { results: results(inner), ..Default::default() };
        answer.strip_prefix(&namespace(b"ns/"));
        let text = format!("{answer:?}");
        assert!(!text.contains("ns/"), "{text}");
        assert_eq!(text.matches("b\"k\"").count(), 2 * 6, "{text}");
    }

    #[test]
    fn keys_of_a_lease_are_shown_if_they_are_inside() {
        let keys = ["a", "ns/", "ns/1", "ns/2", "nt"].map(|key| Bytes::from_static(key.as_bytes())).to_vec();
        let mut answer = v1::LeaseTimeToLiveResponse { keys, key_count: 5, ..Default::default() };
        answer.strip_prefix(&namespace(b"ns/"));
        assert_eq!(answer.keys, ["1", "2"]);
    }
}
