use super::*;
use crate::types::MemberRole;

fn address(text: &str) -> Address {
    Address::parse(text).unwrap()
}

fn leader(id: u32, term: u64) -> Leader {
    Leader {
        id: NodeId(id),
        term: Term(term),
        client_address: format!("n{id}:9081"),
        application_address: String::new(),
    }
}

fn member(id: u32) -> Member {
    Member {
        id: NodeId(id),
        role: MemberRole::Voter,
        peer_address: format!("n{id}:9081"),
        client_address: format!("n{id}:9081"),
        application_address: String::new(),
        promotable: false,
    }
}

fn header(cluster_id: u64, epoch: u64, node_id: u32) -> v1::ResponseHeader {
    v1::ResponseHeader { cluster_id, epoch, node_id, revision: 1, term: 1 }
}

struct Fixture {
    topology: Topology,
    rng: fastrand::Rng,
    now: Instant,
}

impl Fixture {
    fn three_members() -> Self {
        let mut topology = Topology::new(vec![address("n1:9081")], false, RouteCache::default());
        topology.set_members([member(1), member(2), member(3)]);
        Self { topology, rng: fastrand::Rng::with_seed(11), now: Instant::now() }
    }

    fn pick(&mut self, served_by: ServedBy, tried: &[Address]) -> Pick {
        self.topology.pick(served_by, tried, self.now, &mut self.rng)
    }
}

#[test]
fn endpoints_are_host_and_port_and_nothing_else() {
    for good in
        ["127.0.0.1:9081", "http://node-1.example:1/", "https://node-1.example:1", "[::1]:9081", " localhost:65535 "]
    {
        assert!(Address::parse(good).is_ok(), "{good}");
    }
    assert_eq!(address("http://n1:9081/").as_str(), "n1:9081");
    for bad in [
        "",
        "n1",
        "n1:",
        "n1:0",
        ":9081",
        "n1:70000",
        "ftp://n1:9081",
        "n1:9081/path",
        "u@n1:9081",
        "a b:1",
        "1=n1:9081",
    ] {
        assert!(Address::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_hint_counts_only_when_its_term_is_newer() {
    let mut f = Fixture::three_members();
    assert!(f.topology.record_leader_hint(leader(2, 5), f.now));
    for stale in [leader(1, 4), leader(1, 5), leader(2, 5), leader(3, 0)] {
        assert!(!f.topology.record_leader_hint(stale.clone(), f.now), "{stale:?}");
    }
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(address("n2:9081")));
    assert!(f.topology.record_leader_hint(leader(3, 6), f.now));
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(address("n3:9081")));
    assert_eq!(f.topology.leader_changes(), 1);
}

#[test]
fn the_leader_is_elsewhere_once_another_one_is_known() {
    let mut f = Fixture::three_members();
    let second = address("n2:9081");
    f.topology.record_leader_hint(leader(2, 5), f.now);
    assert!(!f.topology.leads_elsewhere(&second));
    f.topology.record_not_leader(&second, f.now);
    assert!(!f.topology.leads_elsewhere(&second), "nobody is known to lead");
    f.topology.record_leader_hint(leader(3, 6), f.now);
    assert!(f.topology.leads_elsewhere(&second));
}

#[test]
fn a_leader_that_denies_leading_is_not_asked_again_on_old_hearsay() {
    let mut f = Fixture::three_members();
    f.topology.record_leader_hint(leader(2, 5), f.now);
    f.topology.record_not_leader(&address("n3:9081"), f.now);
    assert!(f.topology.leader().is_some(), "a follower that denies leading changes nothing");
    f.topology.record_not_leader(&address("n2:9081"), f.now);
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Wait(None));
    assert!(!f.topology.record_leader_hint(leader(2, 5), f.now), "a follower still believes in it");
    assert!(!f.topology.record_leader_hint(leader(1, 4), f.now + NOT_LEADER_HOLDOFF), "an older term never counts");
    assert!(
        f.topology.record_leader_hint(leader(2, 5), f.now + NOT_LEADER_HOLDOFF),
        "it may have found its quorum again"
    );
}

