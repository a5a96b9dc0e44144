//! Buffers a client's log records (notices) for the host's logger.

use std::collections::VecDeque;
use std::sync::Arc;

use d_engine_client::{CancellationToken, LogRecord, Notice, Observer};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::messages::{NoticeKind, Noticed};

/// The maximum number of buffered notices. Beyond it the oldest are dropped, so that a host need not read them.
const BUFFERED_MAX: usize = 256;

/// The notices of a client that has this as its observer. Clones share one buffer.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Buffer>);

#[derive(Debug, Default)]
struct Buffer {
    notices: Mutex<VecDeque<Noticed>>,
    arrived: Notify,
    ended: CancellationToken,
}

impl Notices {
    /// Takes the next notice, if there is one.
    pub fn take(&self) -> Option<Noticed> {
        self.0.notices.lock().pop_front()
    }

    /// Waits for the next notice. Cancel safe. Returns `None` once the client is closed or dropped and the buffer is
    /// empty.
    pub async fn next(&self) -> Option<Noticed> {
        loop {
            let has_ended = self.0.ended.is_cancelled();
            let notice = self.take();
            if notice.is_some() || has_ended {
                return notice;
            }
            self.0.ended.run_until_cancelled(self.0.arrived.notified()).await;
        }
    }

    /// Whether the client was closed or dropped.
    pub fn has_ended(&self) -> bool {
        self.0.ended.is_cancelled()
    }

    pub(crate) fn end(&self) {
        self.0.ended.cancel();
    }
}

impl Observer for Notices {
    /// False, so that calls cost the same as without an observer.
    fn wants_calls(&self) -> bool {
        false
    }

    fn logged(&self, record: &LogRecord<'_>) {
        let line = Noticed { text: record.text.to_owned(), warning: record.is_warning, ..Noticed::default() };
        let noticed = match record.notice {
            Some(Notice::Leader(leader)) => Noticed {
                kind: NoticeKind::Leader.into(),
                node: leader.id.get(),
                address: leader.client_address.clone(),
                term: leader.term.get(),
                ..line
            },
            Some(Notice::WatchResumed) => Noticed { kind: NoticeKind::WatchResumed.into(), ..line },
            Some(Notice::LeaseLost(lease)) => {
                Noticed { kind: NoticeKind::LeaseLost.into(), lease: lease.get(), ..line }
            }
            Some(Notice::Registration(_)) => Noticed { kind: NoticeKind::Registration.into(), ..line },
            _ => line,
        };
        let mut notices = self.0.notices.lock();
        if notices.len() == BUFFERED_MAX {
            notices.pop_front();
        }
        notices.push_back(noticed);
        self.0.arrived.notify_one();
    }
}
