//! The watches of a fake node. It breaks streams, cuts messages and repeats parts of them as a test tells it.

use std::collections::BTreeMap;

use d_engine_proto::v1::watch_request::Action;
use d_engine_proto::v1::watch_response::Kind;
use d_engine_proto::v1::watch_server::Watch;
use d_engine_proto::{DetailedStatus, ErrorCode, v1};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Service;
use super::store::refused_at;

/// How a stream of watches ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Without a status.
    End,
    /// It stays open, and sends nothing more.
    Hang,
    /// With a status that no d-engine server writes.
    Garble,
    /// With a refusal of the stream.
    Refuse,
    /// Each watch is ended with this code.
    EndWatches(ErrorCode),
}

/// When and how a stream of watches breaks.
#[derive(Clone, Copy, Debug)]
pub struct Break {
    /// The number of answers before the break.
    pub after: usize,
    pub how: How,
}

#[tonic::async_trait]
impl Watch for Service {
    type WatchStream = ReceiverStream<Result<v1::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (sender, receiver) = mpsc::channel(4);
        tokio::spawn(serve(self.clone(), request.into_inner(), sender));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

async fn serve(
    service: Service,
    mut requests: Streaming<v1::WatchRequest>,
    answers: mpsc::Sender<Result<v1::WatchResponse, Status>>,
) {
    let breaks = {
        let mut script = service.0.lock();
        script.open_streams += 1;
        script.breaks.pop_front()
    };
    let mut changes = service.look(|store, _| store.changed.subscribe());
    let mut stream = WatchesOfStream { service: &service, answers, sent: 0, breaks, watches: BTreeMap::new() };
    loop {
        changes.borrow_and_update();
        if stream.pump().await.is_none() {
            break;
        }
        tokio::select! {
            request = requests.message() => match request {
                Ok(Some(request)) => if stream.take(request).await.is_none() { break },
                _ => break,
            },
            _ = changes.changed() => {}
            () = stream.answers.closed() => break,
        }
    }
    service.0.lock().open_streams -= 1;
}

/// Its functions return `None` once the stream is over.
struct WatchesOfStream<'a> {
    service: &'a Service,
    answers: mpsc::Sender<Result<v1::WatchResponse, Status>>,
    sent: usize,
    breaks: Option<Break>,
    /// Each with the next revision to send.
    watches: BTreeMap<u64, (v1::WatchCreate, u64)>,
}

impl WatchesOfStream<'_> {
    async fn take(&mut self, request: v1::WatchRequest) -> Option<()> {
        let id = request.watch_id;
        let Some(action) = request.action else { return self.send(id, ended(ErrorCode::InvalidArgument, 0)).await };
        let create = match action {
            Action::Create(create) => create,
            Action::Cancel(_) => {
                self.service.0.lock().watches_cancelled += 1;
                return match self.watches.remove(&id) {
                    Some(_) => self.send(id, ended(ErrorCode::Cancelled, 0)).await,
                    None => Some(()),
                };
            }
        };
        let (mute, repeats) = {
            let mut script = self.service.0.lock();
            script.creates.push(create.clone());
            (script.mute, script.repeats)
        };
        if mute {
            return Some(());
        }
        let (header, compacted) = self.service.look(|store, header| (header, store.compacted));
        let from = if create.from_revision == 0 { header.revision + 1 } else { create.from_revision };
        if from < compacted {
            return self.send(id, ended(ErrorCode::Compacted, compacted)).await;
        }
        self.watches.insert(id, (create, from.saturating_sub(repeats).max(1)));
        self.send(id, Kind::Created(v1::WatchCreated { header: Some(header), from_revision: from, is_stale: false }))
            .await
    }

    /// Sends all events that are due.
    async fn pump(&mut self) -> Option<()> {
        for id in self.watches.keys().copied().collect::<Vec<_>>() {
            // A break may end all of them.
            while let Some((create, next)) = self.watches.get(&id).cloned() {
                let (applied, compacted) = self.service.look(|store, header| (header.revision, store.compacted));
                if next < compacted {
                    self.watches.remove(&id);
                    self.send(id, ended(ErrorCode::Compacted, compacted)).await?;
                } else if next > applied {
                    break;
                } else {
                    self.send_revision(id, &create, next).await?;
                    self.watches.entry(id).and_modify(|watch| watch.1 = next + 1);
                }
            }
        }
        Some(())
    }

    async fn send_revision(&mut self, id: u64, create: &v1::WatchCreate, revision: u64) -> Option<()> {
        let events = self.service.look(|store, _| store.events(create, revision));
        let (events_max, bookmarks) = {
            let mut script = self.service.0.lock();
            script.sent += events.len();
            (script.events_max, script.bookmarks)
        };
        if events.is_empty() && bookmarks {
            self.send(id, Kind::Bookmark(v1::WatchBookmark { revision })).await?;
        }
        let mut parts = events.chunks(events_max).peekable();
        while let Some(part) = parts.next() {
            let events = v1::WatchEvents { events: part.to_vec(), incomplete: parts.peek().is_some() };
            self.send(id, Kind::Events(events)).await?;
        }
        Some(())
    }

    async fn send(&mut self, watch_id: u64, kind: Kind) -> Option<()> {
        let response = |watch_id, kind| Ok(v1::WatchResponse { watch_id, also: Vec::new(), kind: Some(kind) });
        if let Some(Break { after, how }) = self.breaks
            && self.sent >= after
        {
            let last = match how {
                How::End => return None,
                How::Hang => std::future::pending().await,
                How::Garble => Err(Status::unavailable("the proxy lost its upstream")),
                How::Refuse => Err(refused_at(ErrorCode::Unavailable, 0).into()),
                How::EndWatches(code) => {
                    for id in self.watches.keys().copied().chain([watch_id]).collect::<Vec<_>>() {
                        let _ = self.answers.send(response(id, ended(code, 0))).await;
                    }
                    self.watches.clear();
                    self.breaks = None;
                    // A node that stops ends its streams, too.
                    return (code != ErrorCode::Unavailable).then_some(());
                }
            };
            let _ = self.answers.send(last).await;
            return None;
        }
        self.sent += 1;
        self.answers.send(response(watch_id, kind)).await.ok()
    }
}

fn ended(code: ErrorCode, revision: u64) -> Kind {
    let DetailedStatus { message, detail } = refused_at(code, revision);
    Kind::Ended(v1::WatchEnded { error: Some(detail), message })
}