#[test]
fn a_failed_address_is_backed_off_and_then_asked_again() {
    let mut f = Fixture::three_members();
    f.topology.record_leader_hint(leader(2, 5), f.now);
    f.topology.record_failure(&address("n2:9081"), Problem::text("refused"), f.now, &mut f.rng);
    let Pick::Wait(Some(until)) = f.pick(ServedBy::Leader, &[]) else { panic!("a leader that failed was picked") };
    assert!(until > f.now);
    for _ in 0..20 {
        assert_ne!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n2:9081")));
        assert_ne!(f.pick(ServedBy::PreferLeader, &[]), Pick::Node(address("n2:9081")));
    }
    f.now = until;
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(address("n2:9081")));
}

/// A leader that fails is often dead. If all calls asked the other nodes then, they would hinder the election.
#[test]
fn one_call_after_the_other_tries_nodes_that_may_forward_to_an_unreachable_leader() {
    let mut f = Fixture::three_members();
    let (n1, n2, n3) = (address("n1:9081"), address("n2:9081"), address("n3:9081"));
    f.topology.record_leader_hint(leader(2, 5), f.now);
    f.topology.record_failure(&n2, Problem::text("refused"), f.now, &mut f.rng);
    let waits = |pick: Pick| matches!(pick, Pick::Wait(Some(_)));
    assert!(waits(f.pick(ServedBy::Leader, &[])), "the others may be as unreachable: none has answered");
    for (node, id) in [(&n1, 1), (&n3, 3)] {
        f.topology.record_answer(node, &header(7, 0, id), Duration::from_millis(id.into())).unwrap();
    }
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(n1.clone()));
    assert!(waits(f.pick(ServedBy::Leader, &[])), "a second call tries it, too");
    f.topology.record_not_leader(&n1, f.now);
    f.now += FORWARD_PROBE_GAP;
    assert_eq!(f.pick(ServedBy::Leader, &[n1]), Pick::Node(n3.clone()));
    assert!(!f.topology.leader_is_usable() && !f.topology.leader_is_forwarded_to());
    assert!(f.topology.record_forwarded(&n3) && !f.topology.record_forwarded(&n3));
    assert!(f.topology.leader_is_usable() && f.topology.leader_is_forwarded_to());
    for _ in 0..3 {
        assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(n3.clone()), "all may follow");
    }
    assert!(f.topology.route_to(&n3, None).forwards(ServedBy::Leader));
    f.topology.record_answer(&n2, &header(7, 0, 2), Duration::from_millis(9)).unwrap();
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(n2.clone()), "the direct way is open again");
    assert!(!f.topology.leader_is_forwarded_to());
    assert!(!f.topology.route_to(&n2, None).forwards(ServedBy::Leader));
}

#[test]
fn a_client_with_fixed_endpoints_uses_no_others_and_has_everything_forwarded() {
    let mut f = Fixture::three_members();
    let gateway = address("gateway:1");
    f.topology = Topology::new(vec![gateway.clone()], true, RouteCache::default());
    f.topology.record_answer(&gateway, &header(7, 0, 1), Duration::from_millis(1)).unwrap();
    f.topology.set_members([member(1), member(2), member(3)]);
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Wait(None), "no leader is known");
    for leads in [2, 1] {
        f.topology.record_leader_hint(leader(leads, 7 - u64::from(leads)), f.now);
        for served_by in [ServedBy::Leader, ServedBy::PreferLeader, ServedBy::Any] {
            assert_eq!(f.pick(served_by, &[]), Pick::Node(gateway.clone()));
        }
        assert!(f.topology.route_to(&gateway, None).forwards(ServedBy::Leader), "it may lead elsewhere next time");
        f.topology.record_forwarded(&gateway);
    }
    assert_eq!(f.topology.addresses(), [gateway]);
}

