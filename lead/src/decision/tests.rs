//! Single decisions. `properties` has the guarantees that hold for sequences of them.

use super::*;

const START: i64 = 1_800_000_000;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(START + seconds).unwrap()
}

fn holder(name: &str) -> PodRef {
    PodRef { name: name.to_owned(), uid: format!("uid-of-{name}") }
}

fn replica(name: &str, created: i64, health: Health) -> Replica {
    Replica { id: holder(name), created: at(created), health }
}

fn ready(name: &str, since: i64) -> Replica {
    replica(name, since, Health::Ready { since: at(since) })
}

/// The observed state while `active` has the traffic by the decision 7.
fn observed(active: &str, replicas: Vec<Replica>) -> (Observed, Record) {
    let published = Published { holders: [holder(active)].into(), min_token: 7, max_token: 7 };
    let record = Record { token: 7, holder: Some(holder(active)), phase: Phase::Active, reason: Reason::Chosen };
    (Observed { replicas, claims: Claims::Free, published, announced_token: 0, policy: Policy::default() }, record)
}

fn empty_slices(token: u64) -> Published {
    Published { holders: BTreeSet::new(), min_token: token, max_token: token }
}

/// Makes all decisions that follow, each published at once, and returns the last one.
fn settle(observed: &mut Observed, record: Option<Record>, now: Timestamp) -> (Record, Option<Duration>) {
    let (mut records, again_in) = simulate(observed, record.clone(), now);
    (records.pop().or(record).expect("a first decision"), again_in)
}

#[test]
fn the_old_one_loses_its_endpoint_before_the_next_gets_one() {
    let (mut observed, record) = observed("a", vec![ready("b", 1)]);
    let Step::Record(withdrawn) = decide(&observed, Some(&record), at(9)).step else { panic!("nothing is decided") };
    let expected = Record { token: 8, holder: Some(holder("a")), phase: Phase::Withdrawn, reason: Reason::Gone };
    assert_eq!(withdrawn, expected);

    let withdraw = Step::Publish { token: 8, holder: None };
    assert_eq!(decide(&observed, Some(&withdrawn), at(9)).step, withdraw);
    observed.published = Published { holders: BTreeSet::new(), min_token: 7, max_token: 8 };
    assert_eq!(decide(&observed, Some(&withdrawn), at(9)).step, withdraw, "one slice is still as it was");

    observed.published = empty_slices(8);
    let Step::Record(active) = decide(&observed, Some(&withdrawn), at(9)).step else { panic!("nobody is chosen") };
    assert_eq!((active.token, active.holder, active.phase), (9, Some(holder("b")), Phase::Active));
}

#[test]
fn a_terminating_pod_that_is_still_ready_is_not_chosen_again() {
    let (mut observed, record) = observed("a", vec![replica("a", 0, Health::Terminating), ready("b", 5)]);
    let (last, _) = settle(&mut observed, Some(record), at(9));
    assert_eq!(last.holder, Some(holder("b")));
    observed.replicas.pop();
    assert_eq!(settle(&mut observed, Some(last), at(9)).0.phase, Phase::Withdrawn);
}

#[test]
fn a_pod_that_is_not_ready_for_long_enough_is_checked_again_in_time() {
    let (mut observed, record) = observed("gone", vec![ready("a", 0), ready("b", 2)]);
    observed.policy.min_ready = Duration::from_secs(30);
    let (last, again_in) = settle(&mut observed, Some(record), at(10));
    assert_eq!((last.phase, again_in), (Phase::Withdrawn, Some(Duration::from_secs(20))));
    assert_eq!(settle(&mut observed, Some(last), at(30)).0.holder, Some(holder("a")));
}

#[test]
fn the_fencing_token_grows_with_every_decision() {
    let (mut observed, record) = observed("a", vec![]);
    let mut last = record;
    for (second, name) in ["b", "c", "b", "a", "c"].iter().enumerate() {
        let before = last.token;
        observed.replicas = vec![ready(name, 0)];
        (last, _) = settle(&mut observed, Some(last), at(i64::try_from(second).unwrap()));
        assert!(last.token > before && last.holder == Some(holder(name)));
    }
    // Neither a store that was restored to an older state nor one that was lost makes it smaller.
    let newest = last.token;
    let rolled_back = Record { token: 3, ..last.clone() };
    for known in [Some(rolled_back), None] {
        assert_eq!(settle(&mut observed, known, at(20)).0.token, newest);
    }
    observed.published = Published::default();
    assert!(settle(&mut observed, None, at(20)).0.token > newest, "nothing is left but the time");
}

