//! Recorded gRPC traffic between a client and a server: every message as its bytes, in order.
//!
//! ```text
//! at 127.0.0.1:41234                          the server's address, which messages may contain
//! 1 call /d_engine.v1.Kv/Get                  call 1 begins
//! 1 ask 0a03...                               a request message
//! 1 asked                                     the client has ended its request stream
//! 1 answer 0a12...                            a response message
//! 1 answered 0                                the end of the call: gRPC's code, and for an error details and text
//! ```

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio_stream::StreamExt as _;
use tonic::codegen::BoxFuture;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::folder::Release;
use super::rpc::{self, Answerer, Answers, Asks};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Call(String),
    Ask(Vec<u8>),
    RequestsEnded,
    Answer(Vec<u8>),
    Answered { code: i32, details: Vec<u8>, message: String },
}

#[derive(Clone, Debug)]
pub(crate) struct Conversation {
    /// The server's address.
    pub(crate) at: SocketAddr,
    /// The events, each with the number of its call.
    pub(crate) events: Vec<(usize, Event)>,
}

impl Conversation {
    /// Reads a conversation that was recorded with a release.
    pub(crate) fn read(release: &Release, file: &str) -> Self {
        let text = release.text(file);
        let mut lines = text.lines();
        let at = lines.next().unwrap().strip_prefix("at ").unwrap().parse().unwrap();
        let event = |line: &str| {
            let mut words = line.splitn(5, ' ');
            let (call, kind) = (words.next().unwrap().parse().unwrap(), words.next().unwrap());
            let mut next = || words.next().unwrap_or_default();
            let event = match kind {
                "call" => Event::Call(next().to_owned()),
                "ask" => Event::Ask(from_hex(next())),
                "asked" => Event::RequestsEnded,
                "answer" => Event::Answer(from_hex(next())),
                "answered" => Event::Answered {
                    code: next().parse().unwrap(),
                    details: from_hex(next()),
                    message: next().to_owned(),
                },
                other => panic!("{file}: {other}?"),
            };
            (call, event)
        };
        Self { at, events: lines.map(event).collect() }
    }

    /// This conversation, with the server's address replaced by `at` in all messages.
    pub(crate) fn moved_to(mut self, at: SocketAddr) -> Self {
        let (before, after) = (self.at.to_string(), at.to_string());
        assert_eq!(before.len(), after.len(), "lengths in the messages would change");
        for (_, event) in &mut self.events {
            if let Event::Ask(bytes) | Event::Answer(bytes) | Event::Answered { details: bytes, .. } = event {
                replace(bytes, before.as_bytes(), after.as_bytes());
            }
        }
        self.at = at;
        self
    }

    /// The path of each call, by its number.
    pub(crate) fn path(&self, call: usize) -> &str {
        let found = self.events.iter().find_map(|(number, event)| match event {
            Event::Call(path) if *number == call => Some(path),
            _ => None,
        });
        found.unwrap()
    }
}

impl fmt::Display for Conversation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "at {}", self.at)?;
        for (call, event) in &self.events {
            match event {
                Event::Call(path) => writeln!(f, "{call} call {path}"),
                Event::Ask(bytes) => writeln!(f, "{call} ask {}", hex(bytes)),
                Event::RequestsEnded => writeln!(f, "{call} asked"),
                Event::Answer(bytes) => writeln!(f, "{call} answer {}", hex(bytes)),
                Event::Answered { code: 0, .. } => writeln!(f, "{call} answered 0"),
                Event::Answered { code, details, message } => {
                    writeln!(f, "{call} answered {code} {} {}", hex(details), message.replace('\n', " "))
                }
            }?;
        }
        Ok(())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn replace(bytes: &mut [u8], before: &[u8], after: &[u8]) {
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(before)).collect();
    for at in places {
        bytes[at..at + after.len()].copy_from_slice(after);
    }
}

/// A proxy between a client and a node, which records all messages.
#[derive(Clone)]
pub(crate) struct Listener {
    /// The proxy's address.
    pub(crate) at: SocketAddr,
    node: Channel,
    heard: Arc<Mutex<Heard>>,
}

#[derive(Default)]
struct Heard {
    calls: usize,
    events: Vec<(usize, Event)>,
}

impl Listener {
    /// Listens at `at`, and forwards to `node`.
    pub(crate) async fn start(at: SocketAddr, node: SocketAddr) -> Self {
        let listener = Self { at, node: rpc::channel(node), heard: Arc::default() };
        let (at, _) = rpc::serve(listener.clone(), at).await;
        Self { at, ..listener }
    }

    /// Discards the recording so far.
    pub(crate) fn forget(&self) {
        self.heard.lock().unwrap().events.clear();
    }

    /// The recording so far, without calls whose beginning was discarded.
    pub(crate) fn conversation(&self) -> Conversation {
        let mut events = self.heard.lock().unwrap().events.clone();
        let begun: Vec<_> =
            events.iter().filter(|(_, event)| matches!(event, Event::Call(_))).map(|(call, _)| *call).collect();
        events.retain(|(call, _)| begun.contains(call));
        Conversation { at: self.at, events }
    }

    fn hear(&self, call: usize, event: Event) {
        self.heard.lock().unwrap().events.push((call, event));
    }

    fn hear_end(&self, call: usize, status: &Status) {
        let (code, details) = (status.code().into(), status.details().to_vec());
        self.hear(call, Event::Answered { code, details, message: status.message().to_owned() });
    }
}

impl Answerer for Listener {
    fn call(&self, path: String, request: Request<Asks>) -> BoxFuture<Response<Answers>, Status> {
        let this = self.clone();
        Box::pin(async move {
            let call = {
                let mut heard = this.heard.lock().unwrap();
                heard.calls += 1;
                heard.calls
            };
            this.hear(call, Event::Call(path.clone()));
            let (metadata, extensions, mut asks) = request.into_parts();
            let asking = this.clone();
            let (passed, asked) = tokio::sync::mpsc::channel(1);
            tokio::spawn(async move {
                while let Ok(Some(ask)) = asks.message().await {
                    asking.hear(call, Event::Ask(ask.to_vec()));
                    if passed.send(ask.to_vec()).await.is_err() {
                        return;
                    }
                }
                asking.hear(call, Event::RequestsEnded);
            });
            let asked = tokio_stream::wrappers::ReceiverStream::new(asked);
            let answered = rpc::call(&this.node, &path, Request::from_parts(metadata, extensions, asked)).await;
            let answers = answered.inspect_err(|status| this.hear_end(call, status))?.into_inner();
            let answering = this.clone();
            let answers = answers.map(move |answer| {
                match &answer {
                    Ok(answer) => answering.hear(call, Event::Answer(answer.to_vec())),
                    Err(status) => answering.hear_end(call, status),
                }
                answer.map(|answer| answer.to_vec())
            });
            let end = tokio_stream::once(()).filter_map(move |()| {
                this.hear_end(call, &Status::new(Code::Ok, ""));
                None
            });
            Ok(Response::new(Box::pin(answers.chain(end)) as Answers))
        })
    }
}
