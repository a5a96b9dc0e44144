//! A whole node: reads within its process, reads from frame to frame, and a client.
//!
//! The node's own threads are not counted: lease reads of a leader and eventual reads are answered on the caller's
//! thread.

use std::hint::black_box;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use d_engine::client::{CancellationToken, Client, ClientBuilder, Consistency, Observer};
use d_engine::prelude::{EmbeddedClient, EmbeddedEngine};
use d_engine::server::engine::Engine;
use d_engine::server::services::instruction_guard;
use d_engine_proto::defaults::CLIENT_CALL_TIMEOUT_MS;
use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::password::Form;
use d_engine_proto::v1::{self, answer};
use d_engine_tests::cluster::{GRPC_PORT, free_loopback};
use d_engine_tests::wait::TIMEOUT;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use prost::Message;
use tokio::runtime::{Builder, Runtime};

use crate::callgrind;
use crate::data::{BATCH, KEYS, Random, key};

const ROUNDS: usize = 16;
/// A client's rounds go over a socket, and the number of reads per round varies.
const CLIENT_ROUNDS: usize = 16;
/// Counted calls have this timeout, because longer ones take another path. The others need longer under callgrind.
const DEFAULT_TIMEOUT: Duration = Duration::from_millis(CLIENT_CALL_TIMEOUT_MS);
/// The limit for a transaction is 128.
const PUTS_PER_TXN: usize = 100;
/// The prefix of a gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

pub(crate) fn count() {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let directory = tempfile::tempdir().expect("a directory");
    let address = format!("{}:{}", free_loopback(1), GRPC_PORT + 1);
    let (data, file) = (directory.path().join("data"), directory.path().join("node.toml"));
    // Under callgrind everything is fifty times as slow, but the lease must not expire.
    let config = format!(
        "[cluster]\nlisten_address = {address:?}\ndb_root_dir = {data:?}\n\
         [network]\ncall_timeout_ms = 60000\n[raft.read_consistency]\nlease_duration_ms = 20000\n"
    );
    std::fs::write(&file, config).expect("a configuration");
    let node = runtime.block_on(async {
        let node = EmbeddedEngine::start_with(&file).await.expect("the engine starts");
        node.wait_ready(TIMEOUT).await.expect("it leads");
        node
    });
    let client = node.client();
    let engine = client.engine().expect("the key-value store");
    let mut random = Random::new();
    runtime.block_on(fill(&engine, &client, &mut random));

    count_embedded(&client, &mut random);
    {
        let _within = runtime.enter();
        count_frames(&engine, &mut random);
    }
    count_client(&address, &mut random);
    drop(engine);
    runtime.block_on(node.stop()).expect("it ends well");
}

async fn fill(engine: &Engine, client: &EmbeddedClient, random: &mut Random) {
    for first in (0..KEYS).step_by(PUTS_PER_TXN) {
        let put = |number| {
            let operation = Some(v1::txn_operation::Operation::Put(random.put(key(number))));
            v1::TxnOperation { operation }
        };
        let then = (first..first + PUTS_PER_TXN).map(put).collect();
        let txn = v1::TxnRequest { then, ..v1::TxnRequest::default() };
        engine.txn(txn, client.deadline()).await.expect("it is written");
    }
}

fn count_embedded(client: &EmbeddedClient, random: &mut Random) {
    let keys = random.keys();
    let eventual = || {
        for key in &keys {
            let found = client.get_eventual(key).now_or_never().expect("it is answered at once");
            assert!(black_box(found.expect("it is answered")).is_some());
        }
    };
    eventual();
    callgrind::count("embedded: eventual get", BATCH, &callgrind::ALONE, eventual);
    let lease = || {
        for key in &keys {
            let found = client.get_lease(key).now_or_never().expect("it is answered at once");
            assert!(black_box(found.expect("it is answered")).is_some());
        }
    };
    lease();
    callgrind::count("embedded: lease get", BATCH, &callgrind::ALONE, lease);
}

fn count_frames(engine: &Engine, random: &mut Random) {
    let arrived = Arc::new(Mutex::new(None));
    let frames = arrived.clone();
    let requests = stream::poll_fn(move |_| match frames.lock().expect("nobody panicked").take() {
        Some(frame) => Poll::Ready(Some(frame)),
        None => Poll::Pending,
    });
    let mut answers = Box::pin(instruction_guard::pipeline(engine.clone(), requests));
    let mut exchange = |frame: &Bytes| {
        *arrived.lock().expect("nobody panicked") = Some(frame.clone());
        match answers.poll_next_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(frame)) => frame,
            _ => panic!("reads were not answered at once"),
        }
    };
    for (name, consistency) in [("eventual", v1::Consistency::Eventual), ("lease", v1::Consistency::Lease)] {
        let requests = frame(&random.gets(consistency));
        check(&exchange(&requests));
        let work = || (0..ROUNDS).for_each(|_| drop(black_box(exchange(&requests))));
        callgrind::count(&format!("node, frame to frame: {name} get"), ROUNDS * BATCH, &callgrind::IN_A_NODE, work);
        check(&exchange(&requests));
    }
}

