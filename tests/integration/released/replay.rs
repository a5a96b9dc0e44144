//! A recorded conversation, with one of its sides replaced by the code of today.
//!
//! [`ask_again`] says to a node what a released program said and compares the answers. [`StandIn`] answers a program of
//! today as a released node did.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use d_engine_tests::wait;
use prost::Message as _;
use prost_reflect::{DynamicMessage, ReflectMessage as _, Value};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxFuture;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::conversation::{Conversation, Event};
use super::rpc::{self, Answerer, Answers, Asks};
use super::schema::{Schema, differences};

const EXCHANGE: &str = "/d_engine.v1.Pipeline/Exchange";
const WATCH: &str = "/d_engine.v1.Watch/Watch";
const APPEND: &str = "/d_engine.v1.Peer/Append";
/// The kind of the watch that the holder of a lock has on its key. It runs beside the conversation, and gets no answer.
const HOLDER_WATCH: &str = "a watch of deletions";
const IN_FLIGHT: usize = 1024;

/// The calls of a conversation that are under way.
struct Call {
    path: String,
    asks: Option<mpsc::Sender<Vec<u8>>>,
    answers: mpsc::Receiver<Result<Vec<u8>, Status>>,
    /// Parts of answers that came before they were due.
    early: Vec<DynamicMessage>,
}

/// Asks `node` what was asked, byte for byte and in the same order, each time once everything before was answered.
pub(crate) async fn ask_again(schema: &Schema, conversation: &Conversation, node: SocketAddr) {
    let channel = rpc::channel(node);
    let mut calls = BTreeMap::new();
    for (number, event) in &conversation.events {
        if let Event::Call(path) = event {
            if path.ends_with("Vote") {
                ask_until_granted(schema, conversation, *number, &channel).await;
            } else {
                calls.insert(*number, begin(&channel, path));
            }
            continue;
        }
        let Some(call) = calls.get_mut(number) else { continue };
        let what = format!("call {number}, {}", call.path);
        match event {
            Event::Call(_) => {}
            // Whether the node still listens shows in its answers.
            Event::Ask(bytes) => drop(call.asks.as_ref().unwrap().send(bytes.clone()).await),
            Event::RequestsEnded => call.asks = None,
            Event::Answer(bytes) => {
                for part in parts(&call.path, &schema.answer(&call.path, bytes)) {
                    let found = call.answer_like(schema, &part, &what).await;
                    let differences = differences(&part, &found);
                    assert!(differences.is_empty(), "{what}: in the answer {}", differences.join(", "));
                }
            }
            Event::Answered { code, details, message } => {
                let end = call.end(&what).await;
                assert_eq!(end.code(), Code::from_i32(*code), "{what}: it was {message:?}, now {end:?}");
                assert_eq!(end.details(), details, "{what}: the details of {end:?}");
            }
        }
    }
}

/// Asks for a vote until it is granted as it was: for a while after its start a member grants none.
async fn ask_until_granted(schema: &Schema, conversation: &Conversation, number: usize, channel: &Channel) {
    let path = conversation.path(number);
    let mut said = conversation.events.iter().filter(|(call, _)| *call == number).map(|(_, event)| event);
    let ask = said.find_map(|event| if let Event::Ask(bytes) = event { Some(bytes) } else { None }).unwrap();
    let answer = said.find_map(|event| if let Event::Answer(bytes) = event { Some(bytes) } else { None }).unwrap();
    let answer = schema.answer(path, answer);
    wait::until(&format!("the answer of {path} to be as recorded"), wait::TIMEOUT, || async {
        let mut call = begin(channel, path);
        call.asks.take().unwrap().send(ask.clone()).await.unwrap();
        let found = schema.answer(path, &call.next(path).await.ok()?);
        differences(&answer, &found).is_empty().then_some(())
    })
    .await;
}

fn begin(channel: &Channel, path: &str) -> Call {
    let (asks, asked) = mpsc::channel(IN_FLIGHT);
    let (answered, answers) = mpsc::channel(IN_FLIGHT);
    let (channel, called) = (channel.clone(), path.to_owned());
    tokio::spawn(async move {
        let mut stream = match rpc::call(&channel, &called, Request::new(ReceiverStream::new(asked))).await {
            Ok(response) => response.into_inner(),
            Err(status) => return drop(answered.send(Err(status)).await),
        };
        let end = loop {
            match stream.message().await {
                Ok(Some(answer)) => drop(answered.send(Ok(answer.to_vec())).await),
                Ok(None) => break Status::new(Code::Ok, ""),
                Err(status) => break status,
            }
        };
        let _ = answered.send(Err(end)).await;
    });
    Call { path: path.to_owned(), asks: Some(asks), answers, early: Vec::new() }
}

