//! [`Sessions`] for an application's typed state machine, which has no users and no history on disk.

use bytes::Bytes;
use d_engine_proto::{SessionId, v1};

use super::command::SessionRequest;
use super::error::KvError;
use super::sessions::Sessions;
use crate::state_machine::StoreTime;

/// The user ID that may use any session. Every call passes it, because a typed state machine has no users.
const ANY_USER: u64 = 0;

#[derive(Default)]
pub(in crate::state_machine) struct SessionTable(Sessions);

impl SessionTable {
    /// Opens a session under an ID that was never used. Expired sessions are removed only here, because the table grows
    /// only here. So sessions need neither an expiry timer nor explicit renewals.
    pub(in crate::state_machine) fn open(&mut self, id: u64, ttl_ms: u64, now: StoreTime) -> Result<(), KvError> {
        while let Some((_, expired_id)) = self.0.next_to_expire().filter(|(deadline, _)| *deadline <= now) {
            self.0.close(expired_id);
        }
        self.0.open(SessionId(id), ttl_ms, now, ANY_USER)
    }

    /// Returns the response of `apply`, or the cached response if the command is a retry.
    pub(in crate::state_machine) fn apply_once(
        &mut self,
        session_call: v1::SessionCall,
        payload_hash: u64,
        now: StoreTime,
        apply: impl FnOnce() -> Bytes,
    ) -> Result<Bytes, KvError> {
        let request = SessionRequest::new(session_call, payload_hash);
        if let Some(cached) = self.0.admit_or_replay(&request, now, ANY_USER)? {
            return Ok(cached);
        }
        let response = apply();
        self.0.cache_response(&request, &response);
        Ok(response)
    }

    /// Discards the list of changed sessions, which would otherwise grow forever. Only the key-value store uses that
    /// list, to write the changed sessions to disk.
    pub(in crate::state_machine) fn clear_dirty_sessions(&mut self) {
        drop(self.0.take_dirty_records());
    }

    /// The ID and the encoded [`v1::StoredSession`] of each session.
    pub(in crate::state_machine) fn records(&self) -> impl Iterator<Item = (u64, Vec<u8>)> + '_ {
        self.0.records().map(|(id, record)| (id.0, record))
    }

    pub(in crate::state_machine) fn restore(records: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Result<Self, String> {
        let mut sessions = Sessions::default();
        for (id, record) in records {
            sessions.restore(SessionId(id), &record.into()).map_err(|violation| violation.to_string())?;
        }
        Ok(Self(sessions))
    }
}
