//! Random requests through etcd's API, which any member serves. Each is drawn in the form that it has in the log.

use d_engine_model::access::{Need, needs, one};
use d_engine_model::etcd::{read_plan, select};
use d_engine_proto::etcdserverpb::{self as etcd, watch_request::RequestUnion};
use d_engine_proto::v1::{
    self, command::Command, command_reply::Reply, plan_check::Target, plan_result, plan_step::Step,
};
use d_engine_tests::checkers::reference::{Change, View};
use d_engine_tests::checkers::watched::Delivery;
use d_engine_tests::cluster::direct::DirectNode;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::etcd_messages::{native, plan_reply, range_request, revision_of, selected, txn_request};
use super::random;
use super::users::{Caller, etcd_decision};
use super::watches::Cursor;
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::permissions::{Attempt, Decision};
use crate::oracle::{Oracle, expect};
use crate::settings::one_in;
use crate::{clock, trace};

/// The storage format of a store that a client of etcd has deleted from.
const FORMAT_FOR_ETCD: u32 = 4;

struct Connection<'a> {
    cluster: &'a Cluster,
    node: &'a DirectNode,
    caller: Caller,
}

pub(crate) async fn request(turn: Turn) {
    let (cluster, node) = (turn.cluster, &turn.victim.direct);
    let connection = Connection { cluster, node, caller: Caller::draw(cluster, node).await };
    let _ = match fastrand::u8(..8) {
        0 => connection.delete().await,
        1 => timeout(turn.remaining(), connection.watch()).await.unwrap_or(Ok(())),
        2 | 3 => connection.range().await,
        4 => connection.read_txn().await,
        _ => join_all((0..fastrand::u8(1..4)).map(|_| connection.write_txn())).await.into_iter().collect(),
    };
}

impl Connection<'_> {
    fn request<T>(&self, message: T) -> Request<T> {
        self.caller.sign(self.node.timed(message))
    }

    async fn txn(&self, plan: &v1::Plan) -> Result<(u64, v1::PlanReply), Status> {
        let attempt = Attempt::begin(self.cluster, self.caller.user);
        let result = self.node.etcd().txn(self.request(txn_request(plan))).await;
        attempt.end(&needs(&Command::Plan(plan.clone())), etcd_decision(&result, Decision::Served));
        let response = result?.into_inner();
        let (revision, mut reply) = (revision_of(response.header), plan_reply(response));
        self.cluster.check(|oracle| take_past_reads(oracle, plan, &mut reply));
        Ok((revision, reply))
    }

    async fn write_txn(&self) -> Result<(), Status> {
        let (cluster, mut plan, sent) = (self.cluster, draw_plan(self.cluster, true, 0), clock::elapsed());
        // It reaches the log because it may write.
        plan.then.insert(fastrand::usize(..=plan.then.len()), v1::PlanStep { step: Some(draw_put(cluster)) });
        let command = Command::Plan(plan.clone());
        cluster.oracle.borrow_mut().requests.note_sent(&command);
        let (revision, reply) = self.txn(&plan).await.inspect_err(|status| {
            // etcd also has this code for missing credentials, and promises no outcome then.
            let has_users = cluster.ledger.borrow().has_authentication;
            if status.code() == Code::NotFound || status.code() == Code::InvalidArgument && !has_users {
                cluster.check(|oracle| oracle.requests.check_not_applied(&command));
            }
        })?;
        trace::count("etcd transaction checked");
        let reply = v1::CommandReply { revision, reply: Some(Reply::Plan(reply)) };
        cluster.check(|oracle| oracle.requests.check_reply(&command, sent, &reply));
        Ok(())
    }

    async fn read_txn(&self) -> Result<(), Status> {
        let (plan, least) = (draw_plan(self.cluster, false, 0), self.cluster.oracle.borrow().state().revision);
        let (revision, reply) = self.txn(&plan).await?;
        self.cluster.check(|oracle| {
            let revision = revision.max(least);
            expect(&plan, &Some(reply), &read_plan(&oracle.at(revision)?.unwrap_or_default(), revision, &plan))
        });
        Ok(())
    }

    async fn delete(&self) -> Result<(), Status> {
        let (cluster, range) = (self.cluster, v1::KeyRange::from(random::key_range()));
        let request =
            etcd::DeleteRangeRequest { key: range.start.clone(), range_end: range.end.clone(), prev_kv: true };
        let response = self.node.etcd().delete_range(self.request(request)).await?.into_inner();
        cluster.ledger.borrow_mut().require_format(FORMAT_FOR_ETCD);
        let (revision, all) =
            (revision_of(response.header), v1::Selection { range: Some(range), ..Default::default() });
        cluster.check(|oracle| {
            let keys_at = |revision| Ok::<_, String>(select(&oracle.at(revision)?.unwrap_or_default(), &all).kvs);
            let deleted = response.prev_kvs.into_iter().map(native).collect();
            expect(
                "the keys that etcd's API has deleted",
                &deleted,
                &keys_at(revision - u64::from(response.deleted > 0))?,
            )?;
            expect("the keys that it has left", &keys_at(revision)?, &Vec::new())
        });
        Ok(())
    }

    async fn range(&self) -> Result<(), Status> {
        let (cluster, selection, serializable) = (self.cluster, draw_selection(self.cluster), one_in(4));
        let (began, attempt) = (clock::elapsed(), Attempt::begin(cluster, self.caller.user));
        let least = if serializable { 0 } else { cluster.oracle.borrow().state().revision };
        let request = etcd::RangeRequest { serializable, ..range_request(&selection) };
        let result = self.node.etcd().range(self.request(request)).await;
        let is_current = selection.revision == 0 && !serializable;
        let decision = etcd_decision(&result, if is_current { Decision::Served } else { Decision::ServedLocally });
        attempt.end(&[Need::Read(selection.range.clone().unwrap_or_default())], decision);
        let response = result?.into_inner();
        if is_current {
            cluster.check_quorum(began);
        }
        cluster.check(|oracle| {
            let revision =
                if selection.revision == 0 { revision_of(response.header).max(least) } else { selection.revision };
            let Some(keys) = oracle.at(revision)? else { return Ok(()) };
            expect(&selection, &selected(response), &select(&keys, &selection))
        });
        Ok(())
    }

    async fn watch(&self) -> Result<(), Status> {
        let (cluster, drawn) = (self.cluster, Cursor::draw(self.cluster));
        let mut cursor = Cursor { view: View { keys_only: false, ..drawn.view }, ..drawn };
        let View { range, no_puts, no_deletes, previous, .. } = &cursor.view;
        let filters = [(*no_puts, 0), (*no_deletes, 1)].into_iter().filter_map(|(is_set, it)| is_set.then_some(it));
        let create = etcd::WatchCreateRequest {
            key: range.start().clone(),
            range_end: range.end().clone(),
            start_revision: cursor.revision.cast_signed() + 1,
            filters: filters.collect(),
            prev_kv: *previous,
            ..Default::default()
        };
        let request = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = self.caller.sign(Request::new(stream::iter([request]).chain(stream::pending())));
        let mut responses =
            etcd::watch_client::WatchClient::new(self.node.channel()).watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await? {
            let change = |event: etcd::Event| {
                let is_put = event.r#type() == etcd::event::EventType::Put;
                let (kv, before) = (native(event.kv.unwrap_or_default()), event.prev_kv.map(|kv| native(kv).into()));
                Change { revision: kv.mod_revision, key: kv.key.clone(), after: is_put.then(|| kv.into()), before }
            };
            let changes: Vec<_> = response.events.into_iter().map(change).collect();
            if let Some(through) = changes.last().map(|change| change.revision) {
                cursor.advance(cluster, self.caller.user, Delivery { through, changes });
            }
        }
        Ok(())
    }
}

