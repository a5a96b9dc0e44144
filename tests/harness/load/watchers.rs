//! Watches that run while faults happen, and record their deliveries for the checker ([`crate::checkers::watched`]):
//! some by the client, which resumes by itself, and some by the protocol, at one node.

use std::time::Duration;

use d_engine_client::{Cache, Client, Consistency, ErrorKind, KeyRange, Revision};
use d_engine_proto::{DetailedStatus, ErrorCode, v1};
use fastrand::Rng;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;

use crate::checkers::reference::{Change, ReferenceHistory, State, View, state};
use crate::checkers::watched::{Amount, Assembler, Delivery, Watched};
use crate::cluster::direct::DirectNode;
use crate::cluster::endpoints::Endpoints;
use crate::wait;

/// A watch at a node that is silent for this long is reopened: its connection may be dead.
const SILENCE: Duration = Duration::from_secs(12);
/// Timeout of one attempt to open a watch.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Deliveries between two checks whether the delivered changes can be read at the node.
const READ_CHECK_EVERY: usize = 8;

/// The revision up to which watchers watch, once it is known.
pub type Goal = watch::Receiver<Option<u64>>;

async fn reached(goal: &mut Goal, cursor: u64) {
    // Without a sender, the watcher is not needed any more.
    let _ = goal.wait_for(|goal| goal.is_some_and(|goal| cursor >= goal)).await;
}

/// Watches through the client until the goal. With `rng` it drops the watch every few deliveries, often after a single
/// one, and reopens it where it stopped.
///
/// # Errors
/// When the client ends the watch.
pub async fn by_client(
    client: Client,
    mut watched: Watched,
    mut rng: Option<Rng>,
    mut goal: Goal,
) -> Result<Watched, String> {
    loop {
        let mut left = rng.as_mut().map(|rng| if rng.bool() { 1 } else { rng.usize(1..100) });
        let mut call = client.watch_range(watched.view.range.clone()).progress().timeout(ATTEMPT);
        if watched.from != 0 {
            call = call.from(Revision(watched.cursor() + 1));
        }
        for (wanted, option) in [
            (watched.view.previous, d_engine_client::Watch::previous as fn(_) -> _),
            (watched.view.no_deletes, d_engine_client::Watch::puts_only),
            (watched.view.no_puts, d_engine_client::Watch::deletes_only),
            (watched.view.keys_only, d_engine_client::Watch::keys_only),
        ] {
            if wanted {
                call = option(call);
            }
        }
        let mut stream = match call.await {
            Ok(stream) => stream,
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded) => continue,
            Err(error) => return Err(format!("{}: {error}", watched.name)),
        };
        if watched.from == 0 {
            watched.from = stream.cursor().get() + 1;
        }
        loop {
            let update = tokio::select! {
                update = stream.next() => update,
                () = reached(&mut goal, watched.cursor()) => return Ok(watched),
            };
            let update = match update {
                Some(Ok(update)) => update,
                Some(Err(error)) => return Err(format!("{}: {error}", watched.name)),
                None => return Err(format!("{}: ended without an error", watched.name)),
            };
            let changes = update.events.into_iter().map(Change::from).collect();
            watched.deliveries.push(Delivery { through: update.revision.get(), changes });
            if stream.cursor() != update.revision {
                return Err(format!("{}: cursor {} after {}", watched.name, stream.cursor(), update.revision));
            }
            if let Some(left) = &mut left {
                *left -= 1;
                if *left == 0 {
                    watched.resumed += 1;
                    break;
                }
            }
        }
    }
}

/// Watches at one node by the protocol until the goal, resumes there after every interruption, and checks whether the
/// delivered changes can be read there.
///
/// # Errors
/// When the node breaks the protocol, or rejects the watch permanently.
pub async fn at_node(node: DirectNode, mut watched: Watched, mut goal: Goal) -> Result<Watched, String> {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    loop {
        pace.tick().await;
        match one_stream(&node, &mut watched, &mut goal).await {
            Ok(true) => return Ok(watched),
            Ok(false) => watched.resumed += 1,
            Err(wrong) => return Err(format!("{}: {wrong}", watched.name)),
        }
    }
}

