//! A slow watch delays only itself.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use d_engine_proto::Revision;
use d_engine_proto::v1::{self, command::Command};
use tokio::sync::oneshot;

use super::fixture::{Fixture, put, tiny, watch};
use super::validator::Validator;
use super::within;
use crate::watch::{RegistrySettings, Update, VersionReadLimit, Watch};

const FAST: usize = 10_000;

async fn check_next(watch: &mut Watch, validator: &mut Validator, fixture: &Fixture) {
    match within(watch.next()).await.unwrap().unwrap() {
        Update::Events(delivery) => validator.events(delivery.events(), false, &fixture.all_changes.read()),
        Update::Bookmark(revision) => validator.bookmark(revision, &fixture.all_changes.read()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slow_watch_among_ten_thousand_fast_ones_delays_no_other_and_loses_nothing() {
    let settings = RegistrySettings { watches_max: FAST + 1, ..tiny() };
    let bytes_max = settings.window_bytes_max;
    let mut fixture = Fixture::new(settings, 8 << 10);
    let create = watch(b"k", b"l");
    let mut slow = fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap();
    assert!(fixture.registry.size().1 <= bytes_max);
    let mut fast: Vec<_> = (0..FAST)
        .map(|_| {
            (
                fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap(),
                Validator::new(create.clone(), Revision(1)),
            )
        })
        .collect();
    for round in 0..60_u32 {
        fixture.apply(vec![put(format!("k{}", round % 7), vec![b'v'; 100]), put("other", "")]);
        let last = Revision(u64::from(round) * 2 + 1);
        for (watch, validator) in &mut fast {
            while validator.through() < last {
                check_next(watch, validator, &fixture).await;
            }
        }
        assert!(fixture.registry.size().1 <= bytes_max, "{:?}", fixture.registry.size());
    }
    assert_eq!(fixture.count("watch_overruns_total"), 0, "fast ones were taken for slow");
    let mut validator = Validator::new(create, Revision(1));
    while validator.through() < Revision(119) {
        check_next(&mut slow, &mut validator, &fixture).await;
    }
    assert!(fixture.count("watch_history_reads_total") > 0);
    drop((slow, fast));
    assert_eq!(fixture.registry.size().0, 0);
}

/// A deleted value may be large, and is not counted for a watch that does not ask for it.
#[tokio::test]
async fn previous_values_are_kept_only_for_watches_that_ask_for_them() {
    let mut fixture = Fixture::new(RegistrySettings { window_bytes_max: 1 << 20, ..tiny() }, 1 << 20);
    let watches = [false, true].map(|previous| {
        let create = v1::WatchCreate { no_puts: true, previous, ..watch(b"k", b"l") };
        (previous, fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap())
    });
    fixture.apply(vec![put("k", "v")]);
    fixture.apply(vec![Command::Delete(v1::DeleteRequest { key: "k".into(), ..Default::default() })]);
    for (previous, mut watch) in watches {
        let delivery = loop {
            if let Update::Events(delivery) = within(watch.next()).await.unwrap().unwrap() {
                break delivery;
            }
        };
        assert_eq!(delivery.changes().get(0).unwrap().before.is_some(), previous);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_watches_share_one_delivery_and_its_encoding() {
    let mut fixture = Fixture::new(RegistrySettings { window_bytes_max: 1 << 20, ..tiny() }, 1 << 20);
    let create = watch(b"k", b"l");
    let mut watches: Vec<_> =
        (0..3).map(|_| fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap()).collect();
    fixture.apply(vec![put("k", "v")]);
    let mut frames = Vec::new();
    for watch in &mut watches {
        let Update::Events(delivery) = within(watch.next()).await.unwrap().unwrap() else { panic!("no events") };
        frames.push(delivery.frames()[0].as_ptr());
    }
    frames.dedup();
    assert_eq!(frames.len(), 1);
}

/// The registry is blocked in the middle of very many changes, by a lock on the window of a group.
#[tokio::test(flavor = "multi_thread")]
async fn watches_begin_and_end_while_very_many_changes_are_given_out() {
    let mut fixture = Fixture::new(RegistrySettings { window_bytes_max: 1 << 20, ..tiny() }, 1 << 20);
    let create = watch(b"k", b"l");
    let waiting = fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap();
    let group = fixture.registry.groups().remove(0);
    let other = fixture.registry.watch(&watch(b"x", b"y"), &VersionReadLimit::default()).unwrap();
    let (release, held) = sync_channel::<()>(1);
    let (locked, is_locked) = oneshot::channel();
    std::thread::spawn(move || {
        group.next_delivery_after(Revision(u64::MAX), 0, || {
            let _ = locked.send(());
            // Nothing is ever sent.
            let _ = held.recv();
            None
        });
    });
    within(is_locked).await.unwrap();
    fixture.apply((0..9).map(|number| put(format!("k{number}"), "v")).collect());
    within(async {
        while fixture.registry.taken() != Some(Revision(9)) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;

    drop(other);
    let late = v1::WatchCreate { from_revision: 5, ..watch(b"k3", b"k8") };
    let begun = fixture.registry.watch(&late, &VersionReadLimit::default()).unwrap();
    assert_eq!(fixture.registry.size().0, 2);
    drop(release);
    fixture.apply(vec![put("k4", "w")]);
    for (mut watch, create) in [(waiting, create), (begun, late)] {
        let mut validator = Validator::new(create, watch.from());
        while validator.through() < Revision(10) {
            check_next(&mut watch, &mut validator, &fixture).await;
        }
    }
}
