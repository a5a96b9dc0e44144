use d_engine_proto::v1::{self, answer};
use prost::Message;

use super::*;

fn pending(deadline: Instant) -> (Pending, oneshot::Receiver<Reply>) {
    let (slot, reply) = oneshot::channel();
    let begun = deadline - Duration::from_millis(10);
    (Pending { slot, begun, deadline, call_ends: deadline, outlives_attempt: false, cancelled: false }, reply)
}

impl PipelineState {
    /// Queues an operation that takes `bytes` in a message, or as few as possible.
    fn put_in(&mut self, bytes: usize, deadline: Instant) -> oneshot::Receiver<Reply> {
        let of = |value| frame::operation(&v1::PutRequest { value, ..v1::PutRequest::default() }, 0, None, false);
        let around = of(vec![0; bytes].into()).len() - bytes + ENVELOPE_BYTES;
        let (pending, reply) = pending(deadline);
        self.add(of(vec![0; bytes.saturating_sub(around)].into()), pending, deadline);
        reply
    }

    /// The operations of the next message.
    fn send(&mut self, now: Instant) -> Vec<v1::Operation> {
        let mut batch = Batch::default();
        self.take(&mut batch);
        let most = batch.bytes;
        let message = batch.message(now);
        assert!(message.len() <= most, "{} bytes, not {most} at most", message.len());
        v1::OperationBatch::decode(&message[..]).unwrap().operations
    }
}

fn ids(operations: &[v1::Operation]) -> Vec<u64> {
    operations.iter().map(|operation| operation.id).collect()
}

#[test]
fn a_message_takes_what_waits_up_to_its_bytes_and_a_larger_operation_alone() {
    let now = Instant::now();
    let mut state = PipelineState::default();
    let max = usize::try_from(limits::PIPELINE_BATCH_BYTES_MAX).unwrap();
    let half = max / 2;
    for bytes in [half, half, 1, max + 1, 1, 1] {
        drop(state.put_in(bytes, now));
    }
    for expected in [&[1, 2][..], &[3], &[4], &[5, 6], &[]] {
        assert_eq!(ids(&state.send(now)), expected);
    }
    assert_eq!((state.pending.len(), state.queued_bytes), (6, 0));
}

#[test]
fn the_time_that_is_left_travels_and_is_never_none() {
    let now = Instant::now();
    let mut state = PipelineState::default();
    drop(state.put_in(1, now + Duration::from_millis(3)));
    drop(state.put_in(1, now - Duration::from_millis(3)));
    let operations = state.send(now);
    assert_eq!(operations.iter().map(|operation| operation.timeout_us).collect::<Vec<_>>(), [3000, 1]);
}

#[test]
fn expired_operations_report_whether_they_were_sent() {
    let now = Instant::now();
    let soon = now + Duration::from_millis(100);
    let mut state = PipelineState::default();
    drop(state.put_in(1, now));
    drop(state.put_in(1, soon + SUSPECT_AFTER));
    state.send(now);
    drop(state.put_in(1, now));
    drop(state.put_in(1, soon));
    let Sweep { expired, is_overdue } = state.sweep(now);
    let mut sent: Vec<_> = expired.iter().map(|(_, sent)| *sent).collect();
    sent.sort_unstable();
    assert_eq!(sent, [false, true]);
    assert!(!is_overdue);
    assert_eq!(state.sweep_at, Some(soon));
    assert_eq!((state.pending.len(), ids(&state.send(now))), (2, vec![4]));
}