/// The request that creates a watch with this view.
#[must_use]
pub fn create(view: &View, from: u64) -> v1::WatchCreate {
    v1::WatchCreate {
        range: Some(view.range.clone().into()),
        from_revision: from,
        previous: view.previous,
        no_puts: view.no_puts,
        no_deletes: view.no_deletes,
        keys_only: view.keys_only,
        shared: false,
    }
}

/// Reads one stream; returns whether the goal was reached when it ended.
async fn one_stream(node: &DirectNode, watched: &mut Watched, goal: &mut Goal) -> Result<bool, String> {
    use v1::watch_response::Kind;
    let from = if watched.from == 0 { 0 } else { watched.cursor() + 1 };
    let incarnation = node.incarnation();
    let (requests, sent) = mpsc::channel(1);
    let action = v1::watch_request::Action::Create(create(&watched.view, from));
    if requests.send(v1::WatchRequest { watch_id: 7, action: Some(action) }).await.is_err() {
        return Ok(false);
    }
    let mut stubs = node.watch();
    let Ok(Ok(answers)) = tokio::time::timeout(ATTEMPT, stubs.watch(ReceiverStream::new(sent))).await else {
        return Ok(goal.borrow().is_some_and(|goal| watched.cursor() >= goal));
    };
    let mut answers = answers.into_inner();
    let mut assembler = Assembler::default();
    let mut created = false;
    loop {
        let answer = tokio::select! {
            answer = tokio::time::timeout(SILENCE, answers.message()) => answer,
            () = reached(goal, watched.cursor()), if created => return Ok(true),
        };
        let Ok(Ok(Some(answer))) = answer else { return Ok(false) };
        if answer.watch_id != 7 {
            return Err(format!("an answer for watch {}", answer.watch_id));
        }
        let delivery = match answer.kind {
            Some(Kind::Created(answer)) => {
                let header = answer.header.unwrap_or_default();
                let expected = if from == 0 { header.revision + 1 } else { from };
                if created || answer.from_revision != expected {
                    return Err(format!("created from {} instead of {expected}", answer.from_revision));
                }
                created = true;
                if watched.from == 0 {
                    watched.from = answer.from_revision;
                }
                continue;
            }
            Some(Kind::Events(events)) if created => assembler.events(events)?,
            Some(Kind::Bookmark(bookmark)) if created => Some(assembler.bookmark(bookmark.revision)?),
            Some(Kind::Ended(ended)) => {
                let detail = ended.error.unwrap_or_default();
                let code = ErrorCode::from_number(detail.code);
                let for_good = [ErrorCode::Compacted, ErrorCode::InvalidArgument, ErrorCode::Unsupported];
                if code.is_none_or(|code| for_good.contains(&code)) {
                    return Err(format!("ended with {code:?}: {}", ended.message));
                }
                return Ok(false);
            }
            _ => return Err("an answer out of turn".to_owned()),
        };
        let Some(delivery) = delivery else { continue };
        // A bookmark of a known revision, or of one before the first requested, is true but says nothing new.
        if delivery.changes.is_empty() && delivery.through <= watched.cursor() {
            continue;
        }
        let through = delivery.through;
        watched.deliveries.push(delivery);
        if watched.deliveries.len().is_multiple_of(READ_CHECK_EVERY) {
            readable(node, incarnation, through).await?;
        }
    }
}

/// Checks that delivered changes can be read at the node, as long as the process that delivered them lives.
async fn readable(node: &DirectNode, incarnation: u64, revision: u64) -> Result<(), String> {
    match node.get("look", v1::Consistency::Eventual, 0).await {
        Ok(answer) => {
            let applied = answer.header.unwrap_or_default().revision;
            if applied < revision && node.incarnation() == incarnation {
                return Err(format!("revision {revision} came while only {applied} can be read"));
            }
        }
        // The node may have been stopped in between.
        Err(status) => {
            let code = DetailedStatus::from_status(&status).and_then(|detailed| detailed.code());
            if code == Some(ErrorCode::Behind) {
                return Err(format!("revision {revision} came before it could be read"));
            }
        }
    }
    Ok(())
}

