//! Bounds on answers. Every key of an answer is first taken from an [`AnswerBudget`], so that no answer, however it is
//! put together, outgrows what clients accept, and none is built any further once it is too large.

use bytes::Bytes;
use d_engine_proto::answers::KeyValue;
use d_engine_proto::{limits, v1};

use super::error::KvError;
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX};
use crate::storage::versions::{KeyVersion, VersionNumbers};

/// What the answer to one request may still hold, nested transactions included.
#[derive(Debug)]
pub(super) struct AnswerBudget {
    /// For the whole answer; what exceeds it refuses the request.
    bytes: u64,
    /// For its ranges together, a part of the above; what exceeds it is left for the next page. A transaction of many
    /// ranges gets no more than a single range does.
    page_bytes: u64,
    page_keys: u64,
    page_is_empty: bool,
}

const _: () = {
    // A key, whatever its length, fits beside the bound of a next page: no get, single write or single range is
    // refused.
    assert!(2 * limits::REQUEST_BYTES_MAX < limits::ANSWER_BYTES_MAX);
    assert!(limits::RANGE_PAGE_BYTES_MAX <= limits::REQUEST_BYTES_MAX);
    // What an answer has besides keys and values, a header and a few dozen bytes for each operation, fits in what is
    // left of the 4 MiB that generated stubs of every language accept.
    assert!(limits::ANSWER_BYTES_MAX + 256 * limits::TXN_OPERATIONS_MAX <= 4 << 20);
};

impl Default for AnswerBudget {
    fn default() -> Self {
        Self {
            bytes: limits::ANSWER_BYTES_MAX,
            page_bytes: limits::RANGE_PAGE_BYTES_MAX,
            page_keys: limits::RANGE_PAGE_KEYS_MAX,
            page_is_empty: true,
        }
    }
}

impl AnswerBudget {
    /// A version as answers carry it, if it fits.
    pub(super) fn key_value(&mut self, version: &KeyVersion) -> Result<v1::KeyValue, KvError> {
        self.take(size(version, true))?;
        Ok(key_value(version))
    }

    /// Makes room for a version on the page that ranges share; `false` if the page is full. The first key always fits,
    /// however large, so that every range gets on.
    pub(super) fn take_on_page(&mut self, version: &KeyVersion, with_value: bool) -> Result<bool, KvError> {
        let bytes = size(version, with_value);
        let fits = self.page_is_empty || (self.page_keys > 0 && bytes <= self.page_bytes);
        if fits {
            self.take(bytes)?;
            self.page_bytes = self.page_bytes.saturating_sub(bytes);
            self.page_keys = self.page_keys.saturating_sub(1);
            self.page_is_empty = false;
        }
        Ok(fits)
    }

    /// The keys and the bytes for which the page still has room.
    pub(super) fn page_room(&self) -> (u64, u64) {
        (self.page_keys, self.page_bytes)
    }

    /// Takes bytes of any kind.
    pub(super) fn take(&mut self, bytes: u64) -> Result<(), KvError> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(KvError::AnswerTooLarge)?;
        Ok(())
    }
}

/// What the plans of one log entry may still answer and read, together. Every member counts the same.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryBudget {
    bytes: u64,
    keys: u64,
    /// Whether this is the first plan of the entry. If even that exceeds the budget, there is no point in a retry.
    is_first: bool,
}

impl Default for EntryBudget {
    fn default() -> Self {
        Self { bytes: PLAN_ANSWER_BYTES_MAX, keys: PLAN_KEYS_MAX, is_first: true }
    }
}

impl EntryBudget {
    /// For selections that belong to no plan.
    pub(super) const UNLIMITED: Self = Self { bytes: u64::MAX, keys: u64::MAX, is_first: true };

    /// For a plan that only reads, and may return at most `bytes`.
    pub(super) fn of_read(bytes: u64) -> Self {
        Self { bytes: bytes.min(PLAN_ANSWER_BYTES_MAX), ..Self::default() }
    }

