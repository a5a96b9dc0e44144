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
pub(crate) struct Waiting(Bytes);

impl Waiting {
    pub(crate) fn new(answers: Vec<u8>) -> Self {
        Self(answers.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Moves as many answers as fit to the start of `room`, and returns their size. If not even the first one fits, it
    /// returns the size of that, and moves nothing.
    pub(crate) fn take(&mut self, room: &mut [u8]) -> usize {
        let mut fits = 0;
        while fits < self.0.len() {
            let next = fits + size(&self.0[fits..]);
            if next > room.len() {
                break;
            }
            fits = next;
        }
        if fits == 0 {
            return size(&self.0);
        }
        room[..fits].copy_from_slice(&self.0.split_to(fits));
        fits
    }

    /// Replaces the first answer, for which the host has no room, with an error that has this message. Returns the handle
    /// of the resource that the answer has opened.
    pub(crate) fn refuse(&mut self, message: String) -> Option<u64> {
        let refused = Answers::decode(self.0.split_to(size(&self.0))).ok()?.answers.pop()?;
        let id = refused.id;
        let (reply, opened) = match (refused.reply, refused.client_reply) {
            // Later updates would leave a gap, so the watch cannot go on.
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
                    // What was opened ends again.
                    _ if opened.is_some() => Outcome::NotApplied,
                    _ => Outcome::Unknown,
                };
                let error = codes::reply(ErrorKind::ResourceExhausted, outcome, &message);
                (Answer { id, reply: Some(error), ..Answer::default() }, opened)
            }
        };
        let mut answers = Answers { answers: vec![reply] }.encode_to_vec();
        answers.extend_from_slice(&self.0);
        self.0 = answers.into();
        opened.filter(|handle| *handle != 0)
    }
}

/// Size of the first answer of a batch, with the key of its field, which is one byte, and its length.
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

    fn waiting(answers: &[Answer]) -> Waiting {
        Waiting::new(Answers { answers: answers.to_vec() }.encode_to_vec())
    }

    /// Takes all that fits at once.
    fn taken(waiting: &mut Waiting, room: usize) -> Vec<Answer> {
        let mut room = vec![0; room];
        let size = waiting.take(&mut room);
        Answers::decode(&room[..size]).unwrap().answers
    }

    #[test]
    fn whole_answers_are_taken_as_far_as_they_fit() {
        let (small, large) = (get(1, 10), get(2, 5000));
        let mut waiting = waiting(&[small.clone(), small.clone(), large.clone()]);
        assert_eq!(taken(&mut waiting, 100), [small.clone(), small]);
        let size = waiting.take(&mut [0; 100]);
        assert!(size > 5000, "{size} bytes are not those of the next answer");
        assert_eq!(taken(&mut waiting, size), [large]);
        assert!(waiting.is_empty());
    }

    #[test]
    fn an_answer_without_room_fails_alone() {
        let mut waiting = waiting(&[get(1, 5000), get(2, 10)]);
        assert_eq!(waiting.refuse("too large".to_owned()), None);
        let answers = taken(&mut waiting, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), message })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!((answers[0].id, message.as_str()), (1, "too large"));
        assert_eq!((detail.code, detail.outcome()), (ErrorKind::ResourceExhausted.number(), Outcome::NotApplied));
        assert_eq!(answers[1], get(2, 10));
    }

    #[test]
    fn a_write_without_room_for_its_answer_may_have_been_applied() {
        let put = Answer { id: 1, reply: Some(Reply::Put(PutResponse::default())), ..Answer::default() };
        let mut waiting = waiting(&[put]);
        waiting.refuse(String::new());
        let answers = taken(&mut waiting, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), .. })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!(detail.outcome(), Outcome::Unknown);
    }

    #[test]
    fn a_history_page_without_room_is_safe_to_request_again() {
        let mut waiting = waiting(&[opened(1, ClientReply::HistoryPage(HistoryPage::default()))]);
        waiting.refuse(String::new());
        let answers = taken(&mut waiting, 1000);
        let Some(Reply::Error(OperationError { detail: Some(detail), .. })) = &answers[0].reply else {
            panic!("no error: {:?}", answers[0]);
        };
        assert_eq!(detail.outcome(), Outcome::NotApplied);
    }

    #[test]
    fn a_resource_ends_whose_answer_had_no_room() {
        let mut waiting = waiting(&[opened(1, ClientReply::Opened(Opened { handle: 7, ..Opened::default() }))]);
        assert_eq!(waiting.refuse(String::new()), Some(7));
    }

    #[test]
    fn a_watch_learns_that_an_update_had_no_room() {
        let mut waiting = waiting(&[opened(1, ClientReply::Update(Update { revision: 3, ..Update::default() }))]);
        assert_eq!(waiting.refuse(String::new()), None);
        let lost = Update { revision: u64::MAX, ..Update::default() };
        assert_eq!(taken(&mut waiting, 1000), [opened(1, ClientReply::Update(lost))]);
    }
}
