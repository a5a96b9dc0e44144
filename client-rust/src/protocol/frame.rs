//! The messages of the pipeline. Callers encode their own operations and decode their own answers; the pipeline's task
//! only reads the ids.
//!
//! On the wire these are `v1::OperationBatch` and `v1::AnswerBatch`.

use bytes::Bytes;
use d_engine_proto::fields::{Field, Fields, Malformed, put_message, put_number};
use d_engine_proto::{DetailedStatus, v1};
use prost::Message;
use prost::encoding::message;

use super::failure::{Failure, Problem};
use super::unary::Unary;

/// Upper bound for the envelope of an operation: its id, its remaining time, a tag and a length.
pub(crate) const ENVELOPE_BYTES: usize = 32;

/// Upper bound for the bytes of an operation besides its request: the session fields, and the lengths that
/// [`put_message`] writes.
const OVERHEAD_BYTES: usize = 48;

// Fields of `v1::OperationBatch` and `v1::AnswerBatch`, of `v1::Operation` and `v1::Answer`.
const OPERATIONS: u32 = 1;
const ANSWERS: u32 = 1;
const DRAINING: u32 = 2;
const ID: u32 = 1;
const TIMEOUT_US: u32 = 2;
const TRACE: u32 = 3;
const CANCEL: u32 = 4;
const FORWARD: u32 = 26;
const ERROR: u32 = 4;

/// Encodes an operation without its envelope, which [`send`] adds. `bytes` is the size of the request without its
/// session fields. With `forward`, the node forwards leader-only requests to the leader.
pub(crate) fn operation<R: Unary>(
    request: &R,
    bytes: usize,
    trace: Option<&v1::TraceContext>,
    forward: bool,
) -> Vec<u8> {
    let trace_bytes = trace.map_or(0, |trace| message::encoded_len(TRACE, trace));
    let mut operation = Vec::with_capacity(bytes + OVERHEAD_BYTES + trace_bytes);
    message::encode(R::TAG, request, &mut operation);
    if let Some(trace) = trace {
        message::encode(TRACE, trace, &mut operation);
    }
    put_number(&mut operation, FORWARD, forward.into());
    operation
}

pub(crate) fn send(message: &mut Vec<u8>, operation: &[u8], id: u64, timeout_us: u64) {
    put_message(message, OPERATIONS, |sent| {
        put_number(sent, ID, id);
        put_number(sent, TIMEOUT_US, timeout_us);
        sent.extend_from_slice(operation);
    });
}

pub(crate) fn cancel(message: &mut Vec<u8>, id: u64) {
    put_message(message, OPERATIONS, |sent| {
        put_number(sent, ID, id);
        put_message(sent, CANCEL, |_| ());
    });
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Answer(u64, Bytes),
    Draining,
}

pub(crate) fn received(message: &Bytes) -> impl Iterator<Item = Result<Received, Malformed>> {
    Fields::of(message).filter_map(|field| match field {
        Ok((ANSWERS, Field::Bytes(answer))) => {
            Some(id(answer).map(|id| Received::Answer(id, message.slice_ref(answer))))
        }
        Ok((DRAINING, Field::Number(1))) => Some(Ok(Received::Draining)),
        Ok(_) => None,
        Err(malformed) => Some(Err(malformed)),
    })
}

/// The id of an answer. It is normally the first field, but may be any.
fn id(answer: &[u8]) -> Result<u64, Malformed> {
    let mut fields = Fields::of(answer);
    let id = fields.next_number(ID);
    if id != 0 {
        return Ok(id);
    }
    for field in fields {
        if let (ID, Field::Number(id)) = field? {
            return Ok(id);
        }
    }
    Ok(0)
}

pub(crate) fn reply<R: Unary>(reply: &mut R::Reply, answer: &Bytes) -> Result<(), Failure> {
    match read::<R>(reply, answer) {
        Some(Ok(true)) => Ok(()),
        Some(Err(v1::OperationError { detail, message })) => {
            let detail = detail.unwrap_or_default();
            Err(Failure::ServerError(Box::new(DetailedStatus { message, detail })))
        }
        Some(Ok(false)) | None => Err(Failure::Lost(Problem::text("this client cannot decode the response"))),
    }
}

