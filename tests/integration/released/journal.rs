//! What a release's history rules kept opens whole: the changes with their times, the erasures, and the gap of a restore.

use std::fmt::Write as _;
use std::process::Command;

use d_engine_client::{Client, KeyRange};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};

use super::contents::{SNAPSHOTS_SOON, client, count_until_snapshot};
use super::folder::{Release, run, same_text};
use super::stored::{CENTURY, restore};

const DIRECTORY: &str = "history/directory.tar.gz";
const BACKUP: &str = "history/backup.snapshot";
const CONTENTS: &str = "history/contents.txt";
const LEAKED: &str = "a leaked secret";

fn one_node() -> Shape {
    Shape { nodes: 1, extra: SNAPSHOTS_SOON.to_owned(), ..Shape::default() }
}

/// Leaves one erasure in the backup from which the node was restored, and one in its log after the last snapshot.
pub(crate) async fn record(release: &Release) {
    let save = |cluster: &Cluster| {
        release.write(BACKUP, "");
        std::fs::remove_file(release.path(BACKUP)).unwrap();
        let address = cluster.node(1).address.to_string();
        run(Command::new(d_engine()).args(["--endpoints", &address, "snapshot", "save"]).arg(release.path(BACKUP)));
    };
    let original = Cluster::start_with(one_node()).await;
    let before = client(original.node(1));
    before.keep_history("config/", CENTURY).await.unwrap();
    before.keep_history("config/secrets/", CENTURY / 2).await.unwrap();
    before.limit_history(1 << 20).await.unwrap();
    change_and_erase(&before, "config/secrets/first").await;
    save(&original);

    let mut restored = restore(&release.path(BACKUP), one_node()).await;
    let after = client(restored.node(1));
    after.delete("config/setting").await.unwrap();
    count_until_snapshot(restored.node(1)).await;
    change_and_erase(&after, "config/secrets/second").await;
    release.write(CONTENTS, describe(&after, 0).await);
    save(&restored);
    restored.node_mut(1).kill();
    release.pack(&restored.node(1).data(), DIRECTORY);
}

async fn change_and_erase(client: &Client, secret: &'static str) {
    client.put("config/setting", "before the erasure").await.unwrap();
    client.put(secret, LEAKED).await.unwrap();
    client.put(secret, "its replacement").await.unwrap();
    client.erase_history(KeyRange::key(secret)).await.unwrap();
    client.put("config/setting", "after the erasure").await.unwrap();
    client.put(secret, "a later one").await.unwrap();
}

/// The rules, and the history of an erased key, of another key and of both. It leaves out the latest `new_gaps` gaps.
async fn describe(client: &Client, new_gaps: usize) -> String {
    let rules = client.history_rules().await.unwrap();
    let mut text = format!("limit: {} bytes\n", rules.limit_bytes);
    for rule in rules.rules {
        writeln!(text, "rule for {}: {:?}", rule.prefix.escape_ascii(), rule.retention).unwrap();
    }
    let milliseconds = |time: std::time::SystemTime| time.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    for prefix in ["config/setting", "config/secrets/first", "config/secrets/second", "config/"] {
        let history = client.history_prefix(prefix).await.unwrap();
        let begin = history.begin;
        writeln!(text, "{prefix} after revision {} at {:?}", begin.revision, begin.time.map(milliseconds)).unwrap();
        for gap in &history.gaps[..history.gaps.len() - new_gaps] {
            let times = [gap.after_time, gap.before_time].map(milliseconds);
            writeln!(text, "  gap from {} to {} at {times:?}", gap.after_revision, gap.before_revision).unwrap();
        }
        for change in history.changes {
            let [new, previous] =
                [change.kv, change.previous].map(|kv| kv.map(|kv| kv.value.escape_ascii().to_string()));
            let (key, time) = (change.key.escape_ascii(), change.time.map(milliseconds));
            writeln!(text, "  {} at {time:?}: {key} = {new:?} after {previous:?}", change.revision).unwrap();
        }
    }
    text
}

/// The releases that have history rules, with what their recordings contain.
fn recordings() -> Vec<(Release, String)> {
    let releases = Release::all().into_iter().filter(|release| release.path(CONTENTS).exists());
    let recordings: Vec<_> = releases.map(|release| (release.clone(), release.text(CONTENTS))).collect();
    assert!(!recordings.is_empty());
    assert!(recordings.iter().all(|(_, contents)| contents.contains("gap from") && !contents.contains(LEAKED)));
    recordings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_keeps_its_history_with_erasures_and_gaps() {
    for (release, contents) in recordings() {
        let mut cluster = Cluster::prepare(one_node()).await;
        release.unpack(DIRECTORY, &cluster.node(1).data());
        cluster.start_all().await;
        same_text(&contents, &describe(&client(cluster.node(1)), 0).await, DIRECTORY);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_keeps_its_history_with_erasures_and_gaps() {
    for (release, contents) in recordings() {
        let cluster = restore(&release.path(BACKUP), one_node()).await;
        same_text(&contents, &describe(&client(cluster.node(1)), 1).await, BACKUP);
    }
}
