//! Reads of the history of keys: as a whole, page by page, or one page at a time with a cursor.

use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::{Revision, v1};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, stream};

use super::page::Cursor;
use super::raw::read_policy;
use super::read::{ReadOptions, rest_of_limit};
use super::read_methods;
use crate::client::Client;
use crate::protocol::Unary;
use crate::types::{Error, Header, HistoryBegin, HistoryGap, IntoBytes, KeyChange, KeyRange};

const OPERATION: &str = v1::HistoryRequest::OPERATION;

/// A read of the changes of keys, newest first. Await it for all changes, or read them in parts with
/// [`pages`](Self::pages) or [`page`](Self::page).
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct History {
    client: Client,
    range: KeyRange,
    after_revision: Revision,
    limit: u64,
    read: ReadOptions,
}

/// The changes of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryResponse {
    /// The responding node, and the revision up to which the history was read.
    pub header: Header,
    /// The changes by descending revision, and within a revision by descending key.
    pub changes: Vec<KeyChange>,
    /// Where the history of the keys begins, regardless of [`limit`](History::limit).
    pub begin: HistoryBegin,
    /// The gaps that restores have left after `begin`, oldest first.
    pub gaps: Vec<HistoryGap>,
}

/// One page of a history: at most 1000 changes and 1 MiB, or a single larger change. Only the last page can be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPage {
    /// The responding node, and the revision up to which the history is read. That revision is the same for all pages.
    pub header: Header,
    /// The changes by descending revision, and within a revision by descending key. A revision may span pages.
    pub changes: Vec<KeyChange>,
    /// Where the history of the keys begins. The oldest changes may be dropped between two pages, so only the last page's
    /// `begin` holds for all pages together.
    pub begin: HistoryBegin,
    /// The gaps that restores have left after `begin`, oldest first.
    pub gaps: Vec<HistoryGap>,
    /// The cursor of the next page, or `None` if this is the last page. It is opaque text that is safe in a URL.
    pub cursor: Option<String>,
}

impl History {
    read_methods!(current);

    /// Returns only the changes up to this revision (inclusive), which may have been compacted.
    pub fn revision(mut self, revision: Revision) -> Self {
        self.read.revision = revision;
        self
    }

    /// Returns only the changes after this revision. None of them is missing if the history's
    /// [`begin`](HistoryResponse::begin) is at or before it.
    pub fn after_revision(mut self, revision: Revision) -> Self {
        self.after_revision = revision;
        self
    }

    /// Returns at most this many changes in total. For [`page`](Self::page), it is the size of the page. 0 means no limit.
    pub fn limit(mut self, changes: u64) -> Self {
        self.limit = changes;
        self
    }

    /// Returns the pages of the history. There is at least one, and none has a change that was made after the first was
    /// read.
    #[must_use]
    pub fn pages(self) -> HistoryPages {
        HistoryPages { history: self, cursor: Some(String::new()) }
    }

    /// Reads one page: the first without a `cursor`, and otherwise the one after the page that returned the cursor. Any
    /// client can continue with a cursor, with the same keys and options.
    ///
    /// # Errors
    /// The same as for [`Client::history`], and also `InvalidArgument` for a malformed cursor.
    pub async fn page(self, cursor: Option<&str>) -> Result<HistoryPage, Error> {
        self.fetch(cursor.unwrap_or_default(), false).await
    }

    async fn fetch(&self, cursor: &str, limit_is_total: bool) -> Result<HistoryPage, Error> {
        let request = v1::HistoryRequest {
            range: Some(self.range.clone().into()),
            read: self.read.message(),
            after_revision: self.after_revision.get(),
            limit: self.limit,
            ..v1::HistoryRequest::default()
        };
        let timeout = Some(self.read.timeout);
        let (page, cursor) = self.client.request_history_page(request, cursor, limit_is_total, timeout).await?;
        Ok(HistoryPage {
            header: page.header.unwrap_or_default().into(),
            changes: page.changes.into_iter().map(KeyChange::from).collect(),
            begin: page.begin.unwrap_or_default().into(),
            gaps: page.gaps.into_iter().map(HistoryGap::from).collect(),
            cursor,
        })
    }
}

impl IntoFuture for History {
    type Output = Result<HistoryResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let _read = self.client.begin_read();
            let HistoryPage { header, mut changes, mut begin, mut gaps, mut cursor } = self.fetch("", true).await?;
            while let Some(next) = cursor {
                let page = self.fetch(&next, true).await?;
                changes.extend(page.changes);
                (begin, gaps, cursor) = (page.begin, page.gaps, page.cursor);
            }
            Ok(HistoryResponse { header, changes, begin, gaps })
        }
        .boxed()
    }
}