impl Call {
    /// The next answer, or in a pipeline that to the same operation.
    async fn answer_like(&mut self, schema: &Schema, recorded: &DynamicMessage, what: &str) -> DynamicMessage {
        loop {
            let place = self.early.iter().position(|found| self.path != EXCHANGE || id(found) == id(recorded));
            if let Some(place) = place {
                return self.early.remove(place);
            }
            match self.next(what).await {
                Ok(answer) => self.early.extend(parts(&self.path, &schema.answer(&self.path, &answer))),
                Err(status) => panic!("{what}: no answer but {:?}, {}", status.code(), status.message()),
            }
        }
    }

    async fn end(&mut self, what: &str) -> Status {
        loop {
            if let Err(status) = self.next(what).await {
                return status;
            }
        }
    }

    async fn next(&mut self, what: &str) -> Result<Vec<u8>, Status> {
        let next = tokio::time::timeout(wait::TIMEOUT, self.answers.recv()).await;
        next.unwrap_or_else(|_| panic!("{what}: no answer")).unwrap()
    }
}

/// What an answer consists of, whatever travels together. Bookmarks come when they like.
fn parts(path: &str, answer: &DynamicMessage) -> Vec<DynamicMessage> {
    let list = |message: &DynamicMessage, field: &str| -> Vec<DynamicMessage> {
        let value = message.get_field_by_name(field).unwrap();
        value.as_list().unwrap().iter().map(|part| part.as_message().unwrap().clone()).collect()
    };
    match path {
        EXCHANGE => list(answer, "answers"),
        WATCH if answer.has_field_by_name("bookmark") => Vec::new(),
        WATCH if answer.has_field_by_name("events") => {
            list(answer.get_field_by_name("events").unwrap().as_message().unwrap(), "events")
        }
        _ => vec![answer.clone()],
    }
}

fn id(operation: &DynamicMessage) -> u64 {
    operation.get_field_by_name("id").unwrap().as_u64().unwrap()
}

/// The answers to one question.
#[derive(Clone, Debug, Default)]
struct Reply {
    answers: Vec<Vec<u8>>,
    refusal: Option<Status>,
}

/// A fake of a released node: it answers the n-th question of a kind as the n-th of that kind was answered, and further
/// ones as the last. What was never asked it does not know, as a node of that release would not.
#[derive(Clone)]
pub(crate) struct StandIn {
    schema: Schema,
    replies: Arc<Mutex<HashMap<String, VecDeque<Reply>>>>,
}

impl StandIn {
    /// Answers at `at` as was answered in `conversation`, until the task ends; answers with the real address.
    pub(crate) async fn start(
        schema: &Schema,
        conversation: Conversation,
        at: SocketAddr,
    ) -> (SocketAddr, JoinHandle<()>) {
        let stand_in = Self { schema: schema.clone(), replies: Arc::default() };
        let (at, task) = rpc::serve(stand_in.clone(), at).await;
        *stand_in.replies.lock().unwrap() = learn(schema, &conversation.moved_to(at));
        (at, task)
    }

    fn reply(&self, path: &str, ask: &DynamicMessage) -> Reply {
        let kind = kind(path, ask);
        if kind == HOLDER_WATCH {
            return Reply::default();
        }
        let mut replies = self.replies.lock().unwrap();
        let Some(known) = replies.get_mut(&kind) else {
            let refusal = Some(Status::unimplemented(format!("nobody asked for {kind} when this was recorded")));
            return Reply { answers: Vec::new(), refusal };
        };
        if known.len() > 1 { known.pop_front() } else { known.front().cloned() }.unwrap()
    }

    /// The answers to a message, which carries many questions in a pipeline.
    fn replies(&self, path: &str, bytes: &[u8]) -> Vec<Result<Vec<u8>, Status>> {
        let ask = self.schema.ask(path, bytes);
        if path != EXCHANGE {
            let Reply { answers, refusal } = self.reply(path, &ask);
            return answers.into_iter().map(Ok).chain(refusal.map(Err)).collect();
        }
        let method = self.schema.method(path).unwrap();
        let operations = ask.get_field_by_name("operations").unwrap();
        let mut all = Vec::new();
        for operation in operations.as_list().unwrap().iter().map(|operation| operation.as_message().unwrap()) {
            let Reply { answers, refusal } = self.reply(path, operation);
            all.extend(refusal.map(Err));
            for answer in answers {
                let known = self.schema.pool().get_message_by_name("d_engine.v1.Answer").unwrap();
                let mut answer = DynamicMessage::decode(known, &answer[..]).unwrap();
                answer.set_field_by_name("id", Value::U64(id(operation)));
                let mut batch = DynamicMessage::new(method.output());
                batch.set_field_by_name("answers", Value::List(vec![Value::Message(answer)]));
                all.push(Ok(batch.encode_to_vec()));
            }
        }
        all
    }
}