fn frame(message: &v1::OperationBatch) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.encoded_len()).expect("a message is small"));
    message.encode(&mut frame).expect("a buffer grows");
    frame.freeze()
}

/// Checks that all values are in the frame.
fn check(frame: &Bytes) {
    let answers = v1::AnswerBatch::decode(frame.slice(PREFIX_BYTES..)).expect("answers").answers;
    let found = |answer: &v1::Answer| matches!(&answer.reply, Some(answer::Reply::Get(get)) if get.kv.is_some());
    assert!(answers.len() == BATCH && answers.iter().all(found), "{answers:?}");
}

const USER: &str = "worker";
const PASSWORD: &str = "of a worker";

/// Ignores everything.
struct Nobody;

impl Observer for Nobody {}

/// From the call to the frame in the socket, and back.
fn count_client(address: &str, random: &mut Random) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let connect = |builder: ClientBuilder| {
        let connect = builder.endpoints([address]).call_timeout(TIMEOUT).connect();
        runtime.block_on(connect).expect("a client")
    };
    let client = connect(Client::builder());
    let cancellable = client.cancelled_by(CancellationToken::new());
    let observed = connect(Client::builder().observer(Nobody));
    let user = connect(Client::builder().user(USER).password(PASSWORD));
    let keys = random.keys();
    for (name, client, consistency) in [
        ("eventual get", &client, Consistency::Eventual),
        ("lease get", &client, Consistency::Lease),
        ("lease get that can be cancelled", &cancellable, Consistency::Lease),
        ("lease get that is observed", &observed, Consistency::Lease),
    ] {
        let get = || get_all(&runtime, client, &keys, consistency);
        get();
        let work = || (0..CLIENT_ROUNDS).for_each(|_| get());
        callgrind::count(
            &format!("client, {BATCH} at a time: {name}"),
            CLIENT_ROUNDS * BATCH,
            &callgrind::OVER_A_SOCKET,
            work,
        );
    }
    let value = random.value();
    count_client_puts("put", &runtime, &client, &keys, &value);

    runtime.block_on(switch_users_on(&user));
    runtime.block_on(user.get(&keys[0]).into_future()).expect("it logs in");
    let get = || get_all(&runtime, &user, &keys, Consistency::Lease);
    get();
    let work = || (0..CLIENT_ROUNDS).for_each(|_| get());
    let name = format!("client, {BATCH} at a time: lease get of a user");
    callgrind::count(&name, CLIENT_ROUNDS * BATCH, &callgrind::OVER_A_SOCKET, work);
    count_client_puts("put of a user", &runtime, &user, &keys, &value);
}

fn count_client_puts(name: &str, runtime: &Runtime, client: &Client, keys: &[Bytes], value: &Bytes) {
    let put = || put_all(runtime, client, keys, value);
    put();
    let work = || (0..CLIENT_ROUNDS).for_each(|_| put());
    let name = format!("client, {BATCH} at a time: {name}");
    callgrind::count(&name, CLIENT_ROUNDS * BATCH, &callgrind::OVER_A_SOCKET, work);
}

/// Adds a user who may read and write the keys, and `root`, without whom users cannot be switched on.
async fn switch_users_on(client: &Client) {
    let of = |user: &str| v1::UserPassword {
        user: user.to_owned(),
        password: Some(v1::Password { form: Some(Form::Text(PASSWORD.to_owned())) }),
        keep_old: false,
    };
    let role = |user: &str, role: &str| Change::GiveRole(v1::UserRole { user: user.to_owned(), role: role.to_owned() });
    let range = Some(v1::KeyRange { start: key(0), end: key(KEYS) });
    let grant = Some(v1::Grant { range, read: true, write: true });
    for change in [
        Change::AddUser(of("root")),
        role("root", "root"),
        Change::AddRole("workers".to_owned()),
        Change::Grant(v1::RoleGrant { role: "workers".to_owned(), grant }),
        Change::AddUser(of(USER)),
        role(USER, "workers"),
        Change::SetMode(v1::AccessMode::On.into()),
    ] {
        client.change_access(change).await.expect("it is changed");
    }
}

pub(crate) fn get_all(runtime: &Runtime, client: &Client, keys: &[Bytes], consistency: Consistency) {
    let get = |key| client.get(key).consistency(consistency).timeout(DEFAULT_TIMEOUT).into_future();
    for answer in runtime.block_on(async { join_all(keys.iter().map(get)).await }) {
        assert!(black_box(answer.expect("it is answered")).into_value().is_some());
    }
}

pub(crate) fn put_all(runtime: &Runtime, client: &Client, keys: &[Bytes], value: &Bytes) {
    let put = |key| client.put(key, value).timeout(DEFAULT_TIMEOUT).into_future();
    for answer in runtime.block_on(async { join_all(keys.iter().map(put)).await }) {
        black_box(answer.expect("it is written"));
    }
}
