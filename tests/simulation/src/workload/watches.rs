//! Watches and caches that begin at any revision. Each update must have exactly the model's changes since the last one.

use std::time::Duration;

use d_engine_client::{Client, Error, ErrorKind, Revision, Watch};
use d_engine_model::Event;
use d_engine_proto::v1::{self, watch_request::Action, watch_response::Kind};
use d_engine_tests::checkers::reference::{Change, View, contains, state};
use d_engine_tests::checkers::watched::{Assembler, Delivery};
use d_engine_tests::load::watchers::create;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::random;
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::{Oracle, expect};
use crate::settings::{one_in, time_between};
use crate::trace;

/// A watch's filters, and how far it has come.
pub(super) struct Cursor {
    pub(super) view: View,
    pub(super) revision: u64,
}

impl Cursor {
    pub(super) fn draw(cluster: &Cluster) -> Self {
        let (range, filter) = (random::key_range(), fastrand::u8(..6));
        let (keys_only, previous) = (one_in(4), fastrand::bool());
        let view = View { range, no_puts: filter == 0, no_deletes: filter == 1, keys_only, previous };
        Self { view, revision: random::revision(cluster) + if one_in(8) { fastrand::u64(..8) } else { 0 } }
    }

    fn undelivered(&self, oracle: &Oracle) -> impl Iterator<Item = Change> {
        oracle.events_after(self.revision).iter().cloned().filter_map(|Event { revision, key, after, before }| {
            self.view.shows(&Change { revision, key, after: after.map(Into::into), before: before.map(Into::into) })
        })
    }

    /// The revision of the last change that must be delivered by now.
    fn goal(&self, cluster: &Cluster) -> u64 {
        self.undelivered(&cluster.oracle.borrow()).last().map_or(0, |change| change.revision)
    }

    pub(super) fn advance(&mut self, cluster: &Cluster, Delivery { through, changes }: Delivery) {
        trace::count("watch update checked");
        cluster.check(|oracle| {
            let expected = self.undelivered(oracle).take_while(|change| change.revision <= through).collect();
            expect(format_args!("a watch with {:?} after revision {}", self.view, self.revision), &changes, &expected)?;
            if through > oracle.state().revision.max(self.revision) {
                return Err(format!("a watch has come to revision {through}, which no member has applied"));
            }
            Ok(())
        });
        self.revision = self.revision.max(through);
    }
}

/// Watches for a while, and then until it has caught up. Only a compaction may end it earlier.
pub(crate) async fn by_client(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, mut cursor) = (turn.cluster, Cursor::draw(turn.cluster));
    let options = [
        (cursor.view.previous, Watch::previous as fn(_) -> _),
        (cursor.view.no_deletes, Watch::puts_only),
        (cursor.view.no_puts, Watch::deletes_only),
        (cursor.view.keys_only, Watch::keys_only),
        (fastrand::bool(), Watch::progress),
        (one_in(4), |watch| watch.mailbox_bytes_max(256)),
    ];
    let watch = client.watch_range(cursor.view.range.clone()).from(Revision(cursor.revision + 1));
    let mut updates = options.iter().filter(|(is_set, _)| *is_set).fold(watch, |watch, (_, set)| set(watch)).await?;
    let mut goal = None;
    while goal.is_none_or(|goal| cursor.revision < goal) {
        match timeout(goal.map_or(turn.remaining(), |_| Duration::MAX), updates.next()).await {
            Err(_) => goal = Some(cursor.goal(cluster)),
            Ok(Some(Ok(update))) => {
                let changes = update.events.into_iter().map(Change::from).collect();
                cursor.advance(cluster, Delivery { through: update.revision.get(), changes });
            }
            Ok(end) => {
                cluster.check(|oracle| match &end {
                    Some(Err(error)) if error.kind() == ErrorKind::Closed => Ok(()),
                    _ if cursor.revision < oracle.state().compacted => Ok(()),
                    _ => Err(format!("a watch has ended after revision {} with {end:?}", cursor.revision)),
                });
                break;
            }
        }
    }
    Ok(())
}

/// Without the client, which could hide a mistake of the server.
pub(crate) async fn at_node(turn: Turn) {
    let time = turn.remaining().min(time_between(50, 3200));
    let _ = timeout(time, join_all((0..fastrand::usize(1..5)).map(|_| watch_at_node(&turn)))).await;
}

async fn watch_at_node(turn: &Turn) -> Option<()> {
    let (mut cursor, mut assembler) = (Cursor::draw(turn.cluster), Assembler::default());
    let action = Some(Action::Create(create(&cursor.view, cursor.revision + 1)));
    let requests = stream::iter([v1::WatchRequest { watch_id: 1, action }]).chain(stream::pending());
    let mut responses = turn.victim.direct.watch().watch(requests).await.ok()?.into_inner();
    while let Some(response) = responses.message().await.ok()? {
        let delivery = match response.kind? {
            Kind::Events(events) => assembler.events(events),
            Kind::Bookmark(bookmark) => assembler.bookmark(bookmark.revision).map(Some),
            Kind::Created(_) | Kind::Ended(_) => continue,
        };
        if let Some(delivery) = delivery.map_err(|wrong| turn.cluster.report(wrong)).ok()? {
            cursor.advance(turn.cluster, delivery);
        }
    }
    Some(())
}

/// A cache always shows the keys as of its revision, never goes back, and catches up in the end.
pub(crate) async fn cache(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, range) = (turn.cluster, random::key_range());
    let cache = client.cache(range.clone()).await?;
    let (mut changes, mut cursor) = (cache.changes(), Cursor { view: View::of(range.clone()), revision: 0 });
    let check = |cursor: &mut Cursor| {
        let view = cache.view()?;
        let revision = view.revision().get();
        cluster.check(|oracle| {
            if std::mem::replace(&mut cursor.revision, revision) > revision {
                return Err(format!("the cache of {range:?} has gone back to revision {revision}"));
            }
            let Some(keys) = oracle.at(revision)? else { return Ok(()) };
            let expected = state(keys.into_values().filter(|kv| contains(&range, &kv.key)).map(Into::into));
            expect(format_args!("the cache of {range:?} at {revision}"), &state(view.iter().cloned()), &expected)
        });
        Ok::<_, Error>(())
    };
    while let Ok(Some(_)) = timeout(turn.remaining(), changes.next_batch()).await {
        check(&mut cursor)?;
    }
    cache.wait_for(Revision(cursor.goal(cluster))).await?;
    check(&mut cursor)
}
