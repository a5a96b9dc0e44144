//! The binary in place of etcd's: started with etcd's flags, and managed through etcd's member calls.

mod certificates;
mod launchers;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::{Command, Output};

use d_engine_proto::etcd;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{free_loopback, http, network};
use d_engine_tests::faults::dns::{Dns, host_name};
use d_engine_tests::wait::{self, TIMEOUT};
use tempfile::TempDir;
use tokio_stream::StreamExt;

use super::Client;

/// The test's client sends no timeout, and the default is too short for a loaded machine.
const CALL_TIMEOUT: (&str, &str) = ("D_ENGINE__NETWORK__CALL_TIMEOUT_MS", "20000");

/// Members `m1`, `m2` and so on, at a loopback address of their own. Member N has the client port 2370 + N and the peer
/// port 2380 + N.
pub(super) struct Members {
    pub(super) running: BTreeMap<u16, Process>,
    pub(super) host: Ipv4Addr,
    scheme: &'static str,
    pub(super) directory: TempDir,
}

impl Members {
    pub(super) fn new(scheme: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(d_engine(), directory.path().join("etcd")).unwrap();
        Self { running: BTreeMap::new(), host: free_loopback(0), scheme, directory }
    }

    pub(super) fn url(&self, port: u16) -> String {
        format!("{}://{}:{port}", self.scheme, self.host)
    }

    pub(super) fn initial_cluster(&self, members: &[u16]) -> String {
        let list: Vec<_> = members.iter().map(|n| format!("m{n}={}", self.url(2380 + n))).collect();
        format!("--initial-cluster={}", list.join(","))
    }

    /// Kills the member if it runs, and starts it. Later flags override earlier ones.
    pub(super) fn start(&mut self, n: u16, flags: &str) {
        self.running.remove(&n);
        let (client, peer) = (self.url(2370 + n), self.url(2380 + n));
        let line = format!(
            "--name m{n} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
             --strict-reconfig-check=false {flags}"
        );
        let mut command = bound_to_this_thread(&self.directory.path().join("etcd"));
        command.current_dir(&self.directory).args(line.split_whitespace()).envs([CALL_TIMEOUT]);
        let log = self.directory.path().join(format!("m{n}.log"));
        std::fs::write(&log, "").unwrap();
        self.running.insert(n, Process::start(command, &log));
    }

    pub(super) fn wipe(&mut self, n: u16) {
        self.running.remove(&n);
        std::fs::remove_dir_all(self.directory.path().join(format!("m{n}.etcd"))).unwrap();
    }

    pub(super) fn client(&self, n: u16) -> Client {
        Client::new(format!("{}:{}", self.host, 2370 + n))
    }

    pub(super) async fn logs(&self, n: u16, words: &str) {
        wait::until(words, TIMEOUT, || async { self.running[&n].output().contains(words).then_some(()) }).await;
    }

    /// Waits until a member's linearizable list has a member that satisfies `condition`.
    pub(super) async fn lists(&self, n: u16, what: &str, condition: impl Fn(&etcd::Member) -> bool) -> etcd::Member {
        let listed = || async {
            let list = self.client(n).cluster.member_list(etcd::MemberListRequest { linearizable: true }).await.ok()?;
            list.into_inner().members.into_iter().find(&condition)
        };
        wait::until(what, TIMEOUT, listed).await
    }

    /// Adds member `n` through member 1, and retries as kubeadm does.
    pub(super) async fn add(&self, n: u16, is_learner: bool) -> etcd::Member {
        self.add_at(self.url(2380 + n), is_learner).await
    }

    async fn add_at(&self, url: String, is_learner: bool) -> etcd::Member {
        let request = etcd::MemberAddRequest { peer_ur_ls: vec![url], is_learner };
        let added = || async {
            let response = self.client(1).cluster.member_add(request.clone()).await;
            response.err().is_none_or(|error| error.message() == "etcdserver: Peer URLs already exists").then_some(())
        };
        wait::until("the member to be added", TIMEOUT, added).await;
        self.lists(1, "the added member", |member| member.peer_ur_ls == request.peer_ur_ls).await
    }

    /// Waits until a member, which must be a voter by then, has taken over as the leader.
    pub(super) async fn move_leader(&self, target_id: u64) {
        let moved = || async {
            for n in self.running.keys() {
                if self.client(*n).maintenance.move_leader(etcd::MoveLeaderRequest { target_id }).await.is_ok() {
                    return Some(());
                }
            }
            None
        };
        wait::until("the leader to move", TIMEOUT, moved).await;
    }

