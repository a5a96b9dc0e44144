//! One page of a range, and the cursor that leads to the next. Every language pages through this code.
//!
//! A cursor is the text `REVISION-RETURNED-BOUND`: the revision of the pages, the number of keys so far, and the bound of
//! the next page in hexadecimal. It holds all the state, so another process can continue with it.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1;
use data_encoding::HEXLOWER_PERMISSIVE;

use super::raw::read_policy;
use super::read::rest_of_limit;
use crate::client::Client;
use crate::types::{Error, ErrorKind, KeyRange};

const OPERATION: &str = "range";

/// How the pages of a range follow each other. Intended for language bindings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Paging {
    /// Whether the request's limit counts over all pages. Otherwise it is the size of each page.
    pub limit_is_total: bool,
    /// See [`Range::through_compaction`](crate::Range::through_compaction).
    pub through_compaction: bool,
}

impl Client {
    /// Reads one page, and returns it with the cursor of the next page, if there is one. Pass the same `request` for each
    /// page, and an empty `cursor` for the first. Intended for language bindings.
    ///
    /// # Errors
    /// The same as for [`Range::page`](crate::Range::page).
    #[doc(hidden)]
    pub async fn request_page(
        &self,
        mut request: v1::RangeRequest,
        cursor: &str,
        paging: Paging,
        timeout: Option<Duration>,
    ) -> Result<(v1::RangeResponse, Option<String>), Error> {
        if paging.through_compaction && request.read.as_ref().is_some_and(|read| read.revision != 0) {
            let message = "a read at a past revision cannot continue through a compaction: remove one of the options";
            return Err(Error::invalid(OPERATION, message));
        }
        let (limit, mut returned) = (if paging.limit_is_total { request.limit } else { 0 }, 0);
        if !cursor.is_empty() {
            let foreign = || Error::invalid(OPERATION, "the cursor is not one that a page of this range has returned");
            let cursor = Cursor::parse(cursor).ok_or_else(foreign)?;
            returned = cursor.returned;
            if limit != 0 {
                request.limit = rest_of_limit(limit, returned).ok_or_else(foreign)?;
            }
            cursor.resume(&mut request).ok_or_else(foreign)?;
        }
        let policy = read_policy(self, &mut request, timeout.unwrap_or_else(|| self.call_timeout()))?;
        // A call adds the namespace to the request that it is given.
        let retry = paging.through_compaction.then(|| request.clone());
        let page = match (self.call(&mut request, policy).await, retry) {
            (Err(error), Some(mut retry)) if error.kind() == ErrorKind::Compacted => {
                retry.read.get_or_insert_default().revision = 0;
                self.call(&mut retry, policy).await?
            }
            (page, _) => page?,
        };
        let returned = returned.saturating_add(page.kvs.len());
        let next = (page.more && rest_of_limit(limit, returned).is_some()).then(|| {
            let revision = page.header.as_ref().map_or(0, |header| header.revision);
            Cursor { revision, returned, bound: page.next.clone() }.to_string()
        });
        Ok((page, next))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) revision: u64,
    pub(super) returned: usize,
    /// The start of the next page, or its end in descending order. For a history, the server's page token.
    pub(super) bound: Bytes,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (revision, rest) = text.split_once('-')?;
        let (returned, hex) = rest.split_once('-')?;
        let bound = HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?.into();
        Some(Self { revision: revision.parse().ok()?, returned: returned.parse().ok()?, bound })
    }

    /// Narrows the request to the keys after the cursor. `None` if the cursor is outside its range: applications hand
    /// cursors to their users, who must not reach other keys with them.
    fn resume(self, request: &mut v1::RangeRequest) -> Option<()> {
        let is_descending = request.order() == v1::RangeOrder::Descending;
        let range = request.range.get_or_insert_default();
        if self.bound.is_empty() || !KeyRange::between(&range.start, &range.end).contains(&self.bound) {
            return None;
        }
        *(if is_descending { &mut range.end } else { &mut range.start }) = self.bound;
        let read = request.read.get_or_insert_default();
        (read.revision, read.min_revision) = (self.revision, read.min_revision.max(self.revision));
        Some(())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.revision, self.returned, HEXLOWER_PERMISSIVE.encode(&self.bound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(bound: &'static [u8]) -> Cursor {
        Cursor { revision: 9, returned: 2, bound: Bytes::from_static(bound) }
    }

    #[test]
    fn a_cursor_survives_as_text_and_other_text_is_rejected() {
        assert_eq!(cursor(b"k\0\xff").to_string(), "9-2-6b00ff");
        assert_eq!(Cursor::parse("9-2-6b00ff"), Some(cursor(b"k\0\xff")));
        for text in ["", "9", "9-2", "9-2-6", "9-2-zz", "x-2-6b", "9--6b", "9-2-6ä"] {
            assert_eq!(Cursor::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_cursor_resumes_at_its_revision_and_only_within_the_range() {
        let resumed = |bound, order: v1::RangeOrder| {
            let range = Some(KeyRange::prefix("k").into());
            let mut request = v1::RangeRequest { range, order: order.into(), ..Default::default() };
            cursor(bound).resume(&mut request)?;
            let (range, read) = (request.range?, request.read?);
            Some((KeyRange::between(range.start, range.end), read.revision, read.min_revision))
        };
        assert_eq!(resumed(b"k2", v1::RangeOrder::Ascending), Some((KeyRange::between("k2", "l"), 9, 9)));
        assert_eq!(resumed(b"k2", v1::RangeOrder::Descending), Some((KeyRange::between("k", "k2"), 9, 9)));
        for bound in [&b""[..], b"a", b"z"] {
            assert_eq!(resumed(bound, v1::RangeOrder::Ascending), None);
            assert_eq!(resumed(bound, v1::RangeOrder::Descending), None);
        }
    }
}
