//! Pagination of ranges, histories and leases. A host only passes each page's cursor to the next request.

use std::time::Duration;

use d_engine_client::{Client, Paging, Request};
use d_engine_proto::v1::{self, answer, operation};

use crate::builder::BuilderExt;
use crate::messages::{ClientReply, HistoryPage, LeasePage, Page, RangePage, ReadHistory};
use crate::resources::ResourceError;

pub(crate) async fn range(
    client: &Client,
    RangePage { request, cursor, limit_per_page, through_compaction }: RangePage,
    timeout: Option<Duration>,
) -> Result<ClientReply, ResourceError> {
    let cursor = String::from_utf8_lossy(&cursor);
    let paging = Paging { limit_is_total: !limit_per_page, through_compaction };
    let (page, cursor) = client.request_page(request.unwrap_or_default(), &cursor, paging, timeout).await?;
    let v1::RangeResponse { header, kvs, count: _, more: _, next: _ } = page;
    let cursor = cursor.unwrap_or_default();
    Ok(ClientReply::Page(Page { header, kvs, cursor, ..Page::default() }))
}

pub(crate) async fn history(
    client: &Client,
    ReadHistory { range, read, after_revision, limit, cursor, limit_per_page }: ReadHistory,
    timeout: Option<Duration>,
) -> Result<ClientReply, ResourceError> {
    let request = v1::HistoryRequest { range, read, after_revision, limit, ..v1::HistoryRequest::default() };
    let cursor = String::from_utf8_lossy(&cursor);
    let (page, cursor) = client.request_history_page(request, &cursor, !limit_per_page, timeout).await?;
    // The cursor replaces `next_page`. `HistoryPage` has no field for the gaps, so only Rust clients see them.
    let v1::HistoryResponse { header, changes, begin, next_page: _, gaps: _ } = page;
    let (begin, cursor) = (Some(begin.unwrap_or_default()), cursor.unwrap_or_default());
    Ok(ClientReply::HistoryPage(HistoryPage { header, changes, begin, cursor }))
}

/// The cursor contains the last lease, the remaining limit, and the minimum revision of the next page.
pub(crate) async fn leases(
    client: &Client,
    LeasePage { request, cursor }: LeasePage,
    timeout: Option<Duration>,
) -> Result<ClientReply, ResourceError> {
    let mut request = request.unwrap_or_default();
    if !cursor.is_empty() {
        let cursor = String::from_utf8_lossy(&cursor);
        let numbers: Option<Vec<u64>> = cursor.split('-').map(|number| number.parse().ok()).collect();
        let Some(&[after, limit, revision]) = numbers.as_deref() else {
            return Err(ResourceError::Invalid("the cursor is not that of a page of leases"));
        };
        (request.after, request.limit) = (after, limit);
        request.read.get_or_insert_default().min_revision = revision;
    }
    let limit = request.limit;
    let call = client.request(operation::Request::LeaseList(request)).with_some(timeout, Request::timeout);
    // The request has no other kind of reply.
    let answer::Reply::LeaseList(v1::LeaseListResponse { header, leases, more }) = call.await? else {
        return Err(ResourceError::Closed);
    };
    let rest = limit.saturating_sub(leases.len() as u64);
    let last = leases.last().filter(|_| more && (limit == 0 || rest > 0));
    let revision = header.unwrap_or_default().revision;
    let cursor = last.map(|last| format!("{}-{rest}-{revision}", last.lease)).unwrap_or_default();
    Ok(ClientReply::Page(Page { header, leases, cursor, ..Page::default() }))
}
