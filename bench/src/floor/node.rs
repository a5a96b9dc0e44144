//! A process that does only what every durable, replicated put needs.
//!
//! A follower writes what it receives, syncs it, and acknowledges it. The leader serves clients: it makes one entry of
//! all operations that are waiting, sends it to the followers, writes and syncs it like them, and answers once one of
//! them has acknowledged it. No process remembers a key, and none could take over.

use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc as threads;
use std::thread;

use clap::Args;
use d_engine_proto::v1::answer::Reply;
use d_engine_proto::v1::cluster_server::{Cluster, ClusterServer};
use d_engine_proto::v1::operation::Request;
use d_engine_proto::v1::pipeline_server::{Pipeline, PipelineServer};
use d_engine_proto::v1::{self, MemberRole};
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Response, Status, Streaming};

/// The size of the log file, which is overwritten from the beginning when it is full.
const LOG_BYTES: usize = 256 << 20;
/// Messages that wait for the log, or to be sent to a client.
const QUEUE: usize = 1024;

/// One of the processes; says its address on standard output.
#[derive(Args)]
pub(crate) struct Node {
    /// Where its log is
    #[arg(long)]
    directory: PathBuf,
    /// Of the leader: where the others are
    #[arg(long)]
    follower: Vec<SocketAddr>,
}

/// Runs until it is killed.
pub(crate) async fn run(node: &Node) {
    let log = Log::create(&node.directory);
    if node.follower.is_empty() {
        follow(log);
    } else {
        lead(log, &node.follower).await;
    }
}

/// A file whose blocks are all allocated already, like a log that is prepared ahead.
struct Log {
    file: File,
    at: usize,
}

impl Log {
    fn create(directory: &Path) -> Self {
        let mut file = File::create(directory.join("log")).expect("the log can be made");
        file.write_all(&vec![0; LOG_BYTES]).and_then(|()| file.sync_all()).expect("the log can be written");
        Self { file, at: 0 }
    }

    fn append(&mut self, entry: &[u8]) {
        if self.at + entry.len() > LOG_BYTES {
            self.at = 0;
        }
        let written = self.file.write_all_at(entry, self.at as u64);
        written.and_then(|()| self.file.sync_data()).expect("the log can be written");
        self.at += entry.len();
    }
}

fn follow(mut log: Log) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    println!("{}", listener.local_addr().expect("an address"));
    let (mut leader, _) = listener.accept().expect("the leader connects");
    leader.set_nodelay(true).expect("a connection");
    let mut entries = BufReader::new(leader.try_clone().expect("a connection can be shared"));
    let mut length = [0; 4];
    while entries.read_exact(&mut length).is_ok() {
        let mut entry = vec![0; u32::from_be_bytes(length) as usize];
        entries.read_exact(&mut entry).expect("the leader sends all of it");
        log.append(&entry);
        leader.write_all(&[1]).expect("the leader is there");
    }
}

async fn lead(log: Log, followers: &[SocketAddr]) {
    let connect = |follower| {
        let connection = TcpStream::connect(follower).expect("the follower listens");
        connection.set_nodelay(true).expect("a connection");
        connection
    };
    let followers = followers.iter().map(connect).collect();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = incoming.local_addr().expect("an address").to_string();
    println!("{address}");
    let members = members(address);
    let (to_log, waiting) = mpsc::channel(QUEUE);
    let leader = Leader { members: members.clone(), to_log };
    thread::spawn(move || commit(log, followers, waiting, &members));
    let server =
        Server::builder().add_service(PipelineServer::new(leader.clone())).add_service(ClusterServer::new(leader));
    server.serve_with_incoming(incoming.with_nodelay(Some(true))).await.expect("it serves");
}

type Answers = Result<v1::AnswerBatch, Status>;

/// The puts of one message, or the request for the member list.
struct Waiting {
    operations: v1::OperationBatch,
    answers: mpsc::Sender<Answers>,
}