#[test]
fn backoff_grows_with_failures_in_a_row_and_ends_with_an_answer() {
    let mut f = Fixture::three_members();
    let n2 = address("n2:9081");
    for _ in 0..20 {
        f.topology.record_failure(&n2, Problem::text("refused"), f.now, &mut f.rng);
        let until = f.topology.avoided_until(&n2).unwrap();
        assert!(until - f.now <= Duration::from_millis(1020));
        f.topology.record_failure(&n2, Problem::text("refused"), f.now, &mut f.rng);
        assert_eq!(f.topology.avoided_until(&n2), Some(until), "a failure while avoided must not prolong it");
        f.now = until;
    }
    assert_eq!(f.topology.nodes[&n2].failures, 20);
    f.topology.record_answer(&n2, &header(1, 0, 2), Duration::from_millis(1)).unwrap();
    assert_eq!(f.topology.nodes[&n2].failures, 0);
}

#[test]
fn when_everything_failed_the_first_to_recover_is_waited_for() {
    let mut f = Fixture::three_members();
    for id in 1..=3 {
        f.topology.record_failure(&address(&format!("n{id}:9081")), Problem::text("refused"), f.now, &mut f.rng);
    }
    let Pick::Wait(Some(until)) = f.pick(ServedBy::Any, &[]) else { panic!("nothing was available") };
    f.now = until;
    assert!(matches!(f.pick(ServedBy::Any, &[]), Pick::Node(_)));
}

#[test]
fn eventual_reads_go_to_the_least_loaded_then_nearest_node() {
    let mut f = Fixture::three_members();
    for (id, latency) in [(1, 9), (2, 3), (3, 5)] {
        let from = address(&format!("n{id}:9081"));
        f.topology.record_answer(&from, &header(1, 0, id), Duration::from_millis(latency)).unwrap();
    }
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n2:9081")));
    let n2 = f.topology.route_to(&address("n2:9081"), None);
    n2.stats.begin();
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n3:9081")));
    n2.stats.end();
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n2:9081")));
}

/// Only answers to reads would show that the node has recovered, and it gets no reads.
#[tokio::test(start_paused = true)]
async fn a_node_that_let_a_read_wait_in_vain_is_the_nearest_again_after_a_while() {
    let mut f = Fixture::three_members();
    for id in 1..=3 {
        let from = address(&format!("n{id}:9081"));
        f.topology.record_answer(&from, &header(1, 0, id), Duration::from_millis(id.into())).unwrap();
    }
    let nearest = f.topology.route_to(&address("n1:9081"), None).stats;
    assert!(nearest.penalize(Duration::from_secs(1)));
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n2:9081")));
    nearest.clear_penalty().await;
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n1:9081")));
}

#[test]
fn a_node_that_failed_comes_after_all_others_until_it_answers() {
    let mut f = Fixture::three_members();
    let [n1, n2, n3] = [1, 2, 3].map(|id| address(&format!("n{id}:9081")));
    for (id, from) in [(1, &n1), (2, &n2), (3, &n3)] {
        f.topology.record_answer(from, &header(1, 0, id), Duration::from_millis(id.into())).unwrap();
    }
    f.topology.record_leader_hint(leader(1, 2), f.now);
    assert!(f.topology.leader_is_usable());
    f.topology.record_failure(&n1, Problem::text("no connection"), f.now, &mut f.rng);
    f.now = f.topology.avoided_until(&n1).unwrap();
    assert!(f.topology.has_failed_node() && !f.topology.leader_is_usable());
    for served_by in [ServedBy::Any, ServedBy::PreferLeader] {
        assert_eq!(f.pick(served_by, &[]), Pick::Node(n2.clone()), "{served_by:?}");
        assert_eq!(f.pick(served_by, &[n2.clone(), n3.clone()]), Pick::Node(n1.clone()), "{served_by:?}");
    }
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(n2.clone()), "it may forward");
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(n1.clone()), "nobody else leads");
    f.topology.record_answer(&n1, &header(1, 0, 1), Duration::from_millis(1)).unwrap();
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(n1));
    assert!(!f.topology.has_failed_node() && f.topology.leader_is_usable());
}