/// The pages of a history; see [`History::pages`].
#[derive(Clone, Debug)]
pub struct HistoryPages {
    history: History,
    /// Empty before the first page, and `None` after the last.
    cursor: Option<String>,
}

impl HistoryPages {
    /// The next page, or `None` after the last one. After an error, or if the future is dropped, the next call requests
    /// the same page again.
    ///
    /// # Errors
    /// The same as for [`Client::history`].
    pub async fn next(&mut self) -> Result<Option<HistoryPage>, Error> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let page = self.history.fetch(cursor, true).await?;
        self.cursor.clone_from(&page.cursor);
        Ok(Some(page))
    }

    /// The pages as a stream, which ends with the last page or the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<HistoryPage, Error>> + Send + 'static {
        stream::try_unfold(self, |mut pages| async move { Ok(pages.next().await?.map(|page| (page, pages))) })
    }
}

impl Client {
    /// Reads the puts and deletions of a key, newest first, and says where its history begins. If a
    /// [rule](Self::keep_history) covers the key, its changes outlast compaction and have a time and an author. Otherwise
    /// the history is what compaction has left.
    ///
    /// A long history takes several requests, and the timeout applies to each. To keep less in memory, use
    /// [`pages`](History::pages).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// client.put("config/workers", "4").await?;
    /// client.delete("config/workers").await?;
    /// let history = client.history("config/workers").await?;
    /// let deletion = &history.changes[0];
    /// assert_eq!(deletion.kv, None);
    /// assert_eq!(deletion.previous.as_ref().unwrap().value, "4");
    /// println!("complete after revision {}", history.begin.revision);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get), except `Compacted`.
    pub fn history(&self, key: impl IntoBytes) -> History {
        self.history_range(KeyRange::key(key))
    }

    /// Like [`history`](Self::history), for all keys that begin with `prefix`, including those that no longer exist. It
    /// needs the permission to read the whole prefix.
    ///
    /// # Errors
    /// The same as for [`history`](Self::history).
    pub fn history_prefix(&self, prefix: impl IntoBytes) -> History {
        self.history_range(KeyRange::prefix(prefix))
    }

    /// Like [`history_prefix`](Self::history_prefix), for any range of keys.
    ///
    /// # Errors
    /// The same as for [`history`](Self::history).
    pub fn history_range(&self, range: KeyRange) -> History {
        History { client: self.clone(), range, after_revision: Revision(0), limit: 0, read: ReadOptions::of(self) }
    }

    /// Reads one page of a history, and returns it with the cursor of the next page, if there is one. Pass the same
    /// `request` for each page, and an empty `cursor` for the first. With `limit_is_total`, the request's limit counts over
    /// all pages. Each version in the page has its key. Intended for language bindings.
    ///
    /// # Errors
    /// The same as for [`History::page`].
    #[doc(hidden)]
    pub async fn request_history_page(
        &self,
        mut request: v1::HistoryRequest,
        cursor: &str,
        limit_is_total: bool,
        timeout: Option<Duration>,
    ) -> Result<(v1::HistoryResponse, Option<String>), Error> {
        let (limit, mut returned) = (if limit_is_total { request.limit } else { 0 }, 0);
        if !cursor.is_empty() {
            let foreign = || Error::invalid(OPERATION, "the cursor is not one that a page of a history has returned");
            let cursor = Cursor::parse(cursor).filter(|cursor| !cursor.bound.is_empty()).ok_or_else(foreign)?;
            returned = cursor.returned;
            if limit != 0 {
                request.limit = rest_of_limit(limit, returned).ok_or_else(foreign)?;
            }
            resume(&mut request, cursor);
        }
        let policy = read_policy(self, &mut request, timeout.unwrap_or_else(|| self.call_timeout()))?;
        loop {
            // A call adds the namespace to the request that it is given.
            let mut page = self.call(&mut request.clone(), policy).await?;
            returned = returned.saturating_add(page.changes.len());
            let has_next = !page.next_page.is_empty() && rest_of_limit(limit, returned).is_some();
            let revision = page.header.as_ref().map_or(0, |header| header.revision);
            match has_next.then(|| Cursor { revision, returned, bound: page.next_page.clone() }) {
                // An application would take an empty page for an empty history.
                Some(next) if page.changes.is_empty() => resume(&mut request, next),
                next => {
                    page.changes.iter_mut().for_each(fill_in_keys);
                    return Ok((page, next.map(|next| next.to_string())));
                }
            }
        }
    }
}

fn resume(request: &mut v1::HistoryRequest, cursor: Cursor) {
    request.page = cursor.bound;
    let read = request.read.get_or_insert_default();
    read.min_revision = read.min_revision.max(cursor.revision);
}

fn fill_in_keys(change: &mut v1::KeyChange) {
    for kv in change.kv.iter_mut().chain(&mut change.previous) {
        kv.key = change.key.clone();
    }
}
