//! Many watches of random keys, from random revisions, each at its own pace, while the store changes all the time.

use std::sync::Arc;

use d_engine_proto::{Revision, v1};
use fastrand::Rng;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::fixture::{Fixture, random_commands, random_watch, tiny};
use super::validator::Validator;
use super::{seeded, within};
use crate::storage::versions::Change;
use crate::watch::{Update, VersionReadLimit, Watch, WatchRegistry};

const ENTRIES: usize = 600;
const WATCHERS: usize = 48;

struct Watcher {
    registry: WatchRegistry,
    version_read_limit: VersionReadLimit,
    all_changes: Arc<RwLock<Vec<Change>>>,
    revisions: watch::Receiver<Revision>,
    /// The last revision of the test, once known.
    last: watch::Receiver<Option<Revision>>,
    random: Rng,
}

impl Watcher {
    /// Watches until every event was delivered, then starts again at a random revision.
    async fn run(mut self) {
        loop {
            let create = self.begin();
            let watch = self.registry.watch(&create, &self.version_read_limit).unwrap();
            let validator = Validator::new(create, watch.from());
            self.follow(watch, validator).await;
            if self.last.borrow().is_some() && self.random.bool() {
                return;
            }
        }
    }

    fn begin(&mut self) -> v1::WatchCreate {
        let mut create = random_watch(&mut self.random);
        let now = self.revisions.borrow().get();
        create.from_revision = match self.random.u32(..4) {
            0 => 0,
            1 => now + self.random.u64(1..20),
            2 => 1,
            _ => self.random.u64(1..now + 2),
        };
        create
    }

    async fn follow(&mut self, mut watch: Watch, mut validator: Validator) {
        let until = self.random.u64(1..200) + validator.through().get();
        loop {
            let known = *self.last.borrow();
            if known.map_or(validator.through().get() >= until, |last| validator.through() >= last) {
                return;
            }
            if self.random.u32(..10) == 0 {
                watch = self.registry.watch(&validator.resume(), &self.version_read_limit).unwrap();
            }
            if self.random.u32(..6) == 0 {
                self.dawdle().await;
                // The wait may have ended because the test is over.
                continue;
            }
            tokio::select! {
                update = watch.next() => match update.unwrap().unwrap() {
                    Update::Events(delivery) => {
                        validator.events(delivery.events(), false, &self.all_changes.read());
                        assert_eq!(delivery.last_revision(), validator.through());
                    }
                    Update::Bookmark(revision) => validator.bookmark(revision, &self.all_changes.read()),
                },
                // A start in the future may lie beyond the end.
                _ = self.last.changed() => {}
            }
            assert!(watch.cursor() >= validator.through());
        }
    }

    /// Waits until the store has advanced by some revisions, or the test is over.
    async fn dawdle(&mut self) {
        let target = Revision(self.revisions.borrow().get() + self.random.u64(1..60));
        tokio::select! {
            _ = self.revisions.wait_for(|revision| *revision >= target) => {}
            _ = self.last.wait_for(Option::is_some) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_watch_gets_everything_once_and_in_order_however_slow_it_is_and_wherever_it_begins() {
    let mut random = seeded();
    let mut fixture = Fixture::new(tiny(), 6 << 10);
    let (over, last) = watch::channel(None);
    let version_read_limits: Vec<VersionReadLimit> = (0..WATCHERS / 4).map(|_| VersionReadLimit::default()).collect();
    let watchers: Vec<_> = (0..WATCHERS)
        .map(|number| {
            let watcher = Watcher {
                registry: fixture.registry.clone(),
                version_read_limit: version_read_limits[number % version_read_limits.len()].clone(),
                all_changes: fixture.all_changes.clone(),
                revisions: fixture.kv.revisions(),
                last: last.clone(),
                random: random.fork(),
            };
            tokio::spawn(watcher.run())
        })
        .collect();
    let writer = tokio::task::spawn_blocking(move || {
        for _ in 0..ENTRIES {
            fixture.apply(random_commands(&mut random));
            std::thread::yield_now();
        }
        fixture
    });
    let fixture = writer.await.unwrap();
    over.send_replace(Some(fixture.revision()));
    for watcher in watchers {
        within(watcher).await.unwrap();
    }
    for metric in ["watch_overruns_total", "watch_history_reads_total", "watch_bookmarks_total", "watch_events_total"] {
        assert!(fixture.count(metric) > 0, "no {metric}: the test is too tame");
        println!("{metric} {}", fixture.count(metric));
    }
    assert_eq!((fixture.registry.size().0, fixture.count("watches")), (0, 0), "watches were left behind");
}

/// Without watches, the registry skips all changes; a watch that begins in the middle of that misses nothing.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_watch_gets_everything_from_where_it_begins() {
    let mut random = seeded();
    let mut fixture = Fixture::new(tiny(), 6 << 10);
    for _ in 0..300 {
        fixture.apply(random_commands(&mut random));
        let last = fixture.revision().get();
        let from_revision = [0, last, last + 1][random.usize(..3)];
        let create = v1::WatchCreate { range: Some(v1::KeyRange::default()), from_revision, ..Default::default() };
        let mut watch = fixture.registry.watch(&create, &VersionReadLimit::default()).unwrap();
        let mut validator = Validator::new(create, watch.from());
        fixture.apply(vec![super::fixture::put("zz", "")]);
        while validator.through() < fixture.revision() {
            match within(watch.next()).await.unwrap().unwrap() {
                Update::Events(delivery) => validator.events(delivery.events(), false, &fixture.all_changes.read()),
                Update::Bookmark(revision) => validator.bookmark(revision, &fixture.all_changes.read()),
            }
        }
    }
}
