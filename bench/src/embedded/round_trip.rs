//! A linearizable get beside the least that it can take: a round trip to the other processes.
//!
//! An empty call makes this round trip: it reads a missing key from another process' memory. It is a message on an open
//! gRPC stream, like the messages by which the members confirm the leader before a linearizable get is answered. The
//! leader asks all of them at once and uses the first answers, so that is measured, too: where the processes share
//! their cores, it takes longer than to ask one. Calls and gets take turns, so that changes in the speed of the machine
//! affect both.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine::prelude::EmbeddedClient;
use d_engine_bench::callers::{key, latencies, micros};
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::pipeline_client::PipelineClient;
use d_engine_proto::v1::{self, Consistency};
use futures_util::future::{join_all, select_all};
use futures_util::stream;
use tokio::sync::mpsc;
use tonic::Streaming;

use super::KEYS;
use super::group::Group;

/// Medians.
pub(super) struct Measurement {
    ask_one_us: u64,
    ask_all_us: u64,
    get_us: u64,
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ask_one_us, ask_all_us, get_us } = self;
        let times = |others: &u64| *get_us as f64 / *others as f64;
        write!(
            f,
            "a linearizable get takes {get_us} µs: {:.2} times the round trip of an empty request to one other process \
             ({ask_one_us} µs), and {:.2} times the first response to a request to all others ({ask_all_us} µs)",
            times(ask_one_us),
            times(ask_all_us)
        )
    }
}

/// Measures with one caller, on the leader.
pub(super) async fn measure(group: &Group, duration: Duration) -> Measurement {
    let (client, own) = (group.leader().client(), group.leader().node_id());
    let members = client.engine().expect("the key-value store").members().members;
    let others = members.into_iter().filter(|member| member.id != own).map(|member| member.peer_address).collect();
    // On tokio's threads, like everything that it is compared with.
    tokio::spawn(take_turns(client, others, duration)).await.expect("it does not panic")
}

async fn take_turns(client: Arc<EmbeddedClient>, others: Vec<String>, duration: Duration) -> Measurement {
    let mut others: Vec<Other> = join_all(others.into_iter().map(Other::connect)).await;
    let (mut ask_one, mut ask_all, mut gets) = (latencies(), latencies(), latencies());
    let end = Instant::now() + duration;
    while Instant::now() < end {
        let began = Instant::now();
        others[0].call().await;
        ask_one.saturating_record(micros(began.elapsed()));

        let began = Instant::now();
        let ((), _, rest) = select_all(others.iter_mut().map(|other| Box::pin(other.call()))).await;
        ask_all.saturating_record(micros(began.elapsed()));
        join_all(rest).await;

        let key = key(fastrand::u64(..KEYS));
        let began = Instant::now();
        client.get_linearizable(key).await.expect("the others confirm that it leads");
        gets.saturating_record(micros(began.elapsed()));
    }
    let [ask_one_us, ask_all_us, get_us] = [ask_one, ask_all, gets].map(|times| times.value_at_quantile(0.5));
    Measurement { ask_one_us, ask_all_us, get_us }
}

/// An open stream to another process.
struct Other {
    calls: mpsc::Sender<v1::OperationBatch>,
    answers: Streaming<v1::AnswerBatch>,
}

impl Other {
    async fn connect(address: String) -> Self {
        let (calls, queue) = mpsc::channel(1);
        let queue = stream::unfold(queue, |mut queue| async { Some((queue.recv().await?, queue)) });
        let mut client = PipelineClient::connect(format!("http://{address}")).await.expect("the other process listens");
        let answers = client.exchange(queue).await.expect("it serves clients").into_inner();
        Self { calls, answers }
    }

    async fn call(&mut self) {
        self.calls.send(empty_call()).await.expect("the stream is open");
        let answer = self.answers.message().await.expect("the stream is open").expect("an answer");
        assert!(matches!(answer.answers[..], [v1::Answer { reply: Some(Reply::Get(_)), .. }]), "{answer:?}");
    }
}

fn empty_call() -> v1::OperationBatch {
    let read = v1::ReadOptions { consistency: Consistency::Eventual.into(), ..v1::ReadOptions::default() };
    let get = v1::GetRequest { key: key(KEYS), read: Some(read) };
    let operation = v1::Operation { id: 1, request: Some(Request::Get(get)), ..v1::Operation::default() };
    v1::OperationBatch { operations: vec![operation] }
}
