//! Size limits for responses. Every key is charged to a [`ResponseBudget`] before it is added to a response. So no
//! response exceeds what clients accept, however it is composed, and building stops as soon as it is too large.

use bytes::Bytes;
use d_engine_proto::answers::KeyValue;
use d_engine_proto::{limits, v1};

use super::error::KvError;
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX};
use crate::storage::versions::{KeyVersion, VersionNumbers};

pub(super) const WITH_VALUE: bool = true;

/// The remaining size budget for the response to one request, including nested transactions.
#[derive(Debug)]
pub(super) struct ResponseBudget {
    /// Bytes left for the whole response. Exceeding them rejects the request.
    bytes: u64,
    /// Bytes left on the page. Range reads are paginated, and all ranges of a transaction share one page, so many
    /// ranges get no more than a single range does. Keys that do not fit are left for the client's next request. These
    /// bytes also count towards `bytes`.
    page_bytes: u64,
    /// Keys left for all ranges together.
    page_keys: u64,
    page_is_empty: bool,
}

const _: () = {
    // Any key-value pair within `REQUEST_BYTES_MAX` fits into a response together with the start key of the next page,
    // so no get, single write or single range of such pairs is rejected. For larger pairs, see `check_response_size`.
    assert!(2 * limits::REQUEST_BYTES_MAX < limits::ANSWER_BYTES_MAX);
    assert!(limits::RANGE_PAGE_BYTES_MAX <= limits::REQUEST_BYTES_MAX);
    // The overhead of a response (a header, and a few dozen bytes for each operation) fits into the rest of the 4 MiB
    // that generated gRPC stubs accept in every language.
    assert!(limits::ANSWER_BYTES_MAX + 256 * limits::TXN_OPERATIONS_MAX <= 4 << 20);
};

impl Default for ResponseBudget {
    fn default() -> Self {
        Self {
            bytes: limits::ANSWER_BYTES_MAX,
            page_bytes: limits::RANGE_PAGE_BYTES_MAX,
            page_keys: limits::RANGE_PAGE_KEYS_MAX,
            page_is_empty: true,
        }
    }
}

impl ResponseBudget {
    pub(super) fn charge_and_convert(&mut self, version: &KeyVersion) -> Result<v1::KeyValue, KvError> {
        self.charge(encoded_size(version, WITH_VALUE))?;
        Ok(key_value(version))
    }

    /// Charges a version to the page that all ranges share; `false` if the page is full. The first key always fits,
    /// however large, so that pagination makes progress.
    pub(super) fn try_charge_to_page(&mut self, version: &KeyVersion, with_value: bool) -> Result<bool, KvError> {
        let bytes = encoded_size(version, with_value);
        let fits = self.page_is_empty || (self.page_keys > 0 && bytes <= self.page_bytes);
        if fits {
            self.charge(bytes)?;
            self.page_bytes = self.page_bytes.saturating_sub(bytes);
            self.page_keys = self.page_keys.saturating_sub(1);
            self.page_is_empty = false;
        }
        Ok(fits)
    }

    pub(super) fn page_remaining(&self) -> (u64, u64) {
        (self.page_keys, self.page_bytes)
    }

    pub(super) fn charge(&mut self, bytes: u64) -> Result<(), KvError> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(KvError::AnswerTooLarge)?;
        Ok(())
    }
}

/// The bytes that all etcd transactions of one log entry may still return, and the keys that they may still
/// scan. The accounting is identical on every member.
#[derive(Clone, Copy, Debug)]
pub(super) struct EtcdTxnBudget {
    bytes: u64,
    keys: u64,
    /// Whether this is the entry's first transaction, which has the whole budget: if it exceeds the budget, a retry
    /// cannot succeed (`PlanTooLarge`). A later transaction may succeed in another entry (`PlansTooLarge`).
    is_first: bool,
}

impl Default for EtcdTxnBudget {
    fn default() -> Self {
        Self { bytes: PLAN_ANSWER_BYTES_MAX, keys: PLAN_KEYS_MAX, is_first: true }
    }
}

impl EtcdTxnBudget {
    /// For etcd ranges outside a transaction.
    pub(super) const UNLIMITED: Self = Self { bytes: u64::MAX, keys: u64::MAX, is_first: true };

