//! Events of a client that concern no single call, for the log of its host.

use std::collections::VecDeque;
use std::sync::Arc;

use d_engine_client::{Notice, Observer};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::messages::{NoticeKind, Noticed};

/// Limit of the notices that are buffered for a host. Beyond it the oldest are dropped, so that a host need not read
/// them.
const WAITING_MAX: usize = 256;

/// The notices of a client that has this as its observer. Clones share one buffer.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    notices: Mutex<VecDeque<Noticed>>,
    arrived: Notify,
}

impl Notices {
    /// Takes the next notice, if there is one.
    #[must_use]
    pub fn take(&self) -> Option<Noticed> {
        self.0.notices.lock().pop_front()
    }

    /// Waits for the next notice. Dropping the future loses none.
    pub async fn next(&self) -> Noticed {
        loop {
            if let Some(notice) = self.0.notices.lock().pop_front() {
                return notice;
            }
            self.0.arrived.notified().await;
        }
    }
}

impl Observer for Notices {
    /// False, so that calls cost the same as without an observer.
    fn wants_calls(&self) -> bool {
        false
    }

    fn noticed(&self, notice: &Notice) {
        let noticed = match notice {
            Notice::Leader(leader) => Noticed {
                kind: NoticeKind::Leader.into(),
                node: leader.id.get(),
                address: leader.client_address.clone(),
                term: leader.term.get(),
                ..Noticed::default()
            },
            Notice::WatchResumed => Noticed { kind: NoticeKind::WatchResumed.into(), ..Noticed::default() },
            Notice::LeaseLost(lease) => {
                Noticed { kind: NoticeKind::LeaseLost.into(), lease: lease.get(), ..Noticed::default() }
            }
            Notice::Registration(error) => Noticed {
                kind: NoticeKind::Registration.into(),
                text: error.message().to_owned(),
                ..Noticed::default()
            },
            // Sessions are internal to the client.
            _ => return,
        };
        let mut notices = self.0.notices.lock();
        if notices.len() == WAITING_MAX {
            notices.pop_front();
        }
        notices.push_back(noticed);
        self.0.arrived.notify_one();
    }
}
