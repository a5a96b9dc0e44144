//! Reads of key ranges: as a whole, page by page, or one page at a time with a cursor.

use std::future::IntoFuture;

use d_engine_proto::v1;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, stream};

use super::page::Paging;
use super::read::ReadOptions;
use super::read_methods;
use crate::client::Client;
use crate::types::{Error, Header, KeyRange, KeyValue};

/// A read of a range of keys at one revision. Await it for all keys, or read them in parts with [`pages`](Self::pages)
/// or [`page`](Self::page).
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct Range {
    client: Client,
    range: KeyRange,
    limit: u64,
    descending: bool,
    keys_only: bool,
    count_only: bool,
    through_compaction: bool,
    read: ReadOptions,
}

/// The keys of a range, or of one of its [pages](Range::pages).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResponse {
    /// The responding node, and the revision that the keys reflect.
    pub header: Header,
    /// The keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Number of keys in the range. Known only if `kvs` contains all of them, or for
    /// [`count_only`](Range::count_only).
    pub count: Option<u64>,
    /// The part of the range after `kvs`, if a limit or the end of a page has left keys out.
    pub rest: Option<KeyRange>,
}

impl RangeResponse {
    pub(crate) fn of(response: v1::RangeResponse, range: &KeyRange, descending: bool) -> Self {
        let rest = response.more.then(|| {
            let (start, end) =
                if descending { (range.start.clone(), response.next) } else { (response.next, range.end.clone()) };
            KeyRange::between(start, end)
        });
        Self {
            header: response.header.unwrap_or_default().into(),
            kvs: response.kvs.into_iter().map(KeyValue::from).collect(),
            count: response.count,
            rest,
        }
    }
}

/// One page of a range; see [`Range::page`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangePage {
    /// The responding node, and the revision that the page reflects.
    pub header: Header,
    /// The keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// The cursor of the next page, or `None` if this is the last page. It is opaque text that is safe in a URL.
    pub cursor: Option<String>,
}

impl Range {
    read_methods!();

    /// Returns at most this many keys in total. For [`page`](Self::page), it is the size of the page. 0 means no limit.
    pub fn limit(mut self, keys: u64) -> Self {
        self.limit = keys;
        self
    }

    /// Returns the keys in descending order.
    pub fn descending(mut self) -> Self {
        self.descending = true;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    /// Returns only the number of keys in the whole range. Cannot be combined with a [`limit`](Self::limit).
    pub fn count_only(mut self) -> Self {
        self.count_only = true;
        self
    }

    /// Continues if the revision of the first page is compacted before the last page is read. Reading resumes after the
    /// last key, at the current revision. Each key is returned at most once, but the keys then reflect more than one
    /// revision. Cannot be combined with a past [`revision`](Self::revision).
    pub fn through_compaction(mut self) -> Self {
        self.through_compaction = true;
        self
    }

    /// Returns the pages of the range, all at the revision of the first. Servers keep that revision for ten minutes, or
    /// as long as they are configured to. An application that takes longer between the first page and the last gets the
    /// error `Compacted`, unless it reads [`through_compaction`](Self::through_compaction).
    #[must_use]
    pub fn pages(self) -> Pages {
        Pages { range: self, cursor: Some(String::new()) }
    }

    /// Reads one page: the first without a `cursor`, and otherwise the one after the page that returned the cursor. A page
    /// has at most [`limit`](Self::limit) keys, and at most 10 000 keys and 1 MiB, or a single larger key. All pages
    /// reflect the revision of the first, as those of [`pages`](Self::pages) do. Any client can continue with a cursor.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// for user in ["a", "b", "c"] {
    ///     client.put(format!("users/{user}"), "active").await?;
    /// }
    /// let users = || client.range(KeyRange::prefix("users/")).limit(2);
    /// let first = users().page(None).await?;
    /// let second = users().page(first.cursor.as_deref()).await?;
    /// assert_eq!((first.kvs.len(), second.kvs.len(), second.cursor), (2, 1, None));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`Client::range`], and also `InvalidArgument` for a cursor that is not from this range.
    pub async fn page(self, cursor: Option<&str>) -> Result<RangePage, Error> {
        let paging = Paging { limit_is_total: false, ..self.paging() };
        let (RangeResponse { header, kvs, .. }, cursor) = self.fetch(cursor.unwrap_or_default(), paging).await?;
        Ok(RangePage { header, kvs, cursor })
    }

    /// Like awaiting the range, but returns only its keys.
    ///
    /// # Errors
    /// The same as for [`Client::range`].
    pub async fn all(self) -> Result<Vec<KeyValue>, Error> {
        Ok(self.await?.kvs)
    }

    fn paging(&self) -> Paging {
        Paging { limit_is_total: true, through_compaction: self.through_compaction }
    }

    async fn fetch(&self, cursor: &str, paging: Paging) -> Result<(RangeResponse, Option<String>), Error> {
        if self.count_only && self.limit != 0 {
            return Err(Error::invalid("range", "a count covers the whole range: remove the limit"));
        }
        let (page, cursor) = self.client.request_page(self.message(), cursor, paging, Some(self.read.timeout)).await?;
        Ok((RangeResponse::of(page, &self.range, self.descending), cursor))
    }

    fn message(&self) -> v1::RangeRequest {
        let order = if self.descending { v1::RangeOrder::Descending } else { v1::RangeOrder::Ascending };
        v1::RangeRequest {
            range: Some(self.range.clone().into()),
            read: self.read.message(),
            limit: self.limit,
            order: order.into(),
            keys_only: self.keys_only,
            count_only: self.count_only,
        }
    }
}

impl IntoFuture for Range {
    type Output = Result<RangeResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let _read = self.client.begin_read();
            let (mut whole, mut cursor) = self.fetch("", self.paging()).await?;
            while let Some(next) = cursor.take() {
                let page;
                (page, cursor) = self.fetch(&next, self.paging()).await?;
                whole.kvs.extend(page.kvs);
                whole.count = page.rest.is_none().then_some(whole.kvs.len() as u64);
                (whole.header, whole.rest) = (page.header, page.rest);
            }
            Ok(whole)
        }
        .boxed()
    }
}

