//! The store's [`Sessions`] for a state machine that has no users and no history on disk.

use bytes::Bytes;
use d_engine_proto::{SessionId, v1};

use super::command::SessionRequest;
use super::error::KvError;
use super::sessions::Sessions;
use crate::state_machine::StoreTime;

const ANY_USER: u64 = 0;

/// Sessions with their cached responses.
#[derive(Default)]
pub(in crate::state_machine) struct SessionTable(Sessions);

impl SessionTable {
    /// Opens a session under an ID that was never used. Only this makes the table grow, so only this removes expired
    /// sessions, and they need neither a timer nor renewals.
    pub(in crate::state_machine) fn open(&mut self, id: u64, ttl_ms: u64, now: StoreTime) -> Result<(), KvError> {
        while let Some((_, expired)) = self.0.next_due().filter(|(deadline, _)| *deadline <= now) {
            self.0.close(expired);
        }
        self.0.open(SessionId(id), ttl_ms, now, ANY_USER)
    }

    /// Returns the response of `apply`, or the cached response if the command is a retry.
    pub(in crate::state_machine) fn apply_once(
        &mut self,
        call: v1::SessionCall,
        payload_hash: u64,
        now: StoreTime,
        apply: impl FnOnce() -> Bytes,
    ) -> Result<Bytes, KvError> {
        let v1::SessionCall { session, sequence, acknowledged_through } = call;
        let call = SessionRequest { session: SessionId(session), sequence, acknowledged_through, payload_hash };
        if let Some(cached) = self.0.admit(&call, now, ANY_USER)? {
            return Ok(cached);
        }
        let response = apply();
        self.0.cache_answer(&call, &response);
        Ok(response)
    }

    /// Discards the list of changed sessions, which only the key-value store needs, for its history.
    pub(in crate::state_machine) fn end_entry(&mut self) {
        drop(self.0.take_records());
    }

    /// The ID and the encoded [`v1::StoredSession`] of each session.
    pub(in crate::state_machine) fn records(&self) -> impl Iterator<Item = (u64, Vec<u8>)> + '_ {
        self.0.records().map(|(id, record)| (id.0, record))
    }

    /// The reverse of [`records`](Self::records).
    pub(in crate::state_machine) fn restore(records: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Result<Self, String> {
        let mut sessions = Sessions::default();
        for (id, record) in records {
            sessions.restore(SessionId(id), &record.into()).map_err(|violation| violation.to_string())?;
        }
        Ok(Self(sessions))
    }
}