/// Makes entries of the waiting messages, one after the other.
fn commit(
    mut log: Log,
    mut followers: Vec<TcpStream>,
    mut waiting: mpsc::Receiver<Waiting>,
    members: &v1::MembersResponse,
) {
    let (synced, by_followers) = threads::sync_channel(QUEUE);
    for (number, follower) in followers.iter().enumerate() {
        let (synced, follower) = (synced.clone(), follower.try_clone().expect("a connection can be shared"));
        thread::spawn(move || {
            for _ in BufReader::new(follower).bytes() {
                synced.send(number).expect("the log counts them");
            }
        });
    }
    let mut synced = vec![0; followers.len()];
    let (mut entries, mut revision) = (0, 0);
    while let Some(first) = waiting.blocking_recv() {
        let mut together = vec![first];
        together.extend(std::iter::from_fn(|| waiting.try_recv().ok()));
        let mut entry = vec![0; 4];
        together.iter().for_each(|one| one.operations.encode(&mut entry).expect("a vector grows"));
        let length = u32::try_from(entry.len() - 4).expect("callers are few");
        entry[..4].copy_from_slice(&length.to_be_bytes());
        followers.iter_mut().for_each(|follower| follower.write_all(&entry).expect("the follower is there"));
        log.append(&entry);
        entries += 1;
        while synced.iter().all(|synced| *synced < entries) {
            synced[by_followers.recv().expect("a follower is there")] += 1;
        }
        for Waiting { operations, answers } in together {
            let answer = |operation: v1::Operation| {
                revision += 1;
                let reply = match operation.request {
                    Some(Request::Members(_)) => Reply::Members(members.clone()),
                    _ => Reply::Put(v1::PutResponse { header: Some(header(revision)), ..v1::PutResponse::default() }),
                };
                v1::Answer { id: operation.id, reply: Some(reply) }
            };
            let answers_now = operations.operations.into_iter().map(answer).collect();
            let batch = v1::AnswerBatch { answers: answers_now, draining: false };
            // A client that is gone needs no answer.
            let _ = answers.blocking_send(Ok(batch));
        }
    }
}

fn header(revision: u64) -> v1::ResponseHeader {
    v1::ResponseHeader { cluster_id: 1, epoch: 0, revision, node_id: 1, term: 1 }
}

/// The member list, which a client needs before its first put.
fn members(address: String) -> v1::MembersResponse {
    let leader = v1::LeaderHint { node_id: 1, client_address: address.clone(), term: 1, ..v1::LeaderHint::default() };
    let role = MemberRole::Voter.into();
    let member = v1::Member { id: 1, role, client_address: address, ..v1::Member::default() };
    v1::MembersResponse { header: Some(header(0)), members: vec![member], leader: Some(leader), unix_time_ms: None }
}

#[derive(Clone)]
struct Leader {
    members: v1::MembersResponse,
    to_log: mpsc::Sender<Waiting>,
}

#[tonic::async_trait]
impl Pipeline for Leader {
    type ExchangeStream = BoxStream<'static, Answers>;

    async fn exchange(
        &self,
        request: tonic::Request<Streaming<v1::OperationBatch>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let (answers, queue) = mpsc::channel(QUEUE);
        let (mut batches, to_log) = (request.into_inner(), self.to_log.clone());
        tokio::spawn(async move {
            while let Ok(Some(operations)) = batches.message().await {
                let waiting = Waiting { operations, answers: answers.clone() };
                // The receiver exists as long as the log.
                let _ = to_log.send(waiting).await;
            }
        });
        Ok(Response::new(stream::unfold(queue, |mut queue| async { Some((queue.recv().await?, queue)) }).boxed()))
    }
}

#[tonic::async_trait]
impl Cluster for Leader {
    async fn members(&self, _: tonic::Request<v1::MembersRequest>) -> Result<Response<v1::MembersResponse>, Status> {
        Ok(Response::new(self.members.clone()))
    }

    async fn status(&self, _: tonic::Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        Err(Status::unimplemented("it only takes puts"))
    }

    async fn change_member(
        &self,
        _: tonic::Request<v1::ChangeMemberRequest>,
    ) -> Result<Response<v1::ChangeMemberResponse>, Status> {
        Err(Status::unimplemented("it only takes puts"))
    }

    async fn transfer_leadership(
        &self,
        _: tonic::Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        Err(Status::unimplemented("it only takes puts"))
    }
}