    pub(super) async fn put(&self, n: u16, request: etcd::PutRequest) -> etcd::PutResponse {
        let put = || async {
            self.client(n).kv.max_decoding_message_size(usize::MAX).put(with_timeout(request.clone())).await.ok()
        };
        wait::until("a put", TIMEOUT, put).await.into_inner()
    }

    pub(super) async fn get(&self, n: u16, key: &'static str) -> Vec<etcd::KeyValue> {
        let request = || etcd::RangeRequest { key: key.into(), ..Default::default() };
        let get = || async {
            self.client(n).kv.max_decoding_message_size(usize::MAX).range(with_timeout(request())).await.ok()
        };
        wait::until("a get", TIMEOUT, get).await.into_inner().kvs
    }

    fn make_certificates(&self, hosts: &str, arguments: &[&str]) {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/tls/make-certificates"));
        command.current_dir(&self.directory).args(arguments).env("HOSTS", hosts).env("PEER_NAME", "");
        let made = command.output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }

    /// Runs `etcdctl` against a port, with the certificate of this name.
    fn etcdctl(&self, port: u16, certificate: &str, arguments: &str) -> Output {
        let line = format!(
            "--endpoints={} --cacert=peer-ca.pem --cert={certificate}.pem --key={certificate}.key {arguments}",
            self.url(port)
        );
        let mut command = Command::new("etcdctl");
        command.current_dir(self.directory.path().join("certificates")).env("ETCDCTL_API", "3");
        command.args(line.split(' ')).output().unwrap()
    }

    /// Repeats a command of `etcdctl` until it prints one of these texts.
    async fn etcdctl_says(&self, certificate: &str, arguments: &str, texts: &[&str]) {
        let said = || async {
            let Output { stdout, stderr, .. } = self.etcdctl(2371, certificate, arguments);
            let printed = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
            texts.iter().any(|text| printed.contains(text)).then_some(())
        };
        wait::until(arguments, TIMEOUT, said).await;
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.running.iter().for_each(|(n, process)| println!("m{n}:\n{}", process.output()));
        }
    }
}

/// A request with time for a large value on a busy machine, and for a retry.
fn with_timeout<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(TIMEOUT / 2);
    request
}