#[test]
fn a_repeated_read_prefers_a_node_not_asked_yet() {
    let mut f = Fixture::three_members();
    f.topology.record_leader_hint(leader(1, 2), f.now);
    let mut tried = Vec::new();
    for _ in 0..3 {
        let Pick::Node(next) = f.pick(ServedBy::PreferLeader, &tried) else { panic!("a node is available") };
        assert!(!tried.contains(&next), "{next} twice before all were asked");
        tried.push(next);
    }
    assert!(matches!(f.pick(ServedBy::PreferLeader, &tried), Pick::Node(_)), "all were asked: start over");
}

#[test]
fn a_change_of_cluster_or_epoch_is_refused() {
    let mut f = Fixture::three_members();
    let n1 = address("n1:9081");
    assert_eq!(f.topology.record_answer(&n1, &header(0, 0, 1), Duration::ZERO), Ok(()), "no identity yet");
    assert_eq!(f.topology.record_answer(&n1, &header(7, 1, 1), Duration::ZERO), Ok(()));
    assert!(f.topology.record_answer(&n1, &header(8, 1, 1), Duration::ZERO).is_err());
    assert!(f.topology.record_answer(&n1, &header(7, 2, 1), Duration::ZERO).is_err());
    assert_eq!(f.topology.record_answer(&n1, &header(7, 1, 2), Duration::ZERO), Ok(()));
}

#[test]
fn a_new_member_of_a_restored_cluster_is_not_taken_for_another_cluster() {
    let mut f = Fixture::three_members();
    let (n1, n2) = (address("n1:9081"), address("n2:9081"));
    let without_data = |cluster_id| v1::ResponseHeader { revision: 0, ..header(cluster_id, 0, 2) };
    assert_eq!(f.topology.record_answer(&n2, &without_data(7), Duration::ZERO), Ok(()));
    assert_eq!(f.topology.record_answer(&n1, &header(7, 5, 1), Duration::ZERO), Ok(()), "the new one answered first");
    assert_eq!(f.topology.record_answer(&n2, &without_data(7), Duration::ZERO), Ok(()));
    assert_eq!(f.topology.epoch(), Epoch(5));
    assert!(f.topology.record_answer(&n2, &without_data(8), Duration::ZERO).is_err());
    assert!(
        f.topology.record_answer(&n2, &header(7, 0, 2), Duration::ZERO).is_err(),
        "it has data of before the restore"
    );
}

#[test]
fn a_foreign_leader_takes_its_term_with_it() {
    let mut f = Fixture::three_members();
    assert!(f.topology.record_leader_hint(leader(2, 1000), f.now));
    f.topology.forget_leader_at(&address("n3:9081"));
    assert!(f.topology.leader().is_some(), "it was another node");
    f.topology.forget_leader_at(&address("n2:9081"));
    assert_eq!(f.topology.leader(), None);
    assert!(f.topology.record_leader_hint(leader(1, 5), f.now), "the term of this cluster counts again");
}

#[test]
fn seeds_survive_any_member_list_and_other_addresses_do_not() {
    let mut f = Fixture::three_members();
    f.topology.set_members([member(4)]);
    assert_eq!(f.topology.addresses(), [address("n1:9081"), address("n4:9081")]);
    assert!(!f.topology.knows(&address("n2:9081")));
    f.topology.set_members([]);
    assert_eq!(f.topology.addresses(), [address("n1:9081"), address("n4:9081")], "an empty list is no news");
}

#[test]
fn a_seed_that_is_no_member_is_read_from_only_if_no_member_can_be_asked() {
    let mut f = Fixture::three_members();
    let left = address("n1:9081");
    f.topology.record_answer(&left, &header(7, 0, 1), Duration::from_millis(1)).unwrap();
    f.topology.set_members([member(4), member(5)]);
    for id in [4, 5] {
        let next = address(&format!("n{id}:9081"));
        f.topology.record_answer(&next, &header(7, 0, id), Duration::from_millis(9)).unwrap();
    }
    for id in [4, 5] {
        for tried in [&[][..], &[address("n4:9081"), address("n5:9081")]] {
            assert_ne!(f.pick(ServedBy::Any, tried), Pick::Node(left.clone()), "it may show what was long ago");
        }
        f.topology.record_failure(&address(&format!("n{id}:9081")), Problem::text("refused"), f.now, &mut f.rng);
    }
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(left));
}