/// A watch of everything: once it is checked, it is the history of the store.
#[derive(Debug)]
pub struct HistoryWatch {
    client: Client,
    base: (u64, State),
    goal: watch::Sender<Option<u64>>,
    watching: JoinHandle<Result<Watched, String>>,
}

impl HistoryWatch {
    /// Starts to watch at the current revision.
    pub async fn start(client: Client) -> Self {
        let base = content(&client).await;
        let (goal, goals) = watch::channel(None);
        let view = View { previous: true, ..View::of(KeyRange::all()) };
        let watched = Watched::new("the watch of everything", view, base.0 + 1);
        let watching = tokio::spawn(by_client(client.clone(), watched, None, goals));
        Self { client, base, goal, watching }
    }

    /// Waits until the watch has reached the present, and compares it with the store.
    ///
    /// # Errors
    /// The first contradiction, or that it does not get this far.
    pub async fn read(&mut self) -> Result<(ReferenceHistory, Amount), String> {
        let (last, end) = content(&self.client).await;
        self.goal.send_replace(Some(last));
        let watched = tokio::time::timeout(wait::TIMEOUT, &mut self.watching).await;
        let watched = watched.map_err(|_| format!("the watch of everything did not come to revision {last}"))?;
        let watched = watched.map_err(|error| error.to_string())??;
        let changes = watched.deliveries.iter().flat_map(|delivery| delivery.changes.clone()).collect();
        let (base_revision, base) = (self.base.0, std::mem::take(&mut self.base.1));
        let reference = ReferenceHistory::new(base_revision, base, changes)
            .map_err(|wrong| format!("watch of everything: {wrong}"))?;
        // It may have gone further, if a lease has ended or another load writes.
        if reference.last() < last {
            return Err(format!("the watch of everything ends at {} instead of {last}", reference.last()));
        }
        reference
            .check_state(last, &KeyRange::all(), &end)
            .map_err(|wrong| format!("watch and read differ: {wrong}"))?;
        let amount = watched.check(&reference)?;
        Ok((reference, amount))
    }
}

/// Watches of every kind on a cluster, and caches beside them.
#[derive(Debug)]
pub struct Watchers {
    /// The reference for all others.
    history_watch: HistoryWatch,
    tasks: JoinSet<Result<Watched, String>>,
    caches: Vec<(KeyRange, Cache)>,
}

/// The results of the watchers.
#[derive(Debug)]
pub struct Findings {
    /// The history of the store.
    pub reference: ReferenceHistory,
    /// Watches checked.
    pub watches: usize,
    /// The sum of their sizes.
    pub amount: Amount,
    /// Caches compared.
    pub caches: usize,
}

impl Watchers {
    /// Starts to watch the cluster, with some watches only for the keys below `prefix` or for `key`. Each kind of watch
    /// and cache is there with a chance of `percent`.
    ///
    /// # Panics
    /// When the store cannot be read.
    pub async fn start(endpoints: &Endpoints, prefix: &str, key: &str, percent: u8, rng: &mut Rng) -> Self {
        let mut dice = rng.fork();
        let mut is_drawn = || dice.u8(..100) < percent;
        let build = || endpoints.client(wait::TIMEOUT);
        let history_watch = HistoryWatch::start(build()).await;
        let (first, goals) = (history_watch.base.0 + 1, history_watch.goal.subscribe());
        // A watch "from now" begins where its node is, which must be within the reference history.
        for node in endpoints.nodes.iter().map(|node| node.direct(ATTEMPT)) {
            let read = || async { node.get(key, v1::Consistency::Eventual, first - 1).await.ok() };
            wait::until("every node to catch up", wait::TIMEOUT, read).await;
        }
        let everything = View { previous: true, ..View::of(KeyRange::all()) };
        let below = || View::of(KeyRange::prefix(prefix));
        let one = || View::of(KeyRange::key(key));
        let half = KeyRange::between(format!("{prefix}/1"), format!("{prefix}/3"));
        let mut tasks = JoinSet::new();
        let ours = [
            ("prefix from now", View { previous: true, ..below() }, 0, false),
            ("everything, dropped again and again", everything.clone(), first, true),
            ("key, dropped again and again", View { previous: true, ..one() }, first, true),
            ("deletions of a range", View { no_puts: true, previous: true, ..View::of(half.clone()) }, first, false),
            ("keys of puts from the future", View { no_deletes: true, keys_only: true, ..below() }, first + 500, true),
            ("keys that do not exist", View::of(KeyRange::prefix("nowhere/")), first, false),
        ];
        for (name, view, from, restless) in ours.into_iter().filter(|_| is_drawn()) {
            let rng = restless.then(|| rng.fork());
            tasks.spawn(by_client(build(), Watched::new(name, view, from), rng, goals.clone()));
        }
        for node in &endpoints.nodes {
            let at_this = [
                ("everything", everything.clone(), first),
                ("prefix from now", below(), 0),
                ("key", View { previous: true, ..one() }, first),
                ("range from the future", View { keys_only: true, ..View::of(half.clone()) }, first + 300),
                ("keys that do not exist", View::of(KeyRange::prefix("nowhere/")), first),
            ];
            for (name, view, from) in at_this.into_iter().filter(|_| is_drawn()) {
                let name = format!("{name}, at node {}", node.id);
                tasks.spawn(at_node(node.direct(ATTEMPT), Watched::new(name, view, from), goals.clone()));
            }
        }
        let mut caches = Vec::new();
        for range in [KeyRange::prefix(prefix), KeyRange::all()].into_iter().filter(|_| is_drawn()) {
            caches.push((range.clone(), build().cache(range).await.expect("a cache")));
        }
        Self { history_watch, tasks, caches }
    }