impl Answerer for StandIn {
    fn call(&self, path: String, request: Request<Asks>) -> BoxFuture<Response<Answers>, Status> {
        let this = self.clone();
        Box::pin(async move {
            if this.schema.method(&path).is_none() {
                return Err(Status::unimplemented(format!("{path} is newer than this node")));
            }
            let (answered, answers) = mpsc::channel(IN_FLIGHT);
            tokio::spawn(async move {
                let mut asks = request.into_inner();
                while let Ok(Some(ask)) = asks.message().await {
                    for answer in this.replies(&path, &ask) {
                        let _ = answered.send(answer).await;
                    }
                }
            });
            Ok(Response::new(Box::pin(ReceiverStream::new(answers)) as Answers))
        })
    }
}

/// What a question is about: questions of one kind are told apart by their order only.
fn kind(path: &str, ask: &DynamicMessage) -> String {
    match path {
        EXCHANGE => {
            let request = ask.descriptor().oneofs().next().unwrap().fields().find(|field| ask.has_field(field));
            format!("{path} {}", request.map_or_else(String::new, |field| field.name().to_owned()))
        }
        // What is sent together may be sent apart.
        APPEND => {
            let entries = ask.get_field_by_name("entries").unwrap();
            let last = entries.as_list().unwrap().last().map(|entry| entry.as_message().unwrap().clone());
            let id = last.map_or_else(
                || ask.get_field_by_name("previous").unwrap().into_owned(),
                |entry| entry.get_field_by_name("id").unwrap().into_owned(),
            );
            format!("{path} {}", id.as_message().unwrap().get_field_by_name("index").unwrap().as_u64().unwrap())
        }
        WATCH if ask.get_field_by_name("create").unwrap().as_message().unwrap().has_field_by_name("no_puts") => {
            HOLDER_WATCH.to_owned()
        }
        _ => path.to_owned(),
    }
}

/// The [`kind`] of the append that a response matches.
fn matched_kind(path: &str, answer: &DynamicMessage) -> Option<String> {
    if path != APPEND || !answer.has_field_by_name("matched") {
        return None;
    }
    let part = |message: &DynamicMessage, field| message.get_field_by_name(field)?.as_message().cloned();
    let index = part(&part(answer, "matched")?, "last")?.get_field_by_name("index")?.as_u64()?;
    Some(format!("{path} {index}"))
}

fn learn(schema: &Schema, conversation: &Conversation) -> HashMap<String, VecDeque<Reply>> {
    /// The questions of one call so far, each with its reply.
    #[derive(Default)]
    struct Heard {
        questions: Vec<(String, u64, Reply)>,
        answers: usize,
    }
    let mut calls = BTreeMap::<usize, Heard>::new();
    for (number, event) in &conversation.events {
        let path = conversation.path(*number);
        let call = calls.entry(*number).or_default();
        match event {
            Event::Call(_) | Event::RequestsEnded => {}
            Event::Ask(bytes) if path == EXCHANGE => {
                let ask = schema.ask(path, bytes);
                for operation in ask.get_field_by_name("operations").unwrap().as_list().unwrap() {
                    let operation = operation.as_message().unwrap();
                    call.questions.push((kind(path, operation), id(operation), Reply::default()));
                }
            }
            Event::Ask(bytes) => call.questions.push((kind(path, &schema.ask(path, bytes)), 0, Reply::default())),
            Event::Answer(bytes) if path == EXCHANGE => {
                for answer in parts(path, &schema.answer(path, bytes)) {
                    let question = call.questions.iter_mut().find(|(_, asked, _)| *asked == id(&answer)).unwrap();
                    question.2.answers.push(answer.encode_to_vec());
                }
            }
            // One for each question, or several for the last one.
            Event::Answer(bytes) => {
                // A follower omits the response to an append that would only repeat the previous match.
                if let Some(matched) = matched_kind(path, &schema.answer(path, bytes)) {
                    let mut open = call.questions.iter().skip(call.answers);
                    call.answers += open.position(|(kind, ..)| *kind == matched).unwrap_or_default();
                }
                let question = call.answers.min(call.questions.len() - 1);
                call.questions[question].2.answers.push(bytes.clone());
                call.answers += 1;
            }
            Event::Answered { code: 0, .. } => {}
            Event::Answered { code, details, message } => {
                let refusal = Status::with_details(Code::from_i32(*code), message, details.clone().into());
                if let Some((_, _, reply)) = call.questions.last_mut() {
                    reply.refusal = Some(refusal);
                }
            }
        }
    }
    let mut replies = HashMap::<String, VecDeque<Reply>>::new();
    for (kind, _, reply) in calls.into_values().flat_map(|call| call.questions) {
        if !reply.answers.is_empty() || reply.refusal.is_some() {
            replies.entry(kind).or_default().push_back(reply);
        }
    }
    replies
}