#[test]
fn a_leader_that_the_member_list_lacks_is_asked_for_a_newer_one() {
    let mut f = Fixture::three_members();
    let before = f.topology.addresses();
    f.topology.record_leader_hint(leader(3, 5), f.now);
    assert_eq!(f.topology.addresses(), before);
    f.topology.record_leader_hint(leader(4, 6), f.now);
    assert_eq!(f.topology.addresses(), [before, vec![address("n4:9081")]].concat());
    f.topology.set_members([member(4), member(5)]);
    assert_eq!(f.topology.addresses(), [1, 4, 5].map(|id| address(&format!("n{id}:9081"))));
}

#[test]
fn a_seed_that_is_the_leader_by_another_name_stands_in_for_an_unreachable_address() {
    let mut f = Fixture::three_members();
    let mut topology = Topology::new(vec![address("gateway:1")], false, RouteCache::default());
    topology.set_members([member(1)]);
    f.topology = topology;
    f.topology.record_answer(&address("gateway:1"), &header(7, 0, 1), Duration::from_millis(1)).unwrap();
    f.topology.record_leader_hint(leader(1, 3), f.now);
    assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(address("n1:9081")));
    assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("n1:9081")), "one node, one address");
    f.topology.record_failure(&address("n1:9081"), Problem::text("refused"), f.now, &mut f.rng);
    for _ in 0..2 {
        assert_eq!(f.pick(ServedBy::Leader, &[]), Pick::Node(address("gateway:1")));
        assert_eq!(f.pick(ServedBy::Any, &[]), Pick::Node(address("gateway:1")));
        // The address may be asked again, but has not answered.
        f.now = f.topology.avoided_until(&address("n1:9081")).unwrap();
    }
}

/// Whatever has happened, the cache leads a call to a node that the topology would choose.
#[tokio::test]
async fn cached_routes_never_contradict_the_topology() {
    let seed = 20_261_217;
    let mut rng = fastrand::Rng::with_seed(seed);
    let cache = RouteCache::default();
    let mut f = Fixture::three_members();
    f.topology = Topology::new(vec![address("gateway:1")], false, cache.clone());
    let connection = Connection::dangling();
    let (mut term, mut shown) = (1, 0);
    for step in 0..20_000 {
        let id = rng.u32(1..=3);
        let node = address(&if rng.u8(0..4) == 0 { "gateway:1".to_owned() } else { format!("n{id}:9081") });
        match rng.u8(0..13) {
            0 => f.topology.set_members((1..=id).map(member)),
            1 => f.topology.record_failure(&node, Problem::text("refused"), f.now, &mut f.rng),
            2 => f.topology.record_not_leader(&node, f.now),
            3 => f.topology.forget_leader_at(&node),
            4 => {
                term += u64::from(rng.bool());
                f.topology.record_leader_hint(leader(id, term), f.now);
            }
            5 => f.now += Duration::from_millis(rng.u64(0..50)),
            6 | 7 => {
                // The latencies differ, so that there is a single nearest node.
                let latency = Duration::from_micros(rng.u64(1..1_000_000));
                f.topology.record_answer(&node, &header(7, 0, id), latency).unwrap();
            }
            8 => {
                f.topology.record_forwarded(&node);
            }
            _ => f.topology.cache_routes(f.now, |_| Some(Arc::clone(&connection))),
        }
        for served_by in [ServedBy::Leader, ServedBy::PreferLeader, ServedBy::Any] {
            if let Some(route) = cache.get(served_by) {
                shown += 1;
                let (load, picked) = (route.stats.load(), f.pick(served_by, &[]));
                let Pick::Node(picked) = picked else {
                    panic!("seed {seed}, step {step}: {route:?} for {served_by:?}")
                };
                let equal = served_by == ServedBy::Any && f.topology.route_to(&picked, None).stats.load() == load;
                assert!(
                    picked == route.address || equal,
                    "seed {seed}, step {step}: {route:?}, not {picked}, for {served_by:?}"
                );
            }
        }
    }
    assert!(shown > 5_000, "seed {seed}: hardly any was cached: {shown}");
}