pub(super) fn put(key: &'static str, value: impl Into<bytes::Bytes>) -> etcd::PutRequest {
    etcd::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

#[tokio::test]
async fn members_are_added_then_started_and_promoted() {
    let mut members = Members::new("http");
    members.start(1, &members.initial_cluster(&[1]));
    let voter = members.add(2, false).await;
    assert_eq!((voter.name.as_str(), voter.client_ur_ls.len(), voter.is_learner), ("", 0, false));
    // A voter that has not started costs no quorum.
    members.put(1, put("before", "1")).await;
    members.start(2, &format!("{} --initial-cluster-state=existing", members.initial_cluster(&[1, 2])));
    let started = members.lists(1, "m2 to start", |member| member.name == "m2").await;
    assert_eq!((started.id, started.client_ur_ls), (voter.id, vec![members.url(2372)]));
    members.move_leader(voter.id).await;

    // A node does not join before it is added.
    members.start(3, &format!("{} --initial-cluster-state=existing", members.initial_cluster(&[3, 2, 1])));
    members.logs(3, "this node has no data").await;
    let learner = members.add(3, true).await;
    assert_eq!(members.get(3, "before").await[0].value, "1");
    members.lists(3, "m3 as a learner", |member| member.name == "m3" && member.is_learner).await;
    let promoted = || async {
        let response = members.client(3).cluster.member_promote(etcd::MemberPromoteRequest { id: learner.id }).await;
        response.err().filter(|error| error.message() == "etcdserver: can only promote a learner member")
    };
    wait::until("a second promotion to be rejected", TIMEOUT, promoted).await;

    // After a restart, the ID comes from the data, and the recorded peer address stays without any flag for it.
    members.start(3, "");
    members.move_leader(learner.id).await;
    members.put(3, put("after", "2")).await;
    let restarted = members.lists(1, "m3 as a voter", |member| member.id == learner.id && !member.is_learner).await;
    assert_eq!(restarted.peer_ur_ls, [members.url(2383)]);
}

#[tokio::test]
async fn initial_cluster_moves_a_member_while_another_is_down() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2, 3]);
    for n in 1..=3 {
        members.start(n, &list);
    }
    for n in [1, 3] {
        members.put(n, put("before", "1")).await;
        members.get(n, "before").await;
    }
    for n in [2, 3, 1] {
        members.running.remove(&n).unwrap().stop(TIMEOUT).await;
    }
    let moved = members.url(2389);
    let list = list.replace(&members.url(2383), &moved);
    members.start(1, &list);
    members.start(3, &format!("{list} --listen-peer-urls={moved}"));
    members.lists(1, "the new address", |member| member.peer_ur_ls.contains(&moved)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_updated_member_votes_again_once_it_runs_at_its_new_address() {
    let mut members = Members::new("http");
    let list = members.initial_cluster(&[1, 2]);
    members.start(1, &list);
    members.start(2, &list);
    let id = members.lists(1, "m2", |member| member.name == "m2").await.id;
    let moved = members.url(2389);
    let request = etcd::MemberUpdateRequest { id, peer_ur_ls: vec![moved.clone()] };
    wait::until("the update", TIMEOUT, || async {
        members.client(1).cluster.member_update(request.clone()).await.ok()
    })
    .await;
    // While m2 still runs at its old address, the leader must neither move it back nor promote it.
    wait::pass(std::time::Duration::from_secs(2)).await;
    members.running.remove(&2);
    members.put(1, put("meanwhile", "1")).await;
    assert_eq!(members.lists(1, "m2", |member| member.id == id).await.peer_ur_ls, request.peer_ur_ls);

    members.start(2, &format!("{list} --listen-peer-urls={moved} --initial-advertise-peer-urls={moved}"));
    members.move_leader(id).await;
    assert_eq!(members.get(2, "meanwhile").await[0].value, "1");
}

/// kubeadm's first member lists only itself for good, with the state `new`.
#[tokio::test]
async fn a_member_without_its_data_neither_votes_nor_forms_a_second_cluster() {
    let mut members = Members::new("http");
    let alone = members.initial_cluster(&[1]);
    members.start(1, &alone);
    let id = members.add(2, false).await.id;
    let joining = format!("{} --initial-cluster-state=existing", members.initial_cluster(&[1, 2]));
    members.start(2, &joining);
    members.move_leader(id).await;

    let third = members.add(3, true).await.id;
    let third_flags = format!("{} --initial-cluster-state=existing", members.initial_cluster(&[1, 2, 3]));
    members.start(3, &third_flags);
    members.lists(3, "m3 to start", |member| member.id == third && member.name == "m3").await;
    members.wipe(3);
    members.start(3, &third_flags);
    members.logs(3, "must not vote without its data").await;

    members.wipe(1);
    // It listens for one and a half election timeouts, and m2 may stall.
    members.start(1, &format!("{alone} --election-timeout=50000"));
    members.logs(1, "must not vote without its data").await;
    assert!(!members.running.get_mut(&1).unwrap().exit(TIMEOUT).await.success());
    // It remembers that, although no member calls it any more.
    members.running.remove(&2);
    members.start(1, &alone);
    members.logs(1, "waits for a member of its existing cluster").await;
    members.logs(1, "FORMER_MEMBER and restart").await;
}

#[test]
fn a_ca_that_clients_and_peers_share_is_found_however_its_files_are_written() {
    let members = Members::new("https");
    members.make_certificates(&members.host.to_string(), &["node", "member"]);
    let directory = members.directory.path().join("certificates");
    let read = |name: &str| std::fs::read_to_string(directory.join(format!("{name}.pem"))).unwrap();
    let new_ca = |arguments: &str| {
        let line = format!("req -x509 -new -out new.pem {arguments}");
        let made = Command::new("openssl").current_dir(&directory).args(line.split(' ')).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        read("new")
    };
    let warns = |clients: String, more: &str| {
        std::fs::write(directory.join("clients.pem"), clients).unwrap();
        let (client, peer) = (members.url(2371), members.url(2381));
        let line = format!(
            "etcd --check-config --listen-client-urls={client} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --cert-file=member.pem --key-file=member.key \
             --trusted-ca-file=clients.pem --peer-cert-file=member.pem --peer-key-file=member.key \
             --peer-trusted-ca-file=peer-ca.pem {more}"
        );
        let checked = Command::new(d_engine()).current_dir(&directory).args(line.split_whitespace()).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
        String::from_utf8_lossy(&[checked.stdout, checked.stderr].concat()).contains("have the same CA")
    };
    assert!(warns(read("peer-ca"), ""));
    assert!(warns(read("peer-ca") + "\n", ""), "a copy with another line");
    assert!(warns(read("client-ca") + &read("peer-ca"), ""), "a bundle");
    assert!(warns(read("peer-ca"), "--peer-cert-allowed-cn=,"), "a list without names");
    assert!(warns(new_ca("-subj /CN=peer-ca -key peer-ca.key"), ""), "a renewed certificate");
    assert!(
        warns(new_ca("-subj /CN=sub -key client-ca.key -CA peer-ca.pem -CAkey peer-ca.key"), ""),
        "an intermediate"
    );
    assert!(!warns(read("peer-ca"), "--peer-cert-allowed-cn=member"));
    assert!(!warns(read("client-ca"), ""));
    assert!(!warns(new_ca("-subj /CN=peer-ca -key client-ca.key"), ""), "another CA with the same name");
}

/// As with kubeadm, one CA issues all certificates.
#[tokio::test]
async fn a_client_is_no_peer_and_a_peer_is_not_root() {
    let mut members = Members::new("https");
    members.make_certificates("", &["ca"]);
    let file = |name: &str| members.directory.path().join("certificates").join(name);
    for extension in ["pem", "key"] {
        std::fs::copy(file(&format!("peer-ca.{extension}")), file(&format!("client-ca.{extension}"))).unwrap();
    }
    members.make_certificates(&members.host.to_string(), &["node", "member"]);
    members.make_certificates(&members.host.to_string(), &["node", "unlisted"]);
    members.make_certificates("192.0.2.1", &["node", "elsewhere"]);
    members.make_certificates("", &["client", "root"]);
    for n in [1, 2] {
        let files = |prefix: &str| {
            format!(
                "--{prefix}cert-file=certificates/member.pem --{prefix}key-file=certificates/member.key \
                 --{prefix}trusted-ca-file=certificates/peer-ca.pem --{prefix}client-cert-auth"
            )
        };
        let more = format!(
            "--peer-cert-allowed-cn=member,elsewhere,root --listen-metrics-urls=http://{}:239{n}",
            members.host
        );
        members.start(n, &format!("{} {} {} {more}", members.initial_cluster(&[1, 2]), files(""), files("peer-")));
    }
    let ready =
        || async { http::get((members.host, 2392).into(), "/readyz").await.ok().filter(|(code, _)| *code == 200) };
    wait::until("m2 to be ready", TIMEOUT, ready).await;
    members.etcdctl_says("root", "member list", &[&format!("m2, {}, {}", members.url(2382), members.url(2372))]).await;

    members.etcdctl_says("root", "user add root:secret", &["created", "already exists"]).await;
    members.etcdctl_says("root", "role add root", &["created", "already exists"]).await;
    members.etcdctl_says("root", "user grant-role root root", &["granted"]).await;
    members.etcdctl_says("root", "auth enable", &["Enabled"]).await;
    members.etcdctl_says("root", "put key value", &["OK"]).await;
    members.etcdctl_says("member", "put key value", &["permission denied", "user name not found"]).await;

    for (certificate, reason) in [
        ("root", "not a server certificate"),
        ("unlisted", "peer.allowed_common_names"),
        ("elsewhere", "from which it connects"),
    ] {
        let rejected = || async {
            assert!(!members.etcdctl(2381, certificate, "--command-timeout=500ms get key").status.success());
            members.running[&1].output().contains(reason).then_some(())
        };
        wait::until(reason, TIMEOUT, rejected).await;
    }
}

/// The first member does not list the second one, whose certificate has only a host name.
#[test]
fn peer_port_recognises_a_member_that_joined_later_while_dns_is_down() {
    network::inside(|| async {
        let (dns, mut members) = (Dns::mount(), Members::new("http"));
        members.host = Ipv4Addr::LOCALHOST;
        let (ip, url) = (members.host, |n: u16| format!("https://{}:238{n}", host_name(n.into())));
        dns.publish([1, 2, 3].map(|id| (id, ip.into())));
        members.make_certificates("", &["ca"]);
        for n in [1, 2, 3] {
            members.make_certificates(&host_name(n), &["node", &format!("m{n}")]);
        }
        let flags = |n: u16, cluster: &str| {
            format!(
                "--listen-peer-urls=https://{ip}:238{n} --initial-advertise-peer-urls={} --initial-cluster={cluster} \
                 --peer-cert-file=certificates/m{n}.pem --peer-key-file=certificates/m{n}.key \
                 --peer-trusted-ca-file=certificates/peer-ca.pem",
                url(n)
            )
        };
        let first = flags(1, &format!("m1={}", url(1)));
        let second = flags(2, &format!("m1={},m2={} --initial-cluster-state=existing", url(1), url(2)));
        members.start(1, &first);
        let id = members.add_at(url(2), false).await.id;
        members.start(2, &second);
        members.move_leader(id).await;
        for n in [1, 2] {
            let file = members.directory.path().join(format!("m{n}.etcd/member/d-engine/PEER_ADDRESSES"));
            let saved = || async { std::fs::read_to_string(&file).ok().filter(|saved| saved.lines().count() == 2) };
            wait::until("the addresses to be saved", TIMEOUT, saved).await;
        }

        dns.withdraw();
        members.start(1, &first);
        members.start(2, &second);
        members.move_leader(id).await;
        members.put(2, put("key", "value")).await;

        // The address alone makes no peer.
        members.scheme = "https";
        let rejected = || async {
            let get = "--insecure-skip-tls-verify --command-timeout=500ms get key";
            assert!(!members.etcdctl(2381, "m3", get).status.success());
            members.running[&1].output().contains("from which it connects").then_some(())
        };
        wait::until("a certificate for another name to be rejected", TIMEOUT, rejected).await;
    });
}

#[tokio::test]
async fn a_request_of_almost_ten_mebibytes_is_replicated_and_survives_a_restart() {
    let mut members = Members::new("http");
    let flags = format!("{} --max-request-bytes=10485760 --election-timeout=4000", members.initial_cluster(&[1, 2]));
    members.start(1, &flags);
    members.start(2, &flags);
    let value = bytes::Bytes::from(vec![b'v'; (10 << 20) - 100]);
    members.put(2, put("large", value.clone())).await;
    members.start(1, &flags);
    assert!(members.get(1, "large").await[0].value == value);
    let replaced = members.put(1, etcd::PutRequest { prev_kv: true, ..put("large", "small") }).await.prev_kv.unwrap();
    // The second, if the put had to be retried.
    assert!(replaced.value == value || replaced.value == "small");
    let error = members.client(1).kv.put(put("large", vec![0; 10 << 20])).await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: request is too large");
}

#[tokio::test]
async fn transaction_limit_progress_interval_and_retained_revisions_apply() {
    let mut members = Members::new("http");
    // The flag for the mode `revision` would also keep five minutes of history.
    let mut command = bound_to_this_thread(&d_engine());
    command.current_dir(&members.directory).arg("etcd").envs([
        ("ETCD_LISTEN_CLIENT_URLS", members.url(2371).as_str()),
        ("ETCD_LISTEN_PEER_URLS", members.url(2381).as_str()),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", members.url(2381).as_str()),
        CALL_TIMEOUT,
        ("ETCD_MAX_TXN_OPS", "2"),
        ("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "100ms"),
        ("ETCD_AUTO_COMPACTION_RETENTION", "1s"),
        ("D_ENGINE__RAFT__STATE_MACHINE__HISTORY__RETAINED_REVISIONS", "2"),
    ]);
    members.running.insert(1, Process::start(command, &members.directory.path().join("m1.log")));
    members.logs(1, "ready to serve client requests").await;
    let mut revision = 0;
    for _ in 0..5 {
        revision = members.put(1, put("key", "value")).await.header.unwrap().revision;
    }
    let Client { mut kv, mut watch, .. } = members.client(1);
    let compare = vec![etcd::Compare { key: "key".into(), ..Default::default() }; 3];
    let error = kv.txn(etcd::TxnRequest { compare, ..Default::default() }).await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: too many operations in txn request");

    let create = etcd::WatchCreateRequest { key: "idle".into(), progress_notify: true, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(etcd::watch_request::RequestUnion::CreateRequest(create)) };
    let responses =
        watch.watch(tokio_stream::iter([request]).chain(tokio_stream::pending())).await.unwrap().into_inner();
    let notifications = tokio::time::timeout(TIMEOUT, responses.skip(1).take(3).collect::<Vec<_>>()).await.unwrap();
    assert!(notifications.iter().flatten().filter(|response| response.events.is_empty()).count() == 3);

    let at = |revision| etcd::RangeRequest { key: "key".into(), revision, serializable: true, ..Default::default() };
    let compacted = || async {
        members.client(1).kv.range(at(revision - 3)).await.err().filter(|error| error.message().contains("compacted"))
    };
    wait::until("the compaction", TIMEOUT, compacted).await;
    kv.range(at(revision - 2)).await.unwrap();
}
