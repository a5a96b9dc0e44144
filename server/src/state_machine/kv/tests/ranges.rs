//! Ranges: bounds, order, parts, counts, and pages in both directions, from memory and from the history.

use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, RangeOrder, command::Command, txn_operation::Operation, txn_result};
use d_engine_proto::{Revision, limits};

use super::{delete_range, entry, put, range, txn};
use crate::state_machine::StateMachine;
use crate::state_machine::kv::{KvStateMachine, PastStore, ReadPoint, Store};

/// The same keys in a current store and at a past revision, after which all of them were deleted.
pub(super) struct CurrentAndPast {
    _directory: tempfile::TempDir,
    pub(super) memory: std::sync::Arc<Store>,
    pub(super) past: PastStore,
}

impl CurrentAndPast {
    pub(super) fn new(pairs: &[(Bytes, Bytes)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let machine = KvStateMachine::open(directory.path()).unwrap();
        let puts: Vec<_> = pairs.iter().map(|(key, value)| v1::Command::from(Command::Put(put(key, value)))).collect();
        machine.apply(&entry(1, &puts)).unwrap();
        let memory = machine.current();
        let clear = Command::DeleteRange(delete_range(b"", b""));
        machine.apply(&entry(2, &[v1::Command::from(clear)])).unwrap();
        machine.flush().unwrap();
        let Ok(ReadPoint::Past(past)) = machine.at(memory.revision()) else { panic!("it is past") };
        let past = past.wait(Duration::ZERO).unwrap();
        Self { _directory: directory, memory, past }
    }

    /// Reads a range from both, and checks that the responses are equal.
    fn range(&self, request: &v1::RangeRequest) -> v1::RangeResponse {
        let answer = self.memory.range(request).unwrap();
        assert_eq!(self.past.range(request).unwrap(), answer, "{request:?}");
        answer
    }

    /// The keys of all pages, one after the other, and the number of pages.
    fn pages(&self, mut request: v1::RangeRequest) -> (Vec<Bytes>, usize) {
        let (mut keys, mut pages) = (Vec::new(), 0);
        loop {
            let page = self.range(&request);
            keys.extend(page.kvs.into_iter().map(|kv| kv.key));
            pages += 1;
            if !page.more {
                assert_eq!(page.next, Bytes::new());
                return (keys, pages);
            }
            let descending = request.order() == RangeOrder::Descending;
            let bounds = request.range.as_mut().unwrap();
            *(if descending { &mut bounds.end } else { &mut bounds.start }) = page.next;
        }
    }
}

fn descending(request: v1::RangeRequest) -> v1::RangeRequest {
    v1::RangeRequest { order: RangeOrder::Descending as i32, ..request }
}

#[test]
fn a_page_ends_at_its_bound_of_bytes_but_holds_at_least_one_key() {
    let value = |kib: usize| Bytes::from(vec![b'v'; kib << 10]);
    let sizes = [("a", 1400), ("b", 500), ("c", 500), ("d", 500), ("e", 1), ("f", 1200)];
    let both = CurrentAndPast::new(&sizes.map(|(key, kib)| (Bytes::from_static(key.as_bytes()), value(kib))));
    let (keys, pages) = both.pages(range(b"", b""));
    assert_eq!((keys.concat(), pages), (b"abcdef".to_vec(), 4));
    let (keys, pages) = both.pages(descending(range(b"", b"")));
    assert_eq!((keys.concat(), pages), (b"fedcba".to_vec(), 4));
    let (_, pages) = both.pages(v1::RangeRequest { keys_only: true, ..range(b"", b"") });
    assert_eq!(pages, 1);
}

#[test]
fn a_page_ends_at_its_bound_of_keys() {
    let count = usize::try_from(limits::RANGE_PAGE_KEYS_MAX).unwrap() + 1;
    let pairs: Vec<_> = (0..count).map(|number| (Bytes::from(format!("{number:06}")), Bytes::new())).collect();
    let both = CurrentAndPast::new(&pairs);
    for request in [range(b"", b""), descending(v1::RangeRequest { limit: u64::MAX, ..range(b"", b"") })] {
        let page = both.range(&request);
        assert_eq!((page.kvs.len(), page.count, page.more), (count - 1, None, true));
        let (keys, pages) = both.pages(request);
        assert_eq!((keys.len(), pages), (count, 2));
    }
}

#[test]
fn ranges_of_one_transaction_share_a_page() {
    let value = Bytes::from(vec![b'v'; 700 << 10]);
    let both = CurrentAndPast::new(&[(Bytes::from_static(b"a"), value.clone()), (Bytes::from_static(b"b"), value)]);
    let request = txn(vec![
        Operation::Range(range(b"a", b"b")),
        Operation::Range(range(b"a", b"")),
        Operation::Range(descending(range(b"a", b""))),
        Operation::Range(v1::RangeRequest { keys_only: true, ..range(b"a", b"") }),
    ]);
    let answer = both.memory.txn(&request).unwrap();
    assert_eq!(both.past.txn(&request).unwrap(), answer);
    let ranges: Vec<_> = answer
        .results
        .into_iter()
        .map(|result| match result.result {
            Some(txn_result::Result::Range(range)) => (range.kvs.len(), range.count, range.more, range.next),
            other => panic!("{other:?}"),
        })
        .collect();
    let next = Bytes::from_static;
    assert_eq!(
        ranges,
        [
            (1, Some(1), false, next(b"")),
            (0, None, true, next(b"a")),
            (0, None, true, next(b"")),
            (2, Some(2), false, next(b""))
        ]
    );
    assert_eq!(both.memory.revision(), Revision(2));
}
