//! How the pages of a history are put together, for pages that a real server sends only under rare conditions.

use d_engine_client::{ErrorKind, Revision};
use d_engine_proto::v1;

use crate::support::{TIMEOUT, client, cluster};

fn page(revisions: &[u64], next_page: &'static str, begin: u64) -> v1::HistoryResponse {
    let change = |&revision| v1::KeyChange { key: "k".into(), revision, ..Default::default() };
    v1::HistoryResponse {
        header: None,
        changes: revisions.iter().map(change).collect(),
        next_page: next_page.into(),
        begin: Some(v1::HistoryBegin { revision: begin, time_unix_ms: 0 }),
        gaps: Vec::new(),
    }
}

#[tokio::test]
async fn a_page_is_empty_only_at_the_end() {
    let nodes = cluster(1);
    nodes[0].script.lock().history_pages = [page(&[], "a", 0), page(&[], "b", 0), page(&[7], "c", 0)].into();
    let first = client(&[&nodes[0]], TIMEOUT).namespace("ns/").history("k").page(None).await.unwrap();
    assert_eq!((first.changes.len(), first.cursor.is_some()), (1, true));
    let requests = nodes[0].script.lock().history_requests.clone();
    assert_eq!(requests.iter().map(|request| &request.page[..]).collect::<Vec<_>>(), [&b""[..], b"a", b"b"]);
    assert!(requests.iter().all(|request| request.range.as_ref().unwrap().start == "ns/k"), "{requests:?}");
}

#[tokio::test]
async fn a_history_begins_where_its_last_page_says() {
    let nodes = cluster(1);
    nodes[0].script.lock().history_pages = [page(&[9, 8], "a", 2), page(&[], "", 7)].into();
    let history = client(&[&nodes[0]], TIMEOUT).history("k").await.unwrap();
    assert_eq!((history.changes.len(), history.begin.revision), (2, Revision(7)));
}

#[tokio::test]
async fn pages_continue_after_an_error_and_stop_at_the_limit() {
    let nodes = cluster(1);
    nodes[0].script.lock().history_pages = [page(&[9, 8], "a", 0)].into();
    let mut pages = client(&[&nodes[0]], TIMEOUT).history("k").limit(3).pages();
    pages.next().await.unwrap().unwrap();
    assert_eq!(pages.next().await.unwrap_err().kind(), ErrorKind::Unsupported);
    nodes[0].script.lock().history_pages = [page(&[7], "b", 0)].into();
    assert_eq!(pages.next().await.unwrap().unwrap().changes[0].revision, Revision(7));
    assert_eq!(pages.next().await.unwrap(), None);
    let last = nodes[0].script.lock().history_requests.pop().unwrap();
    assert_eq!((&last.page[..], last.limit), (&b"a"[..], 1));
}
