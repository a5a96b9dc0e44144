//! Compaction while watches read the history: each watch gets every event, or learns the oldest revision left. There is
//! never a gap.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, compact_request::Target};
use d_engine_proto::{ErrorCode, LogIndex, Revision, Term};

use super::fixture::{Fixture, random_commands, random_watch, tiny};
use super::validator::Validator;
use super::{seeded, within};
use crate::state_machine::kv::KvError;
use crate::storage::LogPosition;
use crate::watch::{RegistrySettings, Update, VersionReadLimit, WatchError};

fn compact(revision: Revision) -> Command {
    Command::Compact(v1::CompactRequest { target: Some(Target::Revision(revision.get())) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_watch_that_a_compaction_overtakes_is_complete_or_told_where_to_begin() {
    let mut random = seeded();
    let mut fixture = Fixture::new(tiny(), 2 << 10);
    let told = Arc::new(AtomicUsize::new(0));
    let (over, last) = tokio::sync::watch::channel(None);
    let watchers: Vec<_> = (0..24)
        .map(|_| {
            let (registry, all_changes, mut random) =
                (fixture.registry.clone(), fixture.all_changes.clone(), random.fork());
            let (mut last, told, kv) = (last.clone(), told.clone(), Arc::downgrade(&fixture.kv));
            tokio::spawn(async move {
                loop {
                    let oldest = kv.upgrade().unwrap().current().compacted().max(Revision(1));
                    let mut validator = Validator::new(random_watch(&mut random), oldest);
                    let mut watch = match registry.watch(&validator.resume(), &VersionReadLimit::default()) {
                        Ok(watch) => watch,
                        Err(error) => {
                            assert_eq!(error.code(), ErrorCode::Compacted);
                            continue;
                        }
                    };
                    let updates = random.usize(1..40);
                    for _ in 0..updates {
                        let known = *last.borrow_and_update();
                        if known.is_some_and(|last| validator.through() >= last) {
                            return;
                        }
                        let update = tokio::select! {
                            update = watch.next() => update.unwrap(),
                            _ = last.changed() => continue,
                        };
                        match update {
                            Ok(Update::Events(delivery)) => {
                                validator.events(delivery.events(), false, &all_changes.read());
                            }
                            Ok(Update::Bookmark(revision)) => validator.bookmark(revision, &all_changes.read()),
                            Err(WatchError::Refused(KvError::Compacted { requested, minimum })) => {
                                assert!(validator.through() < requested && requested < minimum);
                                told.fetch_add(1, Ordering::Relaxed);
                                break;
                            }
                            Err(error) => panic!("{error}"),
                        }
                    }
                }
            })
        })
        .collect();
    let writer = tokio::task::spawn_blocking(move || {
        for entry in 0..600 {
            fixture.apply(random_commands(&mut random));
            if entry % 5 == 4 {
                let revision = fixture.revision().get();
                fixture.apply(vec![compact(Revision(revision.saturating_sub(random.u64(..40)).max(1)))]);
            }
        }
        fixture
    });
    let fixture = writer.await.unwrap();
    over.send_replace(Some(fixture.revision()));
    for watcher in watchers {
        within(watcher).await.unwrap();
    }
    println!("told {}, reads {}", told.load(Ordering::Relaxed), fixture.count("watch_history_reads_total"));
    assert!(fixture.count("watch_history_reads_total") > 0, "the test is too tame");
}

#[tokio::test]
async fn a_start_that_is_compacted_is_refused_with_the_oldest_revision_left() {
    let mut fixture = Fixture::new(tiny(), 1 << 20);
    for _ in 0..5 {
        fixture.apply(vec![super::fixture::put("a", "")]);
    }
    fixture.apply(vec![compact(Revision(3))]);
    let watch = |from_revision| {
        let create = v1::WatchCreate { from_revision, ..super::fixture::watch(b"a", b"b") };
        fixture.registry.watch(&create, &VersionReadLimit::default()).map(drop)
    };
    watch(3).unwrap();
    let rejected = watch(2).unwrap_err();
    let WatchError::Refused(KvError::Compacted { minimum, .. }) = rejected else { panic!("{rejected}") };
    assert_eq!(minimum, Revision(3));
}

/// It does not look through the changes of other keys, compacted or not: thousands of such watches may resume at once.
#[tokio::test]
async fn a_watch_of_one_key_that_did_not_change_goes_on_without_the_history() {
    let mut fixture = Fixture::new(tiny(), 2 << 10);
    fixture.apply(vec![super::fixture::put("k", "1")]);
    for number in 2..=100_u32 {
        fixture.apply(vec![super::fixture::put("other", number.to_string())]);
    }
    let create = v1::WatchCreate { from_revision: 2, ..super::fixture::watch(b"k", b"k\0") };
    let mut watch = fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap();
    fixture.apply(vec![compact(Revision(90))]);
    let update = within(watch.next()).await.unwrap().unwrap();
    assert!(matches!(update, Update::Bookmark(Revision(100))), "{update:?}");
    assert_eq!(fixture.count("watch_history_reads_total"), 0);
    fixture.apply(vec![super::fixture::put("k", "2")]);
    let update = within(watch.next()).await.unwrap().unwrap();
    assert!(matches!(&update, Update::Events(delivery) if delivery.first_revision() == Revision(101)), "{update:?}");

    // Nor is the watch rejected if only changes of other keys were compacted.
    for number in 102..=103_u32 {
        fixture.apply(vec![super::fixture::put("other", number.to_string())]);
    }
    fixture.apply(vec![compact(Revision(103))]);
    let begin = |from_revision, key: &'static [u8], end: &'static [u8]| {
        let create = v1::WatchCreate { from_revision, ..super::fixture::watch(key, end) };
        fixture.registry.watch(&create, &VersionReadLimit::default())
    };
    let mut watch = begin(102, b"k", b"k\0").expect("it is as it was then");
    assert_eq!(watch.from(), Revision(102));
    // From there it can resume, whatever happens to the key next.
    let update = within(watch.next()).await.unwrap().unwrap();
    assert!(matches!(update, Update::Bookmark(Revision(103))), "{update:?}");
    assert!(begin(101, b"k", b"k\0").is_err(), "it has changed since");
    assert!(begin(102, b"gone", b"gone\0").is_err(), "it may have been there");
    assert!(begin(102, b"k", b"l").is_err(), "others may have been there");
}

/// The watch has been idle, and a delivery of so many events does not fit into its window.
#[tokio::test]
async fn a_large_deletion_that_is_still_in_memory_reaches_a_watch_whatever_was_compacted() {
    const KEYS: u64 = 40;
    let mut fixture = Fixture::new(RegistrySettings { chunk_bytes: 1 << 20, ..tiny() }, 1 << 20);
    for key in 0..KEYS {
        fixture.apply(vec![super::fixture::put(format!("k{key:02}"), "")]);
    }
    let mut watch = fixture.registry.watch(&super::fixture::watch(b"k", b"l"), &VersionReadLimit::default()).unwrap();
    for _ in 0..5 {
        fixture.apply(vec![super::fixture::put("other", "")]);
    }
    fixture.apply(vec![compact(Revision(KEYS + 5))]);
    let range = Some(v1::KeyRange { start: "k".into(), end: "l".into() });
    fixture.apply(vec![Command::DeleteRange(v1::DeleteRangeRequest { range, ..Default::default() })]);
    let delivery = loop {
        if let Update::Events(delivery) = within(watch.next()).await.unwrap().unwrap() {
            break delivery;
        }
    };
    assert_eq!((delivery.event_count() as u64, delivery.last_revision()), (KEYS, Revision(KEYS + 6)));
}

/// The lost cluster changed the key once more, by revision 2, and the watch has seen that.
#[tokio::test]
async fn a_watch_from_before_a_restore_is_refused_though_its_key_is_older_still() {
    let mut fixture = Fixture::new(tiny(), 1 << 20);
    fixture.apply(vec![super::fixture::put("k", "as in the backup")]);
    let position = LogPosition { term: Term(1), index: LogIndex(2) };
    fixture.kv.begin_epoch(Duration::ZERO, Revision(0), position, Bytes::new()).unwrap();
    let create = v1::WatchCreate { from_revision: 3, ..super::fixture::watch(b"k", b"k\0") };
    let rejected = fixture.registry.watch(&create, &VersionReadLimit::default()).map(drop).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::Compacted);
}

/// The revisions of two restores are only as far apart as their times.
#[tokio::test]
async fn a_watch_from_the_previous_restore_is_refused_a_minute_later() {
    let mut fixture = Fixture::new(tiny(), 1 << 20);
    fixture.apply(vec![super::fixture::put("k", "as in the backup")]);
    let position = LogPosition { term: Term(1), index: LogIndex(2) };
    let restore_at =
        |seconds| fixture.kv.begin_epoch(Duration::from_secs(seconds), Revision(0), position, Bytes::new()).unwrap();
    let (earlier, later) = (restore_at(1_800_000_000).revision, restore_at(1_800_000_060).revision);
    let create = v1::WatchCreate { from_revision: earlier.get() + 5, ..super::fixture::watch(b"k", b"k\0") };
    let rejected = fixture.registry.watch(&create, &VersionReadLimit::default()).map(drop).unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::Compacted);
    assert!(fixture.kv.current().is_revision_after_last_restore(later.next()));
}
