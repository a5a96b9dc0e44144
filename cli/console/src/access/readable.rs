//! The keys that the console's user may read.
//!
//! The server denies a whole range if one key in it is out of bounds. So a user who is limited to a prefix gets a
//! listing only if the console requests exactly the parts that the user's roles grant.

use d_engine_client::{Client, Error, KeyRange, KeyValue, Revision};
use d_engine_proto::v1::{Grant, RoleAccess};

use crate::app::App;

/// Ranges of keys, sorted and disjoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadableRanges {
    ranges: Vec<KeyRange>,
    /// Whether the user's permissions hide a part of the range that was requested.
    pub(crate) is_limited: bool,
}

impl ReadableRanges {
    /// The parts of `wanted` that the user may read. Fails with the server's denial if there are none.
    pub(crate) async fn find(app: &App, wanted: KeyRange) -> Result<Self, Error> {
        // Only the server knows everything that grants access, such as `tls.access_file`, so the console tries the
        // whole range first.
        let denial = match app.client.range(wanted.clone()).limit(1).keys_only().await {
            Ok(_) => return Ok(Self { ranges: vec![wanted], is_limited: false }),
            Err(error) if error.is_permission_denied() => error,
            Err(error) => return Err(error),
        };
        let roles = app.access().await.map(|access| access.roles).unwrap_or_default();
        let readable = Self::granted(&roles).within(&wanted);
        if readable.ranges.is_empty() { Err(denial) } else { Ok(readable) }
    }

    fn granted(roles: &[RoleAccess]) -> Self {
        let mut grants: Vec<_> =
            roles.iter().flat_map(|role| &role.grants).filter(|grant| grant.read).map(range_of).collect();
        grants.sort_by(|one, other| one.start().cmp(other.start()));
        let mut ranges: Vec<KeyRange> = Vec::new();
        for grant in grants {
            let rest = match ranges.last() {
                None => Some(grant),
                Some(last) if last.end().is_empty() => break,
                Some(last) => intersection(&grant, &KeyRange::from(last.end())),
            };
            ranges.extend(rest);
        }
        Self { ranges, is_limited: true }
    }

    /// The part that lies in `range`.
    pub(crate) fn within(&self, range: &KeyRange) -> Self {
        let ranges = self.ranges.iter().filter_map(|own| intersection(own, range)).collect();
        Self { ranges, is_limited: self.is_limited }
    }

    pub(crate) fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Reads up to `limit` keys without their values, beginning at `from`. Also returns where to continue, if more keys
    /// may follow. Reads at most one of the ranges.
    pub(crate) async fn page(
        &self,
        client: &Client,
        from: &[u8],
        limit: usize,
        revision: Revision,
    ) -> Result<(Vec<KeyValue>, Option<Vec<u8>>), Error> {
        let mut ranges = self.within(&KeyRange::from(from)).ranges.into_iter();
        let Some(range) = ranges.next() else { return Ok((Vec::new(), None)) };
        let page = client.range(range).limit(limit as u64).keys_only().revision(revision).await?;
        Ok((page.kvs, page.rest.or_else(|| ranges.next()).map(|rest| rest.start().to_vec())))
    }

    pub(crate) async fn count(&self, client: &Client, revision: Revision) -> Result<u64, Error> {
        let mut total = 0;
        for range in &self.ranges {
            total += client.range(range.clone()).count_only().revision(revision).await?.count.unwrap_or_default();
        }
        Ok(total)
    }
}

pub(super) fn range_of(grant: &Grant) -> KeyRange {
    let range = grant.range.clone().unwrap_or_default();
    KeyRange::between(range.start, range.end)
}

/// `None` if the ranges have no key in common.
fn intersection(one: &KeyRange, other: &KeyRange) -> Option<KeyRange> {
    let start = one.start().max(other.start());
    // An empty end is no bound.
    match [one.end(), other.end()].into_iter().filter(|end| !end.is_empty()).min() {
        None => Some(KeyRange::from(start)),
        Some(end) => (start < end).then(|| KeyRange::between(start, end)),
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1;

    use super::*;

    fn granted(grants: &[(&'static str, &'static str, bool)]) -> ReadableRanges {
        let grants = grants.iter().map(|&(start, end, read)| {
            let range = Some(v1::KeyRange { start: start.into(), end: end.into() });
            Grant { range, read, write: true }
        });
        ReadableRanges::granted(&[RoleAccess { name: String::new(), grants: grants.collect() }])
    }

    #[test]
    fn overlapping_permissions_yield_each_key_once() {
        let grants = [("x", "", true), ("a", "d", true), ("b", "c", true), ("c", "f", true), ("g", "h", false)];
        let readable = granted(&[&grants[..], &[("y", "z", true)]].concat());
        assert_eq!(readable.ranges, [KeyRange::between("a", "d"), KeyRange::between("d", "f"), KeyRange::from("x")]);
        assert_eq!(readable.within(&KeyRange::prefix("x/")).ranges, [KeyRange::prefix("x/")]);
        assert_eq!(readable.within(&KeyRange::between("f", "x")).ranges, []);
    }
}