#[test]
fn the_replica_that_says_it_is_active_gets_the_traffic_and_not_the_oldest() {
    let (mut observed, record) = observed("a", vec![ready("a", 0), ready("b", 5), ready("c", 6)]);
    let claims = |names: &[&str]| Claims::by(names.iter().map(|&name| name.to_owned()));
    observed.claims = claims(&["c"]);
    let (last, _) = settle(&mut observed, Some(record), at(9));
    assert_eq!((&last.holder, last.reason), (&Some(holder("c")), Reason::Claimed));

    // During a switch both may say so for a moment.
    observed.claims = claims(&["b", "c"]);
    assert_eq!(settle(&mut observed, Some(last.clone()), at(9)).0, last);
    observed.claims = claims(&["a", "b"]);
    let (last, _) = settle(&mut observed, Some(last), at(9));
    assert_eq!((last.phase, last.reason), (Phase::Withdrawn, Reason::NotActive));
    observed.claims = claims(&["b"]);
    assert_eq!(settle(&mut observed, Some(last), at(9)).0.holder, Some(holder("b")));
}

#[test]
fn the_active_replica_keeps_the_traffic_while_the_claims_are_unknown() {
    let unready = replica("a", 0, Health::NotReady { since: at(1) });
    for replicas in [vec![ready("a", 0), ready("b", 0)], vec![unready, ready("b", 0)]] {
        let (mut observed, record) = observed("a", replicas);
        observed.claims = Claims::Unknown;
        assert_eq!(settle(&mut observed, Some(record.clone()), at(9)).0, record);
        observed.replicas.remove(0);
        let (last, _) = settle(&mut observed, Some(record), at(9));
        assert_eq!(last.phase, Phase::Withdrawn, "its address may belong to somebody else soon");
    }
}

#[test]
fn a_sticky_service_stays_and_another_follows_its_order() {
    let replicas = || vec![ready("old", 0), ready("middle", 5), ready("new", 8)];
    let (mut sticky, record) = observed("middle", replicas());
    assert_eq!(settle(&mut sticky, Some(record), at(9)).0.token, 7);
    for (first, expected) in [(Strategy::Oldest, "old"), (Strategy::Newest, "new")] {
        let (mut observed, record) = observed("middle", replicas());
        observed.policy = Policy { sticky: false, strategy: first, ..Policy::default() };
        assert_eq!(settle(&mut observed, Some(record), at(9)).0.holder, Some(holder(expected)));
    }
}

#[test]
fn an_unready_one_has_its_time_to_come_back() {
    let unready = replica("a", 0, Health::NotReady { since: at(10) });
    let (mut observed, record) = observed("a", vec![unready, ready("b", 1)]);
    observed.policy.failover_delay = Duration::from_secs(5);
    assert_eq!(settle(&mut observed, Some(record.clone()), at(12)), (record.clone(), Some(Duration::from_secs(3))));
    assert_eq!(settle(&mut observed, Some(record), at(15)).0.holder, Some(holder("b")));
}

#[test]
fn one_that_came_back_in_its_time_keeps_the_traffic_though_the_service_is_not_sticky() {
    let back = replica("a", 0, Health::Ready { since: at(50) });
    let (mut observed, record) = observed("a", vec![back, ready("b", 1)]);
    observed.policy = Policy { sticky: false, min_ready: Duration::from_secs(30), ..Policy::default() };
    assert_eq!(settle(&mut observed, Some(record), at(52)).0.token, 7);
}

/// Readiness times are those of the nodes' clocks.
#[test]
fn a_node_whose_clock_is_ahead_does_not_hold_up_a_change() {
    let hour = 3600;
    let unready = replica("a", 0, Health::NotReady { since: at(hour) });
    let new = replica("b", 1, Health::Ready { since: at(hour) });
    let (mut observed, record) = observed("a", vec![unready, new]);
    observed.policy.failover_delay = Duration::from_secs(5);
    observed.policy.min_ready = Duration::from_secs(30);
    assert_eq!(settle(&mut observed, Some(record), at(10)).0.holder, Some(holder("b")));
    // A clock that is a little ahead does not cut a wait short.
    let (mut observed, record) = self::observed("a", vec![replica("a", 0, Health::NotReady { since: at(12) })]);
    observed.policy.failover_delay = Duration::from_secs(5);
    assert_eq!(settle(&mut observed, Some(record.clone()), at(10)), (record, Some(Duration::from_secs(5))));
}