/// Whether there is a reply; `None` if the answer is malformed.
fn read<R: Unary>(reply: &mut R::Reply, answer: &Bytes) -> Option<Result<bool, v1::OperationError>> {
    let mut fields = Fields::of(answer);
    // The pipeline's task has already read the id.
    let _ = fields.next_number(ID);
    let mut is_answered = false;
    for field in fields {
        match field.ok()? {
            (tag, Field::Bytes(message)) if tag == R::TAG => {
                R::decode_reply(reply, answer, message)?;
                is_answered = true;
            }
            (ERROR, Field::Bytes(message)) => return Some(Err(v1::OperationError::decode(message).ok()?)),
            _ => {}
        }
    }
    Some(Ok(is_answered))
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1::{answer, operation};

    use super::*;

    #[test]
    fn encoded_operations_decode_as_protocol_messages() {
        let put = v1::PutRequest {
            key: "key".into(),
            value: vec![7; 300].into(),
            lease: 9,
            return_previous: true,
            ttl_ms: 400,
            session: Some(v1::SessionCall { session: 1, sequence: 2, acknowledged_through: 3 }),
        };
        let read = Some(v1::ReadOptions { consistency: 2, min_revision: 300, revision: 7 });
        let get = v1::GetRequest { key: "key".into(), read };
        let trace = v1::TraceContext::new([1; 16], [2; 8], 1);
        let mut bytes = Vec::new();
        cancel(&mut bytes, 6);
        send(&mut bytes, &super::operation(&put, 0, trace.as_ref(), true), u64::MAX, u64::MAX);
        send(&mut bytes, &super::operation(&get, 0, None, false), 7, 1);
        send(&mut bytes, &super::operation(&v1::MembersRequest {}, 0, None, false), 8, 1);
        let expected = [
            v1::Operation {
                id: 6,
                request: Some(operation::Request::Cancel(v1::CancelOperation {})),
                ..v1::Operation::default()
            },
            v1::Operation {
                id: u64::MAX,
                timeout_us: u64::MAX,
                trace,
                forward: true,
                request: Some(operation::Request::Put(put)),
            },
            v1::Operation {
                id: 7,
                timeout_us: 1,
                request: Some(operation::Request::Get(get)),
                ..v1::Operation::default()
            },
            v1::Operation {
                id: 8,
                timeout_us: 1,
                request: Some(operation::Request::Members(v1::MembersRequest {})),
                ..v1::Operation::default()
            },
        ];
        assert_eq!(v1::OperationBatch::decode(&bytes[..]).unwrap().operations, expected);
    }

    fn answered(reply: Option<answer::Reply>) -> Bytes {
        let answers = vec![v1::Answer { id: 300, reply }];
        let message = Bytes::from(v1::AnswerBatch { answers, draining: true }.encode_to_vec());
        let mut parts = received(&message);
        let Some(Ok(Received::Answer(300, answer))) = parts.next() else { panic!("no answer") };
        assert_eq!(parts.next(), Some(Ok(Received::Draining)));
        assert_eq!(parts.next(), None);
        answer
    }

    fn reply<R: Unary>(answer: &Bytes) -> Result<R::Reply, Failure> {
        let mut reply = R::Reply::default();
        super::reply::<R>(&mut reply, answer).map(|()| reply)
    }

    #[test]
    fn an_answer_is_read_by_who_asked_for_it() {
        let kv = Some(v1::KeyValue { key: "key".into(), value: "value".into(), ..v1::KeyValue::default() });
        let get = v1::GetResponse { header: Some(v1::ResponseHeader { term: 3, ..Default::default() }), kv };
        let answer = answered(Some(answer::Reply::Get(get.clone())));
        assert_eq!(reply::<v1::GetRequest>(&answer).unwrap(), get);
        assert!(matches!(reply::<v1::PutRequest>(&answer), Err(Failure::Lost(_))), "of another kind");
        assert!(matches!(reply::<v1::GetRequest>(&answer.slice(..answer.len() - 1)), Err(Failure::Lost(_))), "cut off");
        assert!(matches!(reply::<v1::GetRequest>(&answered(None)), Err(Failure::Lost(_))), "without a reply");
    }

    #[test]
    fn a_refusal_is_read_whatever_was_asked_for() {
        let detail = Some(v1::ErrorDetail { code: 7, ..v1::ErrorDetail::default() });
        let error = answer::Reply::Error(v1::OperationError { detail: detail.clone(), message: "no".into() });
        match reply::<v1::MembersRequest>(&answered(Some(error))) {
            Err(Failure::ServerError(status)) => {
                assert_eq!((status.message.as_str(), Some(status.detail)), ("no", detail));
            }
            other => panic!("{other:?}"),
        }
    }
}