/// The pages of a range, all at the revision of the first; see [`Range::pages`].
#[derive(Clone, Debug)]
pub struct Pages {
    range: Range,
    /// Empty before the first page, and `None` after the last.
    cursor: Option<String>,
}

impl Pages {
    /// The next page, or `None` after the last one. After an error, the next call requests the same page again.
    ///
    /// Dropping the future loses nothing: the next call requests the page again.
    ///
    /// # Errors
    /// The same as for [`Client::range`].
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Error> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let (page, cursor) = self.range.fetch(cursor, self.range.paging()).await?;
        self.cursor = cursor;
        Ok(Some(page))
    }

    /// The pages as a stream, which ends with the last page or the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<RangeResponse, Error>> + Send + 'static {
        stream::try_unfold(self, |mut pages| async move { Ok(pages.next().await?.map(|page| (page, pages))) })
    }
}

impl Client {
    /// Reads every key of a range, or as many as its [`limit`](Range::limit) allows, at one revision. A large range takes
    /// several requests, and the timeout applies to each. To keep less in memory, use [`pages`](Range::pages).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// for host in ["a", "b", "c"] {
    ///     client.put(format!("services/{host}"), "up").await?;
    /// }
    /// assert_eq!(client.range(KeyRange::prefix("services/")).await?.kvs.len(), 3);
    /// assert_eq!(client.range(KeyRange::prefix("services/")).limit(2).await?.kvs.len(), 2);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get), and also `Compacted` if the revision of the first page is compacted before the
    /// last page was read: see [`pages`](Range::pages).
    pub fn range(&self, range: KeyRange) -> Range {
        Range {
            client: self.clone(),
            range,
            limit: 0,
            descending: false,
            keys_only: false,
            count_only: false,
            through_compaction: false,
            read: ReadOptions::of(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn page(more: bool, next: &'static [u8]) -> v1::RangeResponse {
        v1::RangeResponse { more, next: Bytes::from_static(next), ..v1::RangeResponse::default() }
    }

    #[test]
    fn the_rest_of_a_page_is_the_remaining_interval() {
        let range = KeyRange::between("a", "m");
        assert_eq!(RangeResponse::of(page(false, b""), &range, false).rest, None);
        assert_eq!(RangeResponse::of(page(true, b"f"), &range, false).rest, Some(KeyRange::between("f", "m")));
        assert_eq!(RangeResponse::of(page(true, b"f"), &range, true).rest, Some(KeyRange::between("a", "f")));
    }
}
