//! The log of a client.

use d_engine_bridge::{IoThread, Notices};
use prost::Message;

/// The log of a client. It does not keep the client alive, and goes on while a detached lock or registration does.
#[derive(Debug, uniffi::Object)]
pub struct NativeLog(pub(crate) Notices, pub(crate) IoThread);

#[uniffi::export]
impl NativeLog {
    /// Waits for the next record, an encoded `Noticed`. There is none once the client has ended and all were taken.
    pub fn next_record(&self) -> Option<Vec<u8>> {
        Some(self.1.run(self.0.next()).ok()??.encode_to_vec())
    }
}
