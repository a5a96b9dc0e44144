//! In a rolling upgrade members of the last release and of this one make up one cluster. The first of three recorded
//! members is elected by the second, brings the third up to date with a snapshot, and finally transfers leadership.
//! Each test has one of them run on the code of today, at the same address in a network of its own, and the others
//! replayed.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use d_engine_client::Revision;
use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Node, Shape, network};
use d_engine_tests::wait;
use prost_reflect::{DynamicMessage, ReflectMessage as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::contents::{SNAPSHOTS_SOON, client};
use super::conversation::{Conversation, Event, Listener};
use super::folder::{Release, run};
use super::replay::{StandIn, ask_again};
use super::schema::Schema;
use super::stored::write_as_etcd;

const MEMBERS: [u32; 3] = [1, 2, 3];
/// While recording the first member campaigns long before the others.
const EAGER: &str = "[raft.read_consistency]\nlease_duration_ms = 500\n";
const LONG_TIMEOUTS: &str = "[raft.read_consistency]\nlease_duration_ms = 500\n\
                       [raft.election]\nelection_timeout_min = 2000\nelection_timeout_max = 2500\n";
/// Later it has the time to be elected at the first attempt, as was recorded, on a busy machine too.
const CALM: &str = "[raft.read_consistency]\nlease_duration_ms = 2000\n";
/// With others that never elect a leader again, it must not lose what it won while the machine is busy.
const STEADY: &str = "[raft.read_consistency]\nlease_duration_ms = 8000\n";
const WRITTEN: [(&str, &str); 3] = [("said/1", "one"), ("said/2", "two"), ("said/3", "three")];

/// Where its peers reach a member.
fn address(id: u32) -> SocketAddr {
    behind(77, id)
}

fn behind(network: u8, id: u32) -> SocketAddr {
    (Ipv4Addr::from_bits(Ipv4Addr::new(127, network, 0, 0).to_bits() + id), 9081).into()
}

fn directory(id: u32) -> String {
    format!("peers/{id}.tar.gz")
}

fn said_to(id: u32) -> String {
    format!("peers/to-{id}.txt")
}

/// Three members at their addresses.
async fn prepared() -> Cluster {
    let mut cluster = Cluster::prepare(Shape::default()).await;
    for id in MEMBERS {
        let node = cluster.node_mut(id);
        node.address = address(id);
        configure(node, CALM);
    }
    cluster
}

fn configure(node: &Node, pace: &str) {
    node.write_config(&MEMBERS.map(|id| (id, address(id))), &format!("{SNAPSHOTS_SOON}{pace}"));
}

pub(crate) async fn record(release: &Release) {
    let mut cluster = prepared().await;
    let mut listeners = Vec::new();
    for id in MEMBERS {
        let node = cluster.node_mut(id);
        node.address = behind(78, id);
        configure(node, if id == 1 { EAGER } else { LONG_TIMEOUTS });
        listeners.push(Listener::start(address(id), node.address).await);
    }
    cluster.start_all().await;
    write(cluster.node(1), "before", "all three").await;
    write_as_etcd(&cluster).await;
    cluster.node_mut(3).kill();
    // So much that the third needs a snapshot.
    for number in 0..90 {
        write(cluster.node(1), "before", &number.to_string()).await;
    }
    // With an entry that no other member has, only the first can be elected by the second.
    cluster.node_mut(2).kill();
    let alone = client(cluster.node(1)).put("before", "the first alone").timeout(Duration::from_secs(1)).await;
    assert!(alone.is_err());
    cluster.node_mut(1).kill();
    for (id, listener) in MEMBERS.into_iter().zip(&listeners) {
        release.pack(&cluster.node(id).data(), &directory(id));
        listener.forget();
    }

    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    assert_eq!(cluster.leader(&[]).await, 1);
    cluster.start_all().await;
    for (key, value) in WRITTEN {
        write(cluster.node(1), key, value).await;
    }
    write_as_etcd(&cluster).await;
    client(cluster.node(1)).raise_revision(Revision(1 << 20)).await.unwrap();
    // The second asks the first what a linearizable read has to wait for.
    let (key, value) = WRITTEN[2];
    let read = cluster.node(2).direct(wait::TIMEOUT).get(key, Consistency::Linearizable, 0).await.unwrap();
    assert_eq!(read.kv.unwrap().value, value);
    let endpoint = cluster.node(1).address.to_string();
    run(Command::new(d_engine()).args(["--endpoints", &endpoint, "check"]));
    run(Command::new(d_engine()).args(["--endpoints", &endpoint, "member", "transfer", "2"]));
    for (id, listener) in MEMBERS.into_iter().zip(listeners) {
        release.write(&said_to(id), among_peers(&listener.conversation()).to_string());
    }
}

async fn write(node: &Node, key: &str, value: &str) {
    client(node).put(key, value).await.unwrap();
}

/// Without what clients said, and without calls that failed, votes that were refused and hashes that were not ready: those
/// depend on the moment.
fn among_peers(conversation: &Conversation) -> Conversation {
    let schema = Schema::today();
    let kept = |call: usize| {
        let path = conversation.path(call);
        path.starts_with("/d_engine.v1.Peer/")
            && conversation.events.iter().any(|(number, event)| match event {
                Event::Answer(bytes) if *number == call => {
                    let answer = schema.answer(path, bytes);
                    match answer.descriptor().name() {
                        "VoteResponse" => answer.has_field_by_name("granted"),
                        "StateHashResponse" => answer.has_field_by_name("hash"),
                        _ => true,
                    }
                }
                _ => false,
            })
    };
    let ended_badly = |event: &Event| matches!(event, Event::Answered { code, .. } if *code != 0);
    let events = conversation.events.iter().filter(|(call, event)| kept(*call) && !ended_badly(event));
    Conversation { at: conversation.at, events: events.cloned().collect() }
}

#[test]
fn a_member_follows_released_leaders() {
    network::inside(async || {
        let release = Release::last();
        for id in [2, 3] {
            let mut cluster = prepared().await;
            let schema = Schema::released();
            // A voter checks that a candidate is the process which answers at its address.
            let mut others = Vec::new();
            for other in MEMBERS.into_iter().filter(|other| *other != id) {
                let hellos = hellos(&asked_by(id, &schema, &Conversation::read(&release, &said_to(other))));
                others.push(StandIn::start(&schema, hellos, address(other)).await.1);
            }
            release.unpack(&directory(id), &cluster.node(id).data());
            cluster.node_mut(id).start();
            wait::until("the member to listen", wait::TIMEOUT, || async {
                TcpStream::connect(address(id)).await.ok().map(drop)
            })
            .await;
            let conversation = Conversation::read(&release, &said_to(id));
            ask_again(&schema, &conversation, address(id)).await;
            for (key, value) in WRITTEN {
                let node = cluster.node(id).direct(wait::TIMEOUT);
                wait::until("what the leader said", wait::TIMEOUT, || async {
                    let found = node.get(key, Consistency::Eventual, 0).await.ok()?;
                    (found.kv?.value == value).then_some(())
                })
                .await;
            }
            stop(others).await;
        }
    });
}

fn hellos(conversation: &Conversation) -> Conversation {
    let events = conversation.events.iter().filter(|(call, _)| conversation.path(*call).ends_with("/Hello"));
    Conversation { at: conversation.at, events: events.cloned().collect() }
}

async fn stop(stand_ins: Vec<JoinHandle<()>>) {
    for stand_in in stand_ins {
        stand_in.abort();
        assert!(stand_in.await.unwrap_err().is_cancelled(), "its address is free for the next one");
    }
}

/// Of what was said to a member, the calls of member `id`.
fn asked_by(id: u32, schema: &Schema, conversation: &Conversation) -> Conversation {
    let from = |call: usize| {
        let ask = conversation.events.iter().find_map(|(number, event)| match event {
            Event::Ask(bytes) if *number == call => Some(schema.ask(conversation.path(call), bytes)),
            _ => None,
        })?;
        let part = |message: &DynamicMessage, field| message.get_field_by_name(field)?.as_message().cloned();
        // A snapshot has a first part that says it.
        let route = part(&part(&ask, "begin").unwrap_or(ask), "route")?;
        route.get_field_by_name("from")?.as_u32()
    };
    let events = conversation.events.iter().filter(|(call, _)| from(*call) == Some(id)).cloned().collect();
    Conversation { at: conversation.at, events }
}

#[test]
fn released_members_follow_a_leader_of_today() {
    network::inside(async || {
        let release = Release::last();
        let schema = Schema::released();
        let mut cluster = prepared().await;
        let mut others = Vec::new();
        for id in [2, 3] {
            let said = asked_by(1, &schema, &Conversation::read(&release, &said_to(id)));
            others.push(StandIn::start(&schema, said, address(id)).await.1);
        }
        release.unpack(&directory(1), &cluster.node(1).data());
        let leader = cluster.node_mut(1);
        configure(leader, STEADY);
        leader.start();
        leader.ready().await;
        for (key, value) in WRITTEN {
            write(leader, key, value).await;
        }
        stop(others).await;
    });
}
