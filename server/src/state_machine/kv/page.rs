//! Pagination of range reads: fills one page of keys within the size limits of a response, and computes where the next
//! page begins.

use bytes::Bytes;
use d_engine_proto::v1;

use super::budget::{ResponseBudget, key_only, key_value};
use super::command::{Projection, RangeQuery};
use super::error::KvError;
use super::keys::KeyTree;
use super::read::KeySource;
use crate::storage::versions::{KeyVersion, ScanOrder};

pub(crate) struct RangePage {
    /// The keys in the requested order; empty for a count-only request.
    pub(crate) versions: Vec<KeyVersion>,
    pub(crate) with_values: bool,
    /// The number of keys on this page, or in the whole interval for a count-only request. `None` if more pages follow.
    pub(crate) count: Option<u64>,
    /// The bound for the next page's request: its start (inclusive), or in descending order its end (exclusive). `None`
    /// on the last page.
    pub(crate) next: Option<Bytes>,
}

impl RangePage {
    pub(super) fn count_only(count: u64) -> Self {
        Self { versions: Vec::new(), with_values: false, count: Some(count), next: None }
    }
}

impl From<RangePage> for v1::RangeResponse {
    fn from(page: RangePage) -> Self {
        let RangePage { versions, with_values, count, next } = page;
        let to_message = if with_values { key_value } else { key_only };
        let kvs = versions.iter().map(to_message).collect();
        Self { header: None, kvs, count, more: next.is_some(), next: next.unwrap_or_default() }
    }
}

/// Reads from memory, so there are no storage errors.
impl KeySource for &KeyTree {
    type Error = KvError;

    fn get(&self, key: &[u8]) -> Result<Option<KeyVersion>, KvError> {
        Ok(KeyTree::get(self, key).cloned())
    }

    fn range(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<v1::RangeResponse, KvError> {
        Ok(self.page(query, budget)?.into())
    }
}

impl KeyTree {
    pub(super) fn page(&self, query: &RangeQuery, budget: &mut ResponseBudget) -> Result<RangePage, KvError> {
        if query.projection == Projection::Count {
            return Ok(RangePage::count_only(self.count(&query.interval) as u64));
        }
        let mut versions = self.scan_interval(&query.interval).cloned();
        fill_page(query, budget, || {
            Ok(match query.order {
                ScanOrder::Ascending => versions.next(),
                ScanOrder::Descending => versions.next_back(),
            })
        })
    }
}

/// Fills a page with the versions that `fetch` yields in the query's order. Fetches only one version more than the page
/// holds, so reading an interval page by page costs no more than reading it at once.
pub(super) fn fill_page<E: From<KvError>>(
    query: &RangeQuery,
    budget: &mut ResponseBudget,
    mut fetch: impl FnMut() -> Result<Option<KeyVersion>, E>,
) -> Result<RangePage, E> {
    let with_values = query.projection == Projection::KeysAndValues;
    let (mut versions, mut count) = (Vec::new(), 0);
    while let Some(version) = fetch()? {
        if query.limit == Some(count) || !budget.try_charge_to_page(&version, with_values)? {
            let next = bound_of_next_page(query, versions.last(), &version);
            budget.charge(next.len() as u64)?;
            return Ok(RangePage { versions, with_values, count: None, next: Some(next) });
        }
        versions.push(version);
        count += 1;
    }
    Ok(RangePage { versions, with_values, count: Some(count), next: None })
}

/// The value of `RangePage::next`. `last` is the last version on this page, and `left_out` is the first after it.
fn bound_of_next_page(query: &RangeQuery, last: Option<&KeyVersion>, left_out: &KeyVersion) -> Bytes {
    match (query.order, last) {
        (ScanOrder::Ascending, _) => left_out.to_bytes().0,
        (ScanOrder::Descending, Some(last)) => last.to_bytes().0,
        // All ranges of a transaction share one page's budget, and earlier ranges have used it up. This page is empty,
        // so the next page begins where this one did.
        (ScanOrder::Descending, None) => query.interval.end.clone().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{LeaseId, Revision};

    use super::super::interval::KeyInterval;
    use super::*;
    use crate::storage::versions::VersionNumbers;

    #[test]
    fn page_fetches_only_one_key_beyond_its_limit() {
        let (create_revision, mod_revision) = (Revision(1), Revision(1));
        let numbers = VersionNumbers { create_revision, mod_revision, version: 1, lease: LeaseId(0) };
        let version = |number: u64| KeyVersion::new(&number.to_be_bytes(), b"", numbers);
        let interval = KeyInterval { start: Bytes::new(), end: None };
        let query = RangeQuery { interval, limit: Some(3), order: ScanOrder::Ascending, projection: Projection::Keys };
        let mut fetched = 0;
        let page = fill_page::<KvError>(&query, &mut ResponseBudget::default(), || {
            fetched += 1;
            Ok(Some(version(fetched)))
        });
        let page = page.unwrap();
        assert_eq!((page.versions.len(), page.count, fetched), (3, None, 4));
        assert_eq!(page.next, Some(version(4).to_bytes().0));
    }
}