#[test]
fn random_hints_never_move_the_leader_to_an_older_term() {
    let seed = 20_260_101;
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut f = Fixture::three_members();
    let mut newest = 0;
    for step in 0..10_000 {
        let before = f.topology.leader().map_or(0, |leader| leader.term.get());
        match rng.u8(0..10) {
            0 => f.topology.record_not_leader(&address(&format!("n{}:9081", rng.u32(1..=3))), f.now),
            1 => f.now += Duration::from_millis(rng.u64(0..200)),
            2 => f.topology.set_members((1..=rng.u32(1..=3)).map(member)),
            _ => drop(
                f.topology
                    .record_leader_hint(leader(rng.u32(1..=3), (newest + rng.u64(0..4)).saturating_sub(2)), f.now),
            ),
        }
        if let Some(known) = f.topology.leader() {
            assert!(known.term.get() >= newest.max(before), "seed {seed}, step {step}: {known:?}, newest {newest}");
            newest = known.term.get();
        }
    }
    assert!(newest > 100, "seed {seed}: the run went nowhere");
}

#[test]
fn another_member_that_responds_at_the_leaders_address_is_asked_to_forward() {
    let Fixture { mut topology, now, .. } = Fixture::three_members();
    let n2 = address("n2:9081");
    topology.record_leader_hint(leader(2, 1), now);
    for (responder, forwards) in [(1, true), (2, false)] {
        topology.record_answer(&n2, &header(7, 0, responder), Duration::ZERO).unwrap();
        assert_eq!(topology.route_to(&n2, None).forwards(ServedBy::Leader), forwards, "node {responder} responds");
    }
}

#[test]
fn an_address_that_the_leader_does_not_have_to_itself_is_asked_to_forward() {
    let Fixture { mut topology, now, .. } = Fixture::three_members();
    topology.record_leader_hint(leader(1, 1), now);
    topology.record_answer(&address("proxy:9081"), &header(7, 1, 1), Duration::ZERO).unwrap();
    assert!(topology.is_leader_address(&address("n1:9081")) && !topology.is_leader_address(&address("proxy:9081")));
    topology.set_members([1, 2, 3].map(|id| Member { id: NodeId(id), ..member(1) }));
    assert!(!topology.is_leader_address(&address("n1:9081")), "all members advertise it");
}

#[test]
fn streams_stay_on_one_node_and_move_only_to_an_address_that_has_answered() {
    let mut fixture = Fixture::three_members();
    let (seed, other) = ([address("n1:9081")], address("n2:9081"));
    assert_eq!(fixture.pick(ServedBy::Sticky, &seed), Pick::Node(seed[0].clone()));
    fixture.topology.record_answer(&seed[0], &header(7, 1, 1), Duration::ZERO).unwrap();
    fixture.topology.record_answer(&other, &header(7, 1, 2), Duration::ZERO).unwrap();
    assert_eq!(fixture.pick(ServedBy::Sticky, &seed), Pick::Node(other.clone()));
    assert!((0..20).all(|_| fixture.pick(ServedBy::Sticky, &[]) == Pick::Node(other.clone())));
}

#[test]
fn streams_return_to_a_member_that_has_restarted() {
    let nodes = [1, 2, 3].map(|id| address(&format!("n{id}:9081")));
    let returned = (0..60).filter(|seed| {
        let mut fixture = Fixture { rng: fastrand::Rng::with_seed(*seed), ..Fixture::three_members() };
        for (id, node) in (1..).zip(&nodes) {
            fixture.topology.record_answer(node, &header(7, 1, id), Duration::ZERO).unwrap();
        }
        fixture.topology.record_failure(&nodes[0], Problem::text("restarting"), fixture.now, &mut fixture.rng);
        fixture.now += Duration::from_secs(10);
        fixture.pick(ServedBy::Sticky, &nodes[1..2]) == Pick::Node(nodes[0].clone())
    });
    assert!((15..=45).contains(&returned.count()));
}
