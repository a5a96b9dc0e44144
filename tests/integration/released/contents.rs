//! A store with something of everything in it, and what a client sees of it, as text.

use std::fmt::Write as _;
use std::time::Duration;

use d_engine_client::{Client, Compare, KeyRange, KeyValue, LeaseId, Op, Revision, Txn, WatchEvent};
use d_engine_proto::DetailedStatus;
use d_engine_proto::v1::access_client::AccessClient;
use d_engine_proto::v1::{self, access_change::Change, password::Form};
use d_engine_tests::cluster::Node;
use d_engine_tests::wait;

/// Keeps the history, however old the recording becomes.
pub(crate) const HISTORY_FOR_EVER: &str = "[raft.state_machine.history]\nretention_ms = 0\n";
/// Log entries until a snapshot stands, with the log purged behind it.
pub(crate) const SNAPSHOTS_SOON: &str =
    "[raft.snapshot]\nmax_log_entries_before_snapshot = 40\nretained_log_entries = 0\n";

/// What is older was compacted.
const OLDEST: Revision = Revision(4);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// With their passwords.
const USERS: [(&str, &str); 2] = [("root", "of root"), ("reader", "of a reader")];
const HOUR_MS: u64 = 3_600_000;
/// The first session of a cluster.
const SESSION: u64 = 1;

pub(crate) fn client(node: &Node) -> Client {
    let endpoint = node.address.to_string();
    Client::builder().endpoints([endpoint]).sessions(false).call_timeout(wait::TIMEOUT).build().unwrap()
}

/// Writes everything there is to a node that leads an empty cluster and makes [snapshots soon](SNAPSHOTS_SOON). Leaves a
/// snapshot, and entries after it.
pub(crate) async fn fill(node: &Node) {
    let client = client(node);
    for version in 1..=6 {
        client.put("config/a", format!("version {version}")).await.unwrap();
    }
    let every_byte: Vec<u8> = (0..=255).collect();
    client.put(b"bytes/\x00\xff", every_byte).await.unwrap();
    client.put("empty", "").await.unwrap();
    client.put("large", "0123456789abcdef".repeat(2048)).await.unwrap();
    client.put("gone", "soon").await.unwrap();
    client.delete("gone").await.unwrap();
    client.put("again", "first life").await.unwrap();
    client.delete("again").await.unwrap();
    client.put("again", "second life").await.unwrap();
    let together =
        Txn::new().when(Compare::exists("again")).then(Op::put("txn/1", "one")).then(Op::put("txn/2", "two"));
    assert!(client.txn(together).await.unwrap().succeeded);

    client.grant_lease(DAY).id(LeaseId(7001)).await.unwrap();
    client.put("leased/1", "one").lease(LeaseId(7001)).await.unwrap();
    client.put("leased/2", "two").lease(LeaseId(7001)).await.unwrap();
    client.grant_lease(DAY).id(LeaseId(7002)).await.unwrap();
    client.put("leased/3", "revoked").lease(LeaseId(7002)).await.unwrap();
    client.revoke_lease(LeaseId(7002)).await.unwrap();
    client.put("timed", "for a day").ttl(DAY).await.unwrap();
    // The second renewal is the leader's own affair.
    for _ in 0..2 {
        client.renew_lease(LeaseId(7001)).await.unwrap();
    }

    let direct = node.direct(wait::TIMEOUT);
    let register = direct.timed(v1::SessionRegisterRequest { ttl_ms: HOUR_MS });
    assert_eq!(direct.session().register(register).await.unwrap().into_inner().session, SESSION);
    direct.kv().put(direct.timed(once(1, "once"))).await.unwrap();

    client.compact(OLDEST).await.unwrap();
    count_until_snapshot(node).await;

    direct.kv().put(direct.timed(once(2, "after the snapshot"))).await.unwrap();
    client.delete_range(KeyRange::prefix("txn/")).await.unwrap();
    client.put("last", "word").await.unwrap();
}

/// Adds two users who can log in. So that [`describe`] needs no login, they are only rehearsed.
pub(crate) async fn add_users(node: &Node) {
    let client = client(node);
    let role = |user: &str, role: &str| Change::GiveRole(v1::UserRole { user: user.to_owned(), role: role.to_owned() });
    let user = |(name, password): (&str, &str)| {
        let password = Some(v1::Password { form: Some(Form::Text(password.to_owned())) });
        Change::AddUser(v1::UserPassword { user: name.to_owned(), password, keep_old: false })
    };
    let range = Some(v1::KeyRange { start: "config/".into(), end: "config0".into() });
    let grant = Some(v1::Grant { range, read: true, write: false });
    for change in [
        user(USERS[0]),
        role(USERS[0].0, "root"),
        user(USERS[1]),
        Change::AddRole("readers".to_owned()),
        Change::Grant(v1::RoleGrant { role: "readers".to_owned(), grant }),
        role(USERS[1].0, "readers"),
        Change::SetMode(v1::AccessMode::Rehearsal.into()),
    ] {
        client.change_access(change).await.unwrap();
    }
}

/// Writes enough for a snapshot, and waits for it. The revisions are the same each time.
pub(crate) async fn count_until_snapshot(node: &Node) {
    let client = client(node);
    let purged_before = node.metric("d_engine_raft_purged_index").await.unwrap();
    for count in 1..=45 {
        client.put("counter", count.to_string()).await.unwrap();
    }
    node.until_metric("d_engine_raft_purged_index", |purged| purged > purged_before).await;
}