/// Checks the reads of past revisions, and empties them, as they are in the log.
fn take_past_reads(oracle: &Oracle, plan: &v1::Plan, reply: &mut v1::PlanReply) -> Result<(), String> {
    let steps = if reply.succeeded { &plan.then } else { &plan.otherwise };
    for (step, result) in steps.iter().zip(&mut reply.results) {
        match (&step.step, &mut result.result) {
            (Some(Step::Plan(nested)), Some(plan_result::Result::Plan(reply))) => {
                take_past_reads(oracle, nested, reply)?;
            }
            (Some(Step::Select(selection)), Some(plan_result::Result::Select(found))) if selection.revision != 0 => {
                let keys = oracle.at(selection.revision)?.unwrap_or_default();
                expect(selection, &std::mem::take(found), &select(&keys, selection))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// etcd rejects some of them, because they may write a key twice.
fn draw_plan(cluster: &Cluster, writes: bool, depth: u32) -> v1::Plan {
    let step = |_| match fastrand::u8(..6) {
        0 if writes => draw_put(cluster),
        1 if writes => Step::Delete(v1::PlanDeletion {
            range: Some(if one_in(3) { random::key_range().into() } else { one(&random::key()) }),
            return_previous: fastrand::bool(),
        }),
        2 if depth < 2 => Step::Plan(draw_plan(cluster, writes, depth + 1)),
        _ => Step::Select(draw_selection(cluster)),
    };
    let steps = || (0..fastrand::usize(1..3)).map(step).map(|step| v1::PlanStep { step: Some(step) }).collect();
    v1::Plan {
        checks: (0..fastrand::usize(..3)).map(|_| draw_check(cluster)).collect(),
        then: steps(),
        otherwise: steps(),
    }
}

fn draw_put(cluster: &Cluster) -> Step {
    let (key, keep_lease) = (random::key(), one_in(4));
    let keep_value = key == random::UNREGISTERED_KEY && fastrand::bool();
    let value = if keep_value { bytes::Bytes::new() } else { random::value(cluster) };
    let lease = if keep_lease { 0 } else { random::lease_or_none(cluster) };
    Step::Put(v1::PlanPut { key, value, lease, return_previous: fastrand::bool(), keep_value, keep_lease })
}

fn draw_check(cluster: &Cluster) -> v1::PlanCheck {
    use v1::compare::Target as Native;
    let v1::Compare { key, relation, target } = random::compare(cluster);
    let range = if one_in(3) { random::key_range().into() } else { one(&key) };
    let target = target.map(|target| match target {
        Native::Value(value) => Target::Value(value),
        Native::Version(number) => Target::Version(number.cast_signed()),
        Native::CreateRevision(number) => Target::CreateRevision(number.cast_signed()),
        Native::ModRevision(number) => Target::ModRevision(number.cast_signed()),
        Native::Lease(number) => Target::Lease(number.cast_signed()),
    });
    v1::PlanCheck { range: Some(range), relation, target }
}

fn draw_selection(cluster: &Cluster) -> v1::Selection {
    let revision = |chance| if one_in(chance) { random::revision(cluster) } else { 0 };
    let bound = || revision(6).cast_signed();
    v1::Selection {
        range: Some(random::key_range().into()),
        revision: revision(4),
        order: if fastrand::bool() { 0 } else { fastrand::i32(1..5) },
        descending: one_in(3),
        limit: fastrand::u64(..4),
        keys_only: one_in(5),
        count_only: one_in(8),
        mod_revision_min: bound(),
        mod_revision_max: bound(),
        create_revision_min: bound(),
        create_revision_max: bound(),
    }
}