#[test]
fn an_unready_replica_gets_no_failover_delay_if_another_is_active() {
    let unready = replica("a", 0, Health::NotReady { since: at(10) });
    let (mut observed, record) = observed("a", vec![unready, ready("b", 1)]);
    observed.policy.failover_delay = Duration::from_secs(60);
    observed.claims = Claims::by(["b".to_owned()]);
    assert_eq!(settle(&mut observed, Some(record), at(12)).0.holder, Some(holder("b")));
}

#[test]
fn one_that_does_not_answer_keeps_the_traffic_until_another_says_that_it_is_active() {
    let (mut observed, record) = observed("a", vec![ready("a", 0), ready("b", 1)]);
    let silent = || ["a".to_owned()].into();
    observed.claims = Claims::By { active: BTreeSet::new(), silent: silent() };
    assert_eq!(settle(&mut observed, Some(record.clone()), at(9)).0, record);
    observed.claims = Claims::By { active: ["b".to_owned()].into(), silent: silent() };
    assert_eq!(settle(&mut observed, Some(record), at(9)).0.holder, Some(holder("b")));
}

#[test]
fn a_route_that_is_there_already_is_taken_over_without_a_gap() {
    let (mut observed, _) = observed("b", vec![ready("a", 0), ready("b", 1)]);
    observed.published = Published { holders: [holder("b")].into(), min_token: 0, max_token: 0 };
    let Step::Record(first) = decide(&observed, None, at(9)).step else { panic!("nothing is decided") };
    assert_eq!((first.holder, first.phase, first.reason), (Some(holder("b")), Phase::Active, Reason::Adopted));
    // A pod that was created anew under the same name does not have the traffic.
    observed.replicas[1].id.uid = "another".to_owned();
    let Step::Record(first) = decide(&observed, None, at(9)).step else { panic!("nothing is decided") };
    assert_eq!((first.holder, first.phase), (None, Phase::Withdrawn));
}

#[test]
fn a_record_is_stored_in_the_words_that_the_documentation_names() {
    let record = Record { token: 7, holder: Some(holder("a")), phase: Phase::Withdrawn, reason: Reason::NoAddress };
    let stored = r#"{"token":7,"holder":{"name":"a","uid":"uid-of-a"},"phase":"withdrawn","reason":"noIP"}"#;
    assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    assert_eq!(serde_json::from_str::<Record>(stored).unwrap(), record);
    for reason in [Reason::Begun, Reason::NotReady, Reason::Contradicted] {
        assert_eq!(serde_json::to_value(reason).unwrap(), reason.label());
    }
}

#[test]
fn a_stale_record_does_not_lower_the_token_of_new_slices() {
    let far_ahead = clock_token(at(3600));
    for (announced_token, last_token) in [(0, clock_token(at(8)) + 1000), (far_ahead, far_ahead)] {
        let (observed, stale) = observed("b", vec![ready("a", 0), ready("b", 1)]);
        let mut observed = Observed { published: Published::default(), announced_token, ..observed };
        let (last, _) = settle(&mut observed, Some(stale), at(9));
        assert!(last.token > last_token, "{last:?}");
        assert_eq!(last.holder, Some(holder("b")), "the Service is sticky");
    }
}

#[test]
fn slices_that_need_no_change_stay_whatever_another_store_has_recorded() {
    let (active, record) = observed("a", vec![ready("a", 0)]);
    let empty = Observed { replicas: Vec::new(), published: empty_slices(7), ..active.clone() };
    let records =
        [None, Some(Record { token: 3, ..record.clone() }), Some(Record { phase: Phase::Withdrawn, ..record })];
    for before in [active, empty] {
        for record in &records {
            let mut after = before.clone();
            simulate(&mut after, record.clone(), at(9));
            assert_eq!(after.published, before.published, "{record:?}");
        }
    }
}

#[test]
fn without_a_record_empty_slices_get_a_new_token_first_unless_another_controller_is_faster() {
    let (active, _) = observed("a", vec![ready("a", 0)]);
    let empty = Observed { published: empty_slices(6), ..active.clone() };
    let Step::Record(begun) = decide(&empty, None, at(9)).step else { panic!("nothing is decided") };
    assert_eq!(decide(&empty, Some(&begun), at(9)).step, Step::Publish { token: clock_token(at(9)), holder: None });
    assert_eq!(settle(&mut active.clone(), Some(begun), at(9)).0.token, active.published.max_token);
}
