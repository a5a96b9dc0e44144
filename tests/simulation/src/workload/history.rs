//! History rules and reads of the history. The model knows which changes a store must have, and which it may have.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{Client, Error, HistoryBegin, HistoryResponse, KeyChange, KeyRange, KeyValue, Revision};
use d_engine_model::Model;
use d_engine_model::access::Need;
use d_engine_proto::{limits, v1};

use super::{pass_or_race, random, users};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::oracle::permissions::Decision;
use crate::settings::{one_in, time_between};
use crate::trace;

/// They nest, and cover the workload's keys wholly or in part, and those of jobs and episodes.
const PREFIXES: [&str; 8] =
    [random::PREFIX, random::PREFIX, "s", "shared/a", "shared/a\0", "shared/permits-", "once/", "episode-"];
/// The feature level and the storage format of a store that has history rules.
const LEVEL_FOR_HISTORY: u32 = 6;
const FORMAT_FOR_HISTORY: u32 = 7;

pub(crate) async fn change_rules(Turn { cluster, .. }: Turn) {
    let root = cluster.client();
    let _ = match fastrand::u8(..10) {
        0 | 1 => root.drop_history(prefix()).await.map(drop),
        2 => root.limit_history(limits::HISTORY_BYTES_MIN << fastrand::u32(..4)).await.map(drop),
        3 | 4 => list(cluster, &root).await,
        _ => keep(cluster, &root, prefix()).await,
    };
}

/// Tries to add a rule for all shared keys.
pub(crate) async fn keep_all(cluster: &Cluster) {
    let _ = keep(cluster, &cluster.client(), random::PREFIX).await;
}

/// It also compacts the whole store.
pub(crate) async fn erase(Turn { cluster, .. }: Turn) {
    let _ = cluster.client().erase_history(random::key_range()).await;
}

fn prefix() -> &'static str {
    PREFIXES[fastrand::usize(..PREFIXES.len())]
}

async fn keep(cluster: &Cluster, root: &Client, prefix: &str) -> Result<(), Error> {
    let members = cluster.members();
    let retention = if fastrand::bool() { Duration::from_secs(86_400) } else { time_between(1000, 32_000) };
    root.keep_history(prefix, retention).await?;
    trace::count("history rule");
    cluster.ledger.borrow_mut().require_format(FORMAT_FOR_HISTORY);
    cluster.check_level(&members, LEVEL_FOR_HISTORY, "history rules");
    Ok(())
}

async fn list(cluster: &Cluster, root: &Client) -> Result<(), Error> {
    let began = cluster.oracle.borrow().history_changes();
    let shown = root.history_rules().await?;
    let rules: Vec<_> = shown.rules.iter().map(|rule| (&rule.prefix, rule.retention)).collect();
    let has_them =
        |model: &Model| model.journal.rules.iter().map(|(prefix, it)| (prefix, it.retention)).eq(rules.clone());
    cluster.check(|oracle| {
        let is_right = shown.size_bytes <= shown.limit_bytes && oracle.models_since(began).any(has_them);
        if is_right { Ok(()) } else { Err(format!("the history rules were never {shown:?}")) }
    });
    Ok(())
}

/// Reads a history at once, or in small pages while its keys change.
pub(crate) async fn read(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let range = if one_in(4) { KeyRange::prefix(prefix()) } else { random::key_range() };
    let [after, newest] = [3, 6].map(|chance| if one_in(chance) { random::revision(cluster) } else { 0 });
    let history = client.history_range(range.clone()).after_revision(Revision(after)).revision(Revision(newest));
    let (began, least) = (cluster.oracle.borrow().history_changes(), cluster.oracle.borrow().state().revision);
    let (size, attempt) = (if one_in(3) { fastrand::u64(1..40) } else { 0 }, users::begin(cluster));
    let first = history.clone().limit(size).page(None).await;
    attempt.end(&[Need::Read(range.clone().into())], users::decision(&first, Decision::Served));
    let first = first?;
    let (mut cursor, is_paged) = (first.cursor.clone(), first.cursor.is_some());
    let mut whole =
        HistoryResponse { header: first.header, changes: first.changes, begin: first.begin, gaps: first.gaps };
    for page_size in (0..).map(|page| size << (page / 2).min(10)) {
        let Some(next) = cursor else { break };
        pass_or_race(cluster, time_between(10, 320), random::PREFIX.as_bytes()).await;
        let page = history.clone().limit(page_size).page(Some(&next)).await?;
        whole.changes.extend(page.changes);
        (whole.begin, cursor) = (page.begin, page.cursor);
    }
    cluster.check(|oracle| {
        let revision = whole.header.revision.get();
        if newest == 0 && revision < least || newest != 0 && revision != newest {
            return Err(format!("a history up to revision {newest}, read at {least}, has revision {revision}"));
        }
        // The rules may have changed between two pages.
        if is_paged && oracle.history_changes() != began {
            return Ok(());
        }
        trace::count(if whole.changes.iter().any(|it| it.time.is_some()) {
            "kept history checked"
        } else {
            "history checked"
        });
        check(oracle.models_since(began), &range, (oracle.first_revision, after), revision, &whole)
    });
    Ok(())
}

/// A restored backup has the history that the old cluster had at its revision.
pub(crate) async fn check_restored(cluster: &Cluster, client: &Client, revision: u64) -> Result<(), String> {
    let range = KeyRange::prefix(prefix());
    let Ok(found) = client.history_range(range.clone()).revision(Revision(revision)).await else { return Ok(()) };
    let ledger = cluster.ledger.borrow();
    let has_revision = |it: &&Oracle| it.first_revision < revision && revision <= it.state().revision;
    let Some(former) = ledger.former_clusters.iter().rfind(has_revision) else { return Ok(()) };
    trace::count("restored history checked");
    let models: Vec<_> =
        former.models_since(0).filter(|it| it.state.revision >= revision).map(Model::restored).collect();
    check(models.iter(), &range, (former.first_revision, 0), revision, &found)
        .map_err(|wrong| format!("after a restore, {wrong}"))
}

/// One of the `models` must explain the changes `after` a revision. They know none up to their `first`.
fn check<'a>(
    models: impl Iterator<Item = &'a Model>,
    range: &KeyRange,
    (first, after): (u64, u64),
    through: u64,
    found: &HistoryResponse,
) -> Result<(), String> {
    let request = v1::HistoryRequest {
        range: Some(range.clone().into()),
        after_revision: after.max(first),
        ..Default::default()
    };
    let changes: Vec<_> = found.changes.iter().filter(|it| it.revision.get() > first).map(change_on_wire).collect();
    let HistoryBegin { revision, time } = found.begin;
    let begin = v1::HistoryBegin { revision: revision.get(), time_unix_ms: unix_ms(time) };
    let results = models.map(|model| model.check_history(&request, through, &changes, begin));
    results.reduce(Result::or).unwrap_or(Ok(())).map_err(|wrong| format!("the history of {range:?}: {wrong}"))
}

fn change_on_wire(change: &KeyChange) -> v1::KeyChange {
    let version = |kv: &KeyValue| v1::KeyValue {
        key: bytes::Bytes::new(),
        value: kv.value.clone(),
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        lease: kv.lease.map_or(0, |lease| lease.get()),
    };
    v1::KeyChange {
        key: change.key.clone(),
        revision: change.revision.get(),
        kv: change.kv.as_ref().map(version),
        previous: change.previous.as_ref().map(version),
        time_unix_ms: unix_ms(change.time),
        author: change.author.clone().unwrap_or_default(),
        expired: change.expired,
    }
}

fn unix_ms(time: Option<SystemTime>) -> u64 {
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}
