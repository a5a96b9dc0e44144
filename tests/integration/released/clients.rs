//! In a rolling upgrade clients of the last release meet nodes of this one, and the other way round. One conversation of
//! each kind of client, many calls to a stream and each call for itself, is replayed from both sides.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use d_engine_client::{Client, Compare, Consistency, Error, KeyRange, KeyValue, LeaseId, Op, Revision, Txn, TxnResult};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use super::contents::HISTORY_FOR_EVER;
use super::conversation::{Conversation, Listener};
use super::folder::{Release, same_text};
use super::replay::{StandIn, ask_again};
use super::rpc::ANYWHERE;
use super::schema::Schema;

/// Whether calls share a stream, and where what was said and what the client made of it is kept.
const KINDS: [(bool, &str, &str); 2] =
    [(true, "client/pipelined.txt", "client/pipelined.seen.txt"), (false, "client/unary.txt", "client/unary.seen.txt")];
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A node on the recorded directory, and `at` as the address that it tells clients.
async fn node(release: &Release, at: impl AsyncFnOnce(SocketAddr) -> SocketAddr) -> (Cluster, SocketAddr) {
    let extra = HISTORY_FOR_EVER.to_owned();
    let mut cluster = Cluster::prepare(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let at = at(cluster.node(1).address).await;
    cluster.node(1).advertise(&at.to_string());
    release.unpack("store/segments.tar.gz", &cluster.node(1).data());
    cluster.start_all().await;
    let client = super::contents::client(cluster.node(1));
    // It notes in its log that it has moved.
    wait::until("the node to tell its address", wait::TIMEOUT, || async {
        client.members().await.ok()?.members.iter().any(|member| member.client_address == at.to_string()).then_some(())
    })
    .await;
    (cluster, at)
}

fn client(pipelined: bool, at: SocketAddr) -> Client {
    let builder = Client::builder().endpoints([at.to_string()]).pipelined(pipelined);
    builder.call_timeout(wait::TIMEOUT).build().unwrap()
}

pub(crate) async fn record(release: &Release) {
    for (pipelined, said, seen) in KINDS {
        let mut listener = None;
        let (_cluster, at) =
            node(release, async |node| listener.insert(Listener::start(ANYWHERE, node).await).at).await;
        let client = client(pipelined, at);
        release.write(seen, converse(&client, at, Node::Real).await);
        assert!(client.close_within(wait::TIMEOUT).await);
        release.write(said, listener.unwrap().conversation().to_string());
    }
}

#[derive(PartialEq)]
enum Node {
    Real,
    Replayed,
}

/// Does a little of everything and answers what came of it.
async fn converse(client: &Client, at: SocketAddr, node: Node) -> String {
    let mut text = String::new();
    let mut say = |what: &str, result: Result<String, Error>| {
        let result = result.unwrap_or_else(|error| {
            format!("{:?}, {:?}, revision {:?}", error.kind(), error.outcome(), error.revision().map(Revision::get))
        });
        writeln!(text, "{what}: {result}").unwrap();
    };
    let all = KeyRange::all;

    let put = client.put("talk/a", "1").await;
    say("put", put.map(|answer| format!("at {} of {:?}", answer.header.revision, answer.header.epoch)));
    let put = client.put("talk/a", "2").return_previous().await;
    say("put again", put.map(|answer| format!("at {}, {}", answer.header.revision, known(answer.previous))));
    say("put without its lease", client.put("talk/b", "1").lease(LeaseId(99)).await.map(|_| "done".into()));
    let put = client.put("talk/short", "1").ttl(DAY).await;
    say("put for a day", put.map(|answer| format!("lease {:?}", answer.lease.is_some())));
    let swapped = client.compare_and_swap("talk/a", Some("2"), "3").await;
    say("swap", swapped.map(|answer| answer.succeeded.to_string()));
    let swapped = client.compare_and_swap("talk/a", Some("2"), "4").await;
    say("swap of another", swapped.map(|answer| format!("{} {}", answer.succeeded, known(answer.current))));
    let txn = Txn::new()
        .when(Compare::exists("talk/a"))
        .then(Op::put("talk/c", "1"))
        .then(Op::get("talk/a"))
        .then(Op::range(KeyRange::prefix("talk/")))
        .then(Op::delete("talk/c"))
        .otherwise(Op::txn(Txn::new().then(Op::get("talk/a"))));
    say(
        "transaction",
        client.txn(txn).await.map(|answer| format!("{} {}", answer.succeeded, results(&answer.results))),
    );

    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Eventual] {
        let read = client.get("talk/a").consistency(consistency).await;
        say(&format!("get {consistency:?}"), read.map(|answer| known(answer.kv)));
    }
    say("get nothing", client.get("nothing").await.map(|answer| known(answer.kv)));
    say("get of old", client.get("config/a").revision(Revision(5)).await.map(|answer| known(answer.kv)));
    say("get of what is compacted", client.get("config/a").revision(Revision(2)).await.map(|answer| known(answer.kv)));
    say("get of the future", client.get("talk/a").revision(Revision(1 << 50)).await.map(|answer| known(answer.kv)));
    let many = client.get_many(["talk/a", "nothing", "last"]).await;
    say("get many", many.map(|answer| keys(&answer.kvs)));
    let page = client.range(all()).limit(3).descending().await;
    say("range", page.map(|page| format!("{}, more: {:?}", keys(&page.kvs), page.rest.is_some())));
    say("count", client.range(all()).count_only().await.map(|page| format!("{:?}", page.count)));
    say("every page", client.range(KeyRange::prefix("le")).limit(1).keys_only().all().await.map(|kvs| keys(&kvs)));

    let granted = client.grant_lease(DAY).id(LeaseId(8001)).await;
    say("grant", granted.map(|answer| format!("{} {:?}", answer.lease, answer.ttl)));
    say("grant again", client.grant_lease(DAY).id(LeaseId(8001)).await.map(|_| "done".into()));
    say(
        "put with lease",
        client.put("talk/leased", "1").lease(LeaseId(8001)).await.map(|answer| format!("{:?}", answer.lease)),
    );
    say("renew", client.renew_lease(LeaseId(8001)).await.map(|answer| format!("{:?}", answer.ttl)));
    let left = client.lease_time_to_live(LeaseId(8001)).keys().await;
    say("time to live", left.map(|answer| format!("{:?} {:?}", answer.ttl, answer.keys)));
    say("leases", client.leases().all().await.map(|leases| leases.len().to_string()));
    say("revoke", client.revoke_lease(LeaseId(8001)).await.map(|answer| answer.deleted.to_string()));
    match client.keep_lease(DAY).id(LeaseId(8002)).await {
        Ok(keeper) => say("keep", keeper.revoke().await.map(|_| format!("{} {:?}", keeper.id(), keeper.ttl()))),
        Err(error) => say("keep", Err(error)),
    }
    // A recording answers only the requests of which its release made a lock, and names the process that held it. The
    // upgrade test takes locks on the servers of a release.
    if node == Node::Real {
        match client.lock("talk/lock").ttl(DAY).acquire().await {
            Ok(lock) => {
                let token = lock.token();
                say("lock", lock.release().await.map(|()| format!("{token}")));
            }
            Err(error) => say("lock", Err(error)),
        }
    }

    match client.watch_prefix("talk/").from(Revision(1 << 6)).previous().await {
        Ok(mut watch) => {
            let mut seen = Vec::new();
            while seen.len() < 6 {
                let update = watch.next().await.unwrap().unwrap();
                seen.extend(update.events.iter().map(|event| format!("{:?} {}", event.key(), event.revision())));
            }
            say("watch", Ok(seen[..6].join(", ")));
        }
        Err(error) => say("watch", Err(error)),
    }
    say("delete", client.delete("talk/a").return_previous().await.map(|answer| known(answer.previous)));
    say("delete range", client.delete_range(KeyRange::prefix("talk/")).await.map(|answer| answer.deleted.to_string()));
    say("members", client.members().await.map(|answer| format!("{:?}", answer.members.len())));
    say("status", client.status(&at.to_string()).await.map(|status| format!("{:?} {}", status.role, status.ready)));
    say("check", client.check().await.map(|answer| format!("{:?}", answer.members[0].finding)));
    say("compact", client.compact(Revision(8)).await.map(|answer| answer.compacted_revision.to_string()));
    text
}

