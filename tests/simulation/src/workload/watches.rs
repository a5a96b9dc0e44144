//! Watches that begin at any revision. Each update must have exactly the model's changes since the last one.

use std::time::Duration;

use d_engine_client::{Client, Error, ErrorKind, Revision, Watch, WatchStream};
use d_engine_model::Event;
use d_engine_model::access::Need;
use d_engine_proto::v1::{self, watch_request::Action, watch_response::Kind};
use d_engine_tests::checkers::reference::{Change, View, state};
use d_engine_tests::checkers::watched::{Assembler, Delivery};
use d_engine_tests::load::watchers::create;
use d_engine_tests::wait;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tonic::Request;

use super::users::{self, Caller};
use super::{caches, random};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::{Oracle, expect};
use crate::settings::{one_in, time_between};
use crate::trace;

/// A watch's filters, and how far it has come.
#[derive(Clone)]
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
    pub(super) fn goal(&self, cluster: &Cluster) -> u64 {
        self.undelivered(&cluster.oracle.borrow()).last().map_or(0, |change| change.revision)
    }

    pub(super) fn advance(&mut self, cluster: &Cluster, user: &str, Delivery { through, changes }: Delivery) {
        trace::count("watch update checked");
        cluster.check(|oracle| {
            let expected = self.undelivered(oracle).take_while(|change| change.revision <= through).collect();
            expect(format_args!("a watch with {:?} after revision {}", self.view, self.revision), &changes, &expected)?;
            if let Some(last) = changes.last() {
                oracle.permissions.check_may_see(user, &Need::Read(self.view.range.clone().into()), last.revision)?;
            }
            if through > oracle.state().revision.max(self.revision) {
                return Err(format!("a watch has come to revision {through}, which no member has applied"));
            }
            Ok(())
        });
        self.revision = self.revision.max(through);
    }
}

/// Watches for a while, and then until it has caught up. Only a compaction or a lost permission may end it earlier.
pub(crate) async fn by_client(turn: Turn, client: Client) -> Result<(), Error> {
    // Equal watches of one client share their messages.
    let cursors = vec![Cursor::draw(turn.cluster); if one_in(4) { 3 } else { 1 }];
    join_all(cursors.into_iter().map(|cursor| follow(&turn, &client, cursor))).await.into_iter().collect()
}

/// Begins at the cursor, now, or after a list of the keys.
async fn open(cluster: &Cluster, client: &Client, cursor: &mut Cursor) -> Result<WatchStream, Error> {
    let (View { range, previous, .. }, applied) = (cursor.view.clone(), cluster.oracle.borrow().state().revision);
    if one_in(6) {
        let list = client.watch_from_snapshot(range.clone());
        let list = if previous { list.previous().await? } else { list.await? };
        *cursor = Cursor { view: View { previous, ..View::of(range.clone()) }, revision: list.revision.get() };
        cluster.check(|oracle| caches::check_content(oracle, &range, cursor.revision.max(applied), &state(list.kvs)));
        return Ok(list.watch);
    }
    let options = [
        (previous, Watch::previous as fn(_) -> _),
        (cursor.view.no_deletes, Watch::puts_only),
        (cursor.view.no_puts, Watch::deletes_only),
        (cursor.view.keys_only, Watch::keys_only),
        (fastrand::bool(), Watch::progress),
        (one_in(4), |watch| watch.mailbox_bytes_max(256)),
    ];
    let chosen = options.iter().filter(|(is_set, _)| *is_set);
    let watch = chosen.fold(client.watch_range(range), |watch, (_, set)| set(watch));
    if !one_in(3) {
        return watch.from(Revision(cursor.revision + 1)).await;
    }
    let seen = client.get(cursor.view.range.start()).await?.header.revision;
    let updates = watch.await?;
    if updates.cursor() < seen {
        cluster.report(format!("a watch begins after revision {}, and its client has seen {seen}", updates.cursor()));
    }
    cursor.revision = updates.cursor().get();
    Ok(updates)
}

async fn follow(turn: &Turn, client: &Client, mut cursor: Cursor) -> Result<(), Error> {
    let cluster = turn.cluster;
    let mut updates = open(cluster, client, &mut cursor).await?;
    // The mailbox of a slow reader overflows.
    if one_in(4) {
        wait::pass(turn.remaining().min(time_between(100, 6400))).await;
    }
    let mut goal = None;
    while goal.is_none_or(|goal| cursor.revision < goal) {
        match timeout(goal.map_or(turn.remaining(), |_| Duration::MAX), updates.next()).await {
            Err(_) => goal = Some(cursor.goal(cluster)),
            Ok(Some(Ok(update))) => {
                let changes = update.events.into_iter().map(Change::from).collect();
                cursor.advance(cluster, cluster.workload.user(), Delivery { through: update.revision.get(), changes });
            }
            Ok(end) => {
                cluster.check(|oracle| match &end {
                    Some(Err(error)) if error.kind() == ErrorKind::Closed || users::is_locked_out(cluster, error) => {
                        Ok(())
                    }
                    Some(Err(error))
                        if error.kind() == ErrorKind::Compacted && cursor.revision < oracle.state().compacted =>
                    {
                        Ok(())
                    }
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
    let caller = Caller::draw(turn.cluster, &turn.victim.direct).await;
    let mut responses = turn.victim.direct.watch().watch(caller.sign(Request::new(requests))).await.ok()?.into_inner();
    while let Some(response) = responses.message().await.ok()? {
        let delivery = match response.kind? {
            Kind::Events(events) => assembler.events(events),
            Kind::Bookmark(bookmark) => assembler.bookmark(bookmark.revision).map(Some),
            Kind::Created(_) | Kind::Ended(_) => continue,
        };
        if let Some(delivery) = delivery.map_err(|wrong| turn.cluster.report(wrong)).ok()? {
            cursor.advance(turn.cluster, caller.user, delivery);
        }
    }
    Some(())
}
