//! Writes that a member forwards while it applies nothing.

use d_engine_proto::etcd;

use super::behind::{ApplyGate, pause_apply};
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_member_holds_back_the_writes_of_a_busy_connection_only() {
    const WRITES: usize = 8;
    let gate = ApplyGate::default();
    let cluster = Cluster::start_beside(None, 2, &config(), Some((2, &gate))).await;
    let (leader, others) = cluster.roles().await;
    let connect = async || etcd::kv_client::KvClient::connect(format!("http://{}", others[0].address)).await.unwrap();
    let (busy, other) = (connect().await, connect().await);
    let send = |client: &etcd::kv_client::KvClient<_>, key: String, bytes: usize| {
        let put = etcd::PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() };
        let mut client = client.clone();
        tokio::spawn(async move { client.put(put).await })
    };
    let on_leader = || leader.kv.current().revision().get();
    send(&other, "first".into(), 1).await.unwrap().unwrap();
    let before = on_leader();

    let release = pause_apply(&gate);
    let mut writes: Vec<_> = (0..WRITES).map(|n| send(&busy, n.to_string(), 1_000_000)).collect();
    until("one is forwarded", || on_leader() > before).await;
    until("the others wait", || others[0].engine.inner.pacing.waiting_bytes() > (WRITES - 1) * 1_000_000).await;
    writes.push(send(&other, "small".into(), 1));
    until("the small write passes them", || leader.kv.current().value(b"small").is_some()).await;
    assert_eq!(on_leader(), before + 2);

    drop(release);
    for write in writes {
        write.await.unwrap().unwrap();
    }
}