    /// Waits until every watch has reached the present, while no client writes, and checks each.
    ///
    /// # Errors
    /// The first watch that is wrong, or that does not get this far.
    pub async fn check(mut self) -> Result<Findings, String> {
        let (reference, _) = self.history_watch.read().await?;
        past(&self.history_watch.client, &reference).await?;
        let last = reference.last();
        let deadline = tokio::time::Instant::now() + wait::TIMEOUT;
        let late = |what: &str| format!("{what} did not come to revision {last} within {:?}", wait::TIMEOUT);
        let (mut watches, mut amount) = (1, Amount::default());
        while !self.tasks.is_empty() {
            let joined = tokio::time::timeout_at(deadline, self.tasks.join_next()).await;
            let joined = joined.map_err(|_| late(&format!("{} watches", self.tasks.len())))?;
            let Some(watched) = joined else { break };
            let watched = watched.map_err(|error| error.to_string())??;
            let one = watched.check(&reference)?;
            watches += 1;
            amount.changes += one.changes;
            amount.bookmarks += one.bookmarks;
            amount.resumed += one.resumed;
        }
        for (range, cache) in &self.caches {
            let fresh = tokio::time::timeout_at(deadline, cache.wait_for(Revision(last))).await;
            fresh.map_err(|_| late("a cache"))?.map_err(|error| format!("a cache ended: {error}"))?;
            let view = cache.view().map_err(|error| format!("a cache ended: {error}"))?;
            let found = state(view.iter().cloned());
            reference
                .check_state(view.revision().get(), range, &found)
                .map_err(|wrong| format!("the cache of {range:?}: {wrong}"))?;
        }
        Ok(Findings { reference, watches, amount, caches: self.caches.len() })
    }
}

/// The store's revision and its state at that revision, read linearizably.
///
/// # Panics
/// When it cannot be read.
pub async fn content(client: &Client) -> (u64, State) {
    wait::until("the whole store to be read", wait::TIMEOUT, || async {
        let all = client.range(KeyRange::all()).consistency(Consistency::Linearizable).await.ok()?;
        Some((all.header.revision.get(), state(all.kvs)))
    })
    .await
}

/// Compares reads at some past revisions with the history.
async fn past(client: &Client, reference: &ReferenceHistory) -> Result<(), String> {
    let span = reference.last() - reference.first();
    for part in 1..=4 {
        let revision = reference.first() + span * part / 5;
        if revision == 0 {
            continue;
        }
        let found = client.range(KeyRange::all()).revision(Revision(revision)).all().await;
        let found = found.map_err(|error| format!("a read at revision {revision}: {error}"))?;
        reference.check_state(revision, &KeyRange::all(), &state(found))?;
    }
    Ok(())
}