#[test]
fn sent_operations_get_more_time_while_answers_arrive_but_no_more_than_their_call() {
    let begun = Instant::now();
    let deadline = begun + Duration::from_millis(10);
    let mut state = PipelineState::default();
    let _sent = state.put_in(1, deadline);
    state.send(begun);
    let _queued = state.put_in(1, deadline);
    let call_ends = deadline + SUSPECT_AFTER * 3 / 2;
    state.pending.values_mut().for_each(|pending| pending.call_ends = call_ends);

    state.extend_deadlines(begun, deadline);
    let late: Vec<_> = state.sweep(deadline).expired.iter().map(|(_, sent)| *sent).collect();
    assert_eq!(late, [false], "what was not sent has no answer");
    let later = deadline + SUSPECT_AFTER;
    state.extend_deadlines(begun, later);
    assert!(state.sweep(later).expired.is_empty());
    state.extend_deadlines(begun, call_ends);
    assert_eq!(state.sweep(call_ends).expired.len(), 1);
}

#[test]
fn answers_that_arrived_before_an_operation_give_it_no_more_time() {
    let deadline = Instant::now() + Duration::from_millis(10);
    let mut state = PipelineState::default();
    let _sent = state.put_in(1, deadline);
    state.send(deadline);
    state.pending.values_mut().for_each(|pending| pending.call_ends = deadline + SUSPECT_AFTER);
    state.extend_deadlines(deadline - Duration::from_millis(11), deadline);
    assert_eq!(state.sweep(deadline).expired.len(), 1);
}

#[test]
fn an_answer_that_is_overdue_is_noticed_now_and_then() {
    let now = Instant::now();
    let far = now + Duration::from_secs(60);
    let mut state = PipelineState::default();
    let mut pending = pending(far).0;
    pending.begun = now;
    state.add(Vec::new(), pending, far);
    assert!(!state.sweep(now).is_overdue);
    assert_eq!(state.sweep_at, Some(now + SUSPECT_AFTER));
    assert!(state.sweep(now + SUSPECT_AFTER).is_overdue);
    assert_eq!(state.sweep_at, Some(now + SUSPECT_AFTER * 2));
    state.withdraw(1).unwrap();
    assert!(!state.sweep(far).is_overdue);
    assert_eq!(state.sweep_at, None, "an idle pipeline wakes nobody");
}

#[test]
fn an_answer_to_what_was_not_sent_or_not_asked_changes_nothing() {
    let pipeline = Pipeline::default();
    let mut reply = pipeline.state.lock().put_in(1, Instant::now());
    let message = |ids: [u64; 2]| {
        let reply = Some(answer::Reply::Put(v1::PutResponse::default()));
        let answers = ids.map(|id| v1::Answer { id, reply: reply.clone() }).into();
        Bytes::from(v1::AnswerBatch { answers, draining: false }.encode_to_vec())
    };
    assert_eq!(pipeline.deliver(&message([1, 7])), Ok(false));
    assert!(reply.try_recv().is_err());
    pipeline.state.lock().send(Instant::now());
    assert_eq!(pipeline.deliver(&message([1, 1])), Ok(false));
    assert!(matches!(reply.try_recv(), Ok(Reply::Answer(..))));
}

#[test]
fn the_end_of_a_pipeline_tells_what_was_sent_from_what_was_not() {
    let pipeline = Pipeline::default();
    let (mut sent, mut waiting) = {
        let mut state = pipeline.state.lock();
        let sent = state.put_in(1, Instant::now());
        state.send(Instant::now());
        (sent, state.put_in(1, Instant::now()))
    };
    pipeline.fail(&Failure::NotSent(Problem::text("broken")), &Failure::Lost(Problem::text("broken")));
    assert!(matches!(sent.try_recv(), Ok(Reply::Failed(Failure::Lost(_)))));
    assert!(matches!(waiting.try_recv(), Ok(Reply::Failed(Failure::NotSent(_)))));
}

#[test]
fn a_withdrawn_operation_is_never_sent() {
    let now = Instant::now();
    let mut state = PipelineState::default();
    (0..4).for_each(|_| drop(state.put_in(1, now)));
    assert!(state.withdraw(2).is_some() && state.withdraw(2).is_none());
    assert_eq!(ids(&state.send(now)), [1, 3, 4]);
    assert!(state.withdraw(3).is_none(), "it was sent");
    assert_eq!((state.pending.len(), state.queued_bytes), (3, 0));
}