/// A write that is applied once, however often it is sent.
fn once(sequence: u64, value: &'static str) -> v1::PutRequest {
    let call = v1::SessionCall { session: SESSION, sequence, acknowledged_through: 0 };
    v1::PutRequest { key: "once".into(), value: value.into(), session: Some(call), ..v1::PutRequest::default() }
}

/// Everything a client can learn of the store: keys, past, leases, and what sessions remember.
pub(crate) async fn describe(node: &Node) -> String {
    let client = client(node);
    let mut text = String::new();
    let now = client.range(KeyRange::all()).await.unwrap();
    writeln!(text, "at revision {}", now.header.revision).unwrap();
    for kv in &now.kvs {
        writeln!(text, "  {}", key_value(kv)).unwrap();
    }

    text.push_str("the past\n");
    match client.get("config/a").revision(Revision(OLDEST.get() - 1)).await {
        Ok(found) => writeln!(text, "  before: {found:?}"),
        Err(error) => writeln!(text, "  before: {:?}, back to {:?}", error.kind(), error.revision()),
    }
    .unwrap();
    if let Ok(then) = client.range(KeyRange::all()).revision(Revision(12)).await {
        let keys: Vec<_> = then.kvs.iter().map(|kv| escaped(&kv.key)).collect();
        writeln!(text, "  at revision 12: {}", keys.join(" ")).unwrap();
        text.push_str(&changes(&client, now.header.revision).await);
    }

    text.push_str("leases\n");
    for lease in client.leases().all().await.unwrap() {
        let found = client.lease_time_to_live(lease.lease).keys().await.unwrap();
        let keys: Vec<_> = found.keys.iter().map(|key| escaped(key)).collect();
        assert!(found.remaining > found.ttl / 2 && found.remaining <= found.ttl, "{found:?}");
        writeln!(text, "  {} of {:?} with {}", lease.lease, found.ttl, keys.join(" ")).unwrap();
    }

    text.push_str("repeated under the session\n");
    let direct = node.direct(wait::TIMEOUT);
    for (sequence, value) in [(1, "once"), (2, "after the snapshot"), (2, "something else")] {
        let answer = direct.kv().put(direct.timed(once(sequence, value))).await;
        let answer = match answer.map(tonic::Response::into_inner) {
            Ok(answer) => format!("written at revision {}", answer.header.unwrap().revision),
            Err(status) => format!("{:?}", DetailedStatus::from_status(&status).unwrap().code().unwrap()),
        };
        writeln!(text, "  {sequence}, {value}: {answer}").unwrap();
    }
    text.push_str(&users(node).await);
    text.push_str(&kept_changes(&client).await);
    assert_eq!(client.get("last").await.unwrap().header.revision, now.header.revision, "looking changed something");
    text
}

/// The history rules with their changes; nothing if there are none, or the node is of a release without them.
async fn kept_changes(client: &Client) -> String {
    let mut text = String::new();
    for rule in client.history_rules().await.map(|response| response.rules).unwrap_or_default() {
        writeln!(text, "history of {} for {:?} after {}", escaped(&rule.prefix), rule.retention, rule.begin.revision)
            .unwrap();
        for change in client.history_prefix(rule.prefix).await.unwrap().changes {
            let [new, previous] = [&change.kv, &change.previous].map(|kv| kv.as_ref().map(key_value));
            writeln!(text, "  {}: {new:?} after {previous:?}, has a time: {}", change.revision, change.time.is_some())
                .unwrap();
        }
    }
    text
}

/// Users and roles, and who of them can log in; nothing if there are none.
async fn users(node: &Node) -> String {
    let access = client(node).access(None).await.unwrap();
    if access.users.is_empty() {
        return String::new();
    }
    let mut text = format!("users: {:?}\n", access.mode());
    for user in &access.users {
        writeln!(text, "  {} with {}", user.name, user.roles.join(" ")).unwrap();
    }
    for role in &access.roles {
        writeln!(text, "  {}: {:?}", role.name, role.grants).unwrap();
    }
    let mut logins = AccessClient::connect(format!("http://{}", node.address)).await.unwrap();
    for (user, password) in USERS {
        let login = v1::LoginRequest { user: user.to_owned(), password: password.to_owned() };
        logins.login(login).await.unwrap();
        writeln!(text, "  {user} logs in").unwrap();
    }
    text
}

/// Every change that is left, up to `last`.
async fn changes(client: &Client, last: Revision) -> String {
    let mut text = String::new();
    let mut watch = client.watch_range(KeyRange::all()).from(OLDEST).previous().await.unwrap();
    while watch.cursor() < last {
        for event in watch.next().await.unwrap().unwrap().events.iter() {
            let previous =
                event.previous().map_or_else(|| "nothing".to_owned(), |kv| format!("version {}", kv.version));
            match event {
                WatchEvent::Put { kv, .. } => writeln!(text, "  put {} after {previous}", key_value(kv)),
                WatchEvent::Delete { key, revision, .. } => {
                    writeln!(text, "  deleted {} at {revision} after {previous}", escaped(key))
                }
            }
            .unwrap();
        }
    }
    text
}

fn key_value(kv: &KeyValue) -> String {
    let value = match kv.value.len() {
        0..=64 => escaped(&kv.value),
        length => format!("({length} bytes, {:08x})", crc32c::crc32c(&kv.value)),
    };
    let lease = kv.lease.map_or_else(String::new, |lease| format!(" lease {lease}"));
    let (key, created, changed, version) = (escaped(&kv.key), kv.create_revision, kv.mod_revision, kv.version);
    format!("{key} = {value} [{created} {changed} {version}]{lease}")
}

fn escaped(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