fn known(kv: Option<KeyValue>) -> String {
    kv.map_or_else(
        || "nothing".to_owned(),
        |kv| format!("{:?} at {}, version {}", kv.value, kv.mod_revision, kv.version),
    )
}

fn keys(kvs: &[KeyValue]) -> String {
    kvs.iter().map(|kv| kv.key.escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
}

fn results(results: &[TxnResult]) -> String {
    let text = |result: &TxnResult| match result {
        TxnResult::Put(answer) => format!("put at {}", answer.header.revision),
        TxnResult::Get(answer) => known(answer.kv.clone()),
        TxnResult::Range(Ok(answer)) => keys(&answer.kvs),
        TxnResult::Delete(answer) => answer.deleted.to_string(),
        other => format!("{other:?}"),
    };
    results.iter().map(text).collect::<Vec<_>>().join(", ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_answers_released_clients_as_before() {
    let release = Release::last();
    for (_, said, _) in KINDS {
        let conversation = Conversation::read(&release, said);
        let (cluster, _) = node(&release, async |_| conversation.at).await;
        ask_again(&Schema::released(), &conversation, cluster.node(1).address).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_understands_released_nodes_as_before() {
    let release = Release::last();
    for (pipelined, said, seen) in KINDS {
        let (at, _) = StandIn::start(&Schema::released(), Conversation::read(&release, said), ANYWHERE).await;
        let seen: String = release.text(seen).split_inclusive('\n').filter(|line| !line.starts_with("lock:")).collect();
        same_text(&seen, &converse(&client(pipelined, at), at, Node::Replayed).await, said);
    }
}