    /// The budget of a read-only transaction that may return at most `bytes`.
    pub(super) fn for_read_only_txn(bytes: u64) -> Self {
        Self { bytes: bytes.min(PLAN_ANSWER_BYTES_MAX), ..Self::default() }
    }

    /// The budget after a rejected transaction: the keys that it scanned are charged, but its response is not.
    pub(super) fn refund_response_bytes(self, before_txn: Self) -> Self {
        Self { bytes: before_txn.bytes, ..self }
    }

    pub(super) fn for_next_txn(self) -> Self {
        Self { is_first: false, ..self }
    }

    pub(super) fn charge_scanned_key(&mut self) -> Result<(), KvError> {
        self.charge_scanned_keys(1)
    }

    /// Charges scanned keys. A failure exhausts the budget for the next transaction too, as if the keys had been
    /// charged one by one.
    pub(super) fn charge_scanned_keys(&mut self, keys: u64) -> Result<(), KvError> {
        let left = self.keys.checked_sub(keys);
        self.keys = left.unwrap_or(0);
        left.map(drop).ok_or_else(|| self.exceeded())
    }

    pub(super) fn charge(&mut self, version: &KeyVersion, with_value: bool) -> Result<(), KvError> {
        self.bytes = self.bytes.checked_sub(encoded_size(version, with_value)).ok_or_else(|| self.exceeded())?;
        Ok(())
    }

    fn exceeded(&self) -> KvError {
        if self.is_first { KvError::PlanTooLarge } else { KvError::PlansTooLarge }
    }
}

pub(super) fn encoded_size(version: &KeyVersion, with_value: bool) -> u64 {
    borrowed_key_value(version, with_value).len_in_response() as u64
}

/// Returns the version if it fits into a response by itself. A value that was written through etcd's API or imported
/// from etcd's files may be too large.
#[inline]
pub(crate) fn check_response_size(version: &KeyVersion) -> Result<&KeyVersion, KvError> {
    // Most gets skip the computation of the encoded size.
    if version.value().len() as u64 > limits::REQUEST_BYTES_MAX {
        ResponseBudget::default().charge(encoded_size(version, WITH_VALUE))?;
    }
    Ok(version)
}

pub(crate) fn borrowed_key_value(version: &KeyVersion, with_value: bool) -> KeyValue<'_> {
    let VersionNumbers { create_revision, mod_revision, version: put_count, lease } = **version;
    KeyValue {
        key: version.key(),
        value: if with_value { version.value() } else { &[] },
        create_revision: create_revision.get(),
        mod_revision: mod_revision.get(),
        version: put_count,
        lease: lease.get(),
    }
}

pub(crate) fn key_value(version: &KeyVersion) -> v1::KeyValue {
    let (key, value) = version.to_bytes();
    to_message(version, key, value)
}

pub(crate) fn key_only(version: &KeyVersion) -> v1::KeyValue {
    to_message(version, Bytes::copy_from_slice(version.key()), Bytes::new())
}

fn to_message(numbers: &VersionNumbers, key: Bytes, value: Bytes) -> v1::KeyValue {
    let VersionNumbers { create_revision, mod_revision, version, lease } = *numbers;
    v1::KeyValue {
        key,
        value,
        create_revision: create_revision.get(),
        mod_revision: mod_revision.get(),
        version,
        lease: lease.get(),
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision};
    use prost::Message;

    use super::*;

    #[test]
    fn encoded_size_matches_protobuf_length() {
        for key_len in [0, 1, 100, 127, 128, 20_000] {
            for number in [0, 1, 127, 128, u64::MAX] {
                let (create_revision, mod_revision) = (Revision(number), Revision(number / 2));
                let numbers = VersionNumbers { create_revision, mod_revision, version: 3, lease: LeaseId(number) };
                let version = KeyVersion::new(&vec![b'k'; key_len], &vec![b'v'; 2 * key_len], numbers);
                for (with_value, kv) in [(true, key_value(&version)), (false, key_only(&version))] {
                    let response = v1::RangeResponse { kvs: vec![kv], ..Default::default() };
                    assert_eq!(encoded_size(&version, with_value), response.encoded_len() as u64, "{version:?}");
                }
            }
        }
    }
}
