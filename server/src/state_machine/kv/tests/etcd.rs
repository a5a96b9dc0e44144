//! Plans (etcd transactions) are checked before they write, and are atomic. Their responses are compared with etcd's in
//! `tests/integration/etcd`.

use bytes::Bytes;
use d_engine_proto::v1::plan_check::Target;
use d_engine_proto::v1::{
    self, command::Command, command_reply::Reply, plan_result::Result as Outcome, plan_step::Step,
};
use d_engine_proto::{ErrorCode, Revision};

use super::{apply, apply_at, contents, decode, key_range};
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX};
use crate::state_machine::kv::Store;

fn put(key: &'static str, value: impl Into<Bytes>) -> Step {
    Step::Put(v1::PlanPut { key: key.into(), value: value.into(), ..Default::default() })
}

fn plan(steps: Vec<Step>) -> v1::Plan {
    v1::Plan { then: steps.into_iter().map(|step| v1::PlanStep { step: Some(step) }).collect(), ..Default::default() }
}

/// Adds the condition that the key does not exist.
fn if_absent(key: &[u8], plan: v1::Plan) -> v1::Plan {
    let range = Some(key_range(key, &[key, b"\0"].concat()));
    let check = v1::PlanCheck { range, target: Some(Target::Version(0)), ..Default::default() };
    v1::Plan { checks: vec![check], ..plan }
}

#[test]
fn the_first_plan_uses_up_a_revision_and_leaves_nothing_else() {
    let mut store = Store::default();
    assert_eq!(apply(&mut store, Command::Plan(v1::Plan::default())).revision, 1);
    assert_eq!(apply(&mut store, Command::Plan(v1::Plan::default())).revision, 1);
    assert!(contents(&store).is_empty() && store.state().uses_etcd_commands);
    assert_eq!(apply(&mut store, Command::Plan(plan(vec![put("k", "1")]))).revision, 2);
}

#[test]
fn a_nested_plan_compares_against_the_state_before_the_outer_plan() {
    let mut store = Store::default();
    let nested = Step::Plan(if_absent(b"a", plan(vec![put("b", "2")])));
    let reply = apply(&mut store, Command::Plan(plan(vec![put("a", "1"), nested])));
    let Some(Reply::Plan(reply)) = reply.reply else { panic!("{reply:?}") };
    let Some(Outcome::Plan(nested)) = &reply.results[1].result else { panic!("{reply:?}") };
    assert!(nested.succeeded, "the key was absent, whatever was put since");
    assert_eq!((contents(&store).len(), store.revision()), (2, Revision(2)));
}

#[test]
fn a_refused_plan_changes_nothing() {
    let mut store = Store::default();
    apply(&mut store, Command::Plan(plan(vec![put("large", vec![b'v'; 1 << 20])])));
    let before = (contents(&store), store.revision());
    let unleased = Step::Put(v1::PlanPut { key: "b".into(), lease: 7, ..Default::default() });
    let unkept = Step::Put(v1::PlanPut { key: "b".into(), keep_value: true, ..Default::default() });
    let future = Step::Select(v1::Selection { range: Some(key_range(b"", b"")), revision: 9, ..Default::default() });
    let read = Step::Select(v1::Selection { range: Some(key_range(b"", b"")), ..Default::default() });
    let too_much = vec![read; usize::try_from(PLAN_ANSWER_BYTES_MAX >> 20).unwrap() + 1];
    for (steps, code) in [
        (vec![unleased], ErrorCode::LeaseNotFound),
        (vec![unkept], ErrorCode::FailedPrecondition),
        (vec![future], ErrorCode::FutureRevision),
        (too_much, ErrorCode::InvalidArgument),
    ] {
        let steps = [vec![put("a", "1")], steps].concat();
        match apply(&mut store, Command::Plan(plan(steps))).reply {
            Some(Reply::Error(error)) => assert_eq!(i64::from(error.code), i64::from(code.number())),
            other => panic!("{other:?}"),
        }
        assert_eq!((contents(&store), store.revision()), before);
    }
}

#[test]
fn history_is_forgotten_once() {
    let mut store = Store::default();
    apply(&mut store, Command::Plan(plan(vec![put("k", "1")])));
    let mut forget = || apply(&mut store, Command::Forget(v1::Forget { before: 2, raise: false })).reply;
    assert!(matches!(forget(), Some(Reply::Compact(v1::CompactResponse { compacted_revision: 2, .. }))));
    assert!(matches!(forget(), Some(Reply::Error(_))));
}

#[test]
fn a_store_goes_on_from_a_greater_revision_without_a_history() {
    let mut store = Store::default();
    apply(&mut store, Command::Plan(plan(vec![put("k", "1")])));
    let mut raise = |before| apply(&mut store, Command::Forget(v1::Forget { before, raise: true }));
    let raised = raise(1000);
    assert_eq!(raised.revision, 1000);
    assert!(matches!(raised.reply, Some(Reply::Compact(v1::CompactResponse { compacted_revision: 1000, .. }))));
    assert_eq!(raise(999).revision, 1000, "it never goes back");
    assert!(matches!(raise(u64::MAX).reply, Some(Reply::Error(_))), "no revision would be left");
    assert_eq!(apply(&mut store, Command::Plan(plan(vec![put("l", "2")]))).revision, 1001);
    assert_eq!((contents(&store).len(), store.state().uses_etcd_commands), (2, true));
}

/// Every member, and every replay of a stored log, must reject the same plans.
#[test]
fn keys_that_are_only_counted_use_up_the_budget_of_their_entry() {
    let mut store = Store::default();
    let put = |key: u32| Step::Put(v1::PlanPut { key: key.to_string().into(), ..Default::default() });
    apply(&mut store, Command::Plan(plan((0..3000).map(put).collect())));
    let first =
        |end: &[u8]| Step::Select(v1::Selection { range: Some(key_range(b"0", end)), limit: 1, ..Default::default() });
    let fitting = usize::try_from(PLAN_KEYS_MAX / 3000).unwrap();
    for (ranges, is_rejected) in [(fitting, false), (fitting + 1, true)] {
        let plans = [vec![first(b""); ranges], vec![first(b"1")]].map(|steps| Command::Plan(plan(steps)).into());
        for reply in decode(&apply_at(&mut store, 10, &plans).answers) {
            assert_eq!(matches!(reply.reply, Some(Reply::Error(_))), is_rejected);
        }
    }
}