    /// What a refused plan leaves: the keys that it read count, its answer does not.
    pub(super) fn without_answer(self, before: Self) -> Self {
        Self { bytes: before.bytes, ..self }
    }

    /// What is left for the next plan of the entry.
    pub(super) fn for_next_plan(self) -> Self {
        Self { is_first: false, ..self }
    }

    pub(super) fn take_key(&mut self) -> Result<(), KvError> {
        self.take_keys(1)
    }

    /// If there are too few, none is left for the next plan, as if they had been taken one by one.
    pub(super) fn take_keys(&mut self, keys: u64) -> Result<(), KvError> {
        let left = self.keys.checked_sub(keys);
        self.keys = left.unwrap_or(0);
        left.map(drop).ok_or_else(|| self.exceeded())
    }

    pub(super) fn take(&mut self, version: &KeyVersion, with_value: bool) -> Result<(), KvError> {
        self.bytes = self.bytes.checked_sub(size(version, with_value)).ok_or_else(|| self.exceeded())?;
        Ok(())
    }

    fn exceeded(&self) -> KvError {
        if self.is_first { KvError::PlanTooLarge } else { KvError::PlansTooLarge }
    }
}

/// Bytes that a key takes in an answer.
pub(super) fn size(version: &KeyVersion, with_value: bool) -> u64 {
    answered(version, with_value).len_in_response() as u64
}

/// The version, if it fits in a response by itself. A value from etcd's API or from etcd's files may not.
#[inline]
pub(crate) fn fitting(version: &KeyVersion) -> Result<&KeyVersion, KvError> {
    // Most gets skip the computation of the encoded size.
    if version.value().len() as u64 > limits::REQUEST_BYTES_MAX {
        AnswerBudget::default().take(size(version, true))?;
    }
    Ok(version)
}

/// A version as answers carry it, with its value or without.
pub(crate) fn answered(version: &KeyVersion, with_value: bool) -> KeyValue<'_> {
    let VersionNumbers { create_revision, mod_revision, version: puts, lease } = **version;
    KeyValue {
        key: version.key(),
        value: if with_value { version.value() } else { &[] },
        create_revision: create_revision.get(),
        mod_revision: mod_revision.get(),
        version: puts,
        lease: lease.get(),
    }
}

/// The same as a message.
pub(crate) fn key_value(version: &KeyVersion) -> v1::KeyValue {
    let (key, value) = version.to_bytes();
    to_message(version, key, value)
}

/// The same as a message, without the value.
pub(crate) fn key_only(version: &KeyVersion) -> v1::KeyValue {
    to_message(version, Bytes::copy_from_slice(version.key()), Bytes::new())
}

fn to_message(numbers: &VersionNumbers, key: Bytes, value: Bytes) -> v1::KeyValue {
    v1::KeyValue {
        key,
        value,
        create_revision: numbers.create_revision.get(),
        mod_revision: numbers.mod_revision.get(),
        version: numbers.version,
        lease: numbers.lease.get(),
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision};
    use prost::Message;

    use super::*;

    #[test]
    fn a_key_costs_what_its_answer_takes() {
        for bytes in [0, 1, 100, 127, 128, 20_000] {
            for number in [0, 1, 127, 128, u64::MAX] {
                let (create_revision, mod_revision) = (Revision(number), Revision(number / 2));
                let numbers = VersionNumbers { create_revision, mod_revision, version: 3, lease: LeaseId(number) };
                let version = KeyVersion::new(&vec![b'k'; bytes], &vec![b'v'; 2 * bytes], numbers);
                for (with_value, kv) in [(true, key_value(&version)), (false, key_only(&version))] {
                    let response = v1::RangeResponse { kvs: vec![kv], ..Default::default() };
                    assert_eq!(size(&version, with_value), response.encoded_len() as u64, "{version:?}");
                }
            }
        }
    }
}
