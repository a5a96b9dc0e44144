//! Answers that the host has not taken yet.

use bytes::Bytes;
use d_engine_bridge::codes;
use d_engine_bridge::messages::{Answer, Answers, ClientReply, Opened, Update};
use d_engine_client::ErrorKind;
use d_engine_proto::v1::Outcome;
use d_engine_proto::v1::answer::Reply;
use prost::Message;

/// An encoded `AnswerBatch`, from which the host takes whole answers.
#[derive(Debug, Default)]
pub(crate) struct PendingAnswers(Bytes);

impl PendingAnswers {
    pub(crate) fn new(answers: Vec<u8>) -> Self {
        Self(answers.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Moves as many answers as fit to the start of `buffer`, and returns their size. If the first one does not fit,
    /// returns its size and moves nothing.
    pub(crate) fn take(&mut self, buffer: &mut [u8]) -> usize {
        let mut end = 0;
        while end < self.0.len() {
            let next = end + size(&self.0[end..]);
            if next > buffer.len() {
                break;
            }
            end = next;
        }
        if end == 0 {
            return size(&self.0);
        }
        buffer[..end].copy_from_slice(&self.0.split_to(end));
        end
    }

    /// Replaces the first answer, which is too large for the host, with an error that has this message. Returns the
    /// handle of the resource that the answer has opened.
    pub(crate) fn reject_first(&mut self, message: String) -> Option<u64> {
        let rejected = Answers::decode(self.0.split_to(size(&self.0))).ok()?.answers.pop()?;
        let id = rejected.id;
        let (reply, opened) = match (rejected.reply, rejected.client_reply) {
            // Later updates would leave a gap, so the watch must end.
            (_, Some(ClientReply::Update(_))) => {
                let lost = Update { revision: u64::MAX, ..Update::default() };
                (Answer { id, client_reply: Some(ClientReply::Update(lost)), ..Answer::default() }, None)
            }
            (reply, client_reply) => {
                let is_page = matches!(client_reply, Some(ClientReply::Page(_) | ClientReply::HistoryPage(_)));
                let opened = match client_reply {
                    Some(ClientReply::Opened(Opened { handle, .. })) => Some(handle),
                    _ => None,
                };
                let outcome = match reply {
                    Some(
                        Reply::Get(_)
                        | Reply::GetMany(_)
                        | Reply::Range(_)
                        | Reply::LeaseTimeToLive(_)
                        | Reply::LeaseList(_),
                    ) => Outcome::NotApplied,
                    _ if is_page => Outcome::NotApplied,
                    // The caller closes the resource again.
                    _ if opened.is_some() => Outcome::NotApplied,
                    _ => Outcome::Unknown,
                };
                let error = codes::error_reply(ErrorKind::ResourceExhausted, outcome, &message);
                (Answer { id, reply: Some(error), ..Answer::default() }, opened)
            }
        };
        let mut answers = Answers { answers: vec![reply] }.encode_to_vec();
        answers.extend_from_slice(&self.0);
        self.0 = answers.into();
        opened.filter(|handle| *handle != 0)
    }
}

/// The size of a batch's first answer, including its one-byte field key and its length prefix.
fn size(answers: &[u8]) -> usize {
    let mut rest = answers.get(1..).unwrap_or_default();
    prost::decode_length_delimiter(&mut rest).map_or(answers.len(), |length| answers.len() - rest.len() + length)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
mod tests {
    use d_engine_bridge::messages::HistoryPage;
    use d_engine_proto::v1::{GetResponse, KeyValue, OperationError, PutResponse};

    use super::*;

    fn get(id: u64, bytes: usize) -> Answer {
        let kv = KeyValue { value: vec![7; bytes].into(), ..KeyValue::default() };
        let reply = Reply::Get(GetResponse { kv: Some(kv), ..GetResponse::default() });
        Answer { id, reply: Some(reply), ..Answer::default() }
    }

    fn opened(id: u64, opened: ClientReply) -> Answer {
        Answer { id, client_reply: Some(opened), ..Answer::default() }
    }

    fn pending(answers: &[Answer]) -> PendingAnswers {
        PendingAnswers::new(Answers { answers: answers.to_vec() }.encode_to_vec())
    }

    /// Takes all that fits at once.
    fn taken(pending: &mut PendingAnswers, buffer: usize) -> Vec<Answer> {
        let mut buffer = vec![0; buffer];
        let size = pending.take(&mut buffer);
        Answers::decode(&buffer[..size]).unwrap().answers
    }

    #[test]
    fn whole_answers_are_taken_as_far_as_they_fit() {
        let (small, large) = (get(1, 10), get(2, 5000));
        let mut pending = pending(&[small.clone(), small.clone(), large.clone()]);
        assert_eq!(taken(&mut pending, 100), [small.clone(), small]);
        let size = pending.take(&mut [0; 100]);
        assert!(size > 5000, "{size} bytes are not those of the next answer");
        assert_eq!(taken(&mut pending, size), [large]);
        assert!(pending.is_empty());
    }

    #[test]
    fn an_oversized_answer_fails_alone() {
        let mut pending = pending(&[get(1, 5000), get(2, 10)]);
        assert_eq!(pending.reject_first("too large".to_owned()), None);
        let answers = taken(&mut pending, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), message })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!((answers[0].id, message.as_str()), (1, "too large"));
        assert_eq!((detail.code, detail.outcome()), (ErrorKind::ResourceExhausted.number(), Outcome::NotApplied));
        assert_eq!(answers[1], get(2, 10));
    }

    #[test]
    fn a_write_with_an_oversized_answer_may_have_been_applied() {
        let put = Answer { id: 1, reply: Some(Reply::Put(PutResponse::default())), ..Answer::default() };
        let mut pending = pending(&[put]);
        pending.reject_first(String::new());
        let answers = taken(&mut pending, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), .. })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!(detail.outcome(), Outcome::Unknown);
    }

    #[test]
    fn an_oversized_history_page_is_safe_to_request_again() {
        let mut pending = pending(&[opened(1, ClientReply::HistoryPage(HistoryPage::default()))]);
        pending.reject_first(String::new());
        let answers = taken(&mut pending, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), .. })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!(detail.outcome(), Outcome::NotApplied);
    }

    #[test]
    fn a_resource_with_an_oversized_answer_is_closed() {
        let mut pending = pending(&[opened(1, ClientReply::Opened(Opened { handle: 7, ..Opened::default() }))]);
        assert_eq!(pending.reject_first(String::new()), Some(7));
    }

    #[test]
    fn a_watch_learns_that_an_update_was_oversized() {
        let mut pending = pending(&[opened(1, ClientReply::Update(Update { revision: 3, ..Update::default() }))]);
        assert_eq!(pending.reject_first(String::new()), None);
        let lost = Update { revision: u64::MAX, ..Update::default() };
        assert_eq!(taken(&mut pending, 1000), [opened(1, ClientReply::Update(lost))]);
    }
}
