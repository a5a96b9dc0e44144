//! The verdict at the end of a block, and the close that tells blocks to stop. The nodes are fakes.

use std::time::Duration;

use d_engine_bridge::ClientCore;
use d_engine_bridge::messages::{
    Claim, ClientReply, ClientRequest, Close, Closed, EndBlock, Handle, Reply, Verdict, WorkEnd,
};
use d_engine_client::{CancellationToken, ErrorKind};
use d_engine_fake_nodes::fake_store::{FakeStore, soon};
use d_engine_fake_nodes::{Behaviour, FakeNode, eventually};

use crate::resources::{TTL_MS, call, call_until, error, lock, open, setup};

const ENDS: [WorkEnd; 5] = [WorkEnd::None, WorkEnd::Returned, WorkEnd::Failed, WorkEnd::Cancelled, WorkEnd::Stopped];

/// A block whose work is running.
struct Block {
    store: FakeStore,
    nodes: Vec<FakeNode>,
    core: ClientCore,
    held: Handle,
    candidate: u64,
}

impl Block {
    async fn under_lock() -> Self {
        Self::begin(false).await
    }

    async fn of_term() -> Self {
        Self::begin(true).await
    }

    async fn begin(is_term: bool) -> Self {
        let (store, nodes, core) = setup();
        let (request, candidate) = if is_term {
            let claim = Claim { name: "election".into(), ttl_ms: TTL_MS, ..Claim::default() };
            let candidate = open(&core, ClientRequest::Candidate(claim)).await;
            (ClientRequest::NextTerm(candidate), candidate.handle)
        } else {
            (lock(), 0)
        };
        let held = open(&core, request).await;
        assert_eq!(core.begin_work(held.handle), None);
        Self { store, nodes, core, held, candidate }
    }

    fn request(&self, end: WorkEnd) -> EndBlock {
        EndBlock { handle: self.held.handle, end: end.into(), candidate: self.candidate, ..EndBlock::default() }
    }

    async fn end(&self, end: WorkEnd) -> Verdict {
        match call(&self.core, ClientRequest::EndBlock(self.request(end)), None).await {
            Reply::Client(ClientReply::Verdict(verdict)) => verdict,
            other => panic!("{other:?}"),
        }
    }

    async fn told_to_stop(&self) {
        soon("it is told to stop", call(&self.core, ClientRequest::Lost(self.held), None)).await;
    }

    async fn close(&self, cancel: CancellationToken) -> Reply {
        let close = Close { timeout_ms: Some(TTL_MS), inside: Vec::new() };
        soon("the close", call_until(&self.core, ClientRequest::Close(close), None, cancel)).await
    }

    /// Ends the work once a closing client has told it to stop.
    async fn end_while_closing(&self, end: WorkEnd) -> Verdict {
        let work = async {
            self.told_to_stop().await;
            self.end(end).await
        };
        let (closed, verdict) = tokio::join!(self.close(CancellationToken::new()), work);
        assert_eq!(closed, Reply::Client(ClientReply::Closed(Closed { finished: true })));
        assert!(self.store.leases().is_empty(), "it is released");
        verdict
    }

    fn lose(&self) {
        self.store.leases().into_iter().for_each(|lease| self.store.end_lease(lease));
    }
}

fn kind(verdict: &Verdict) -> Option<ErrorKind> {
    ErrorKind::from_number(verdict.error.as_ref()?.detail.as_ref()?.code)
}

#[tokio::test]
async fn a_block_that_keeps_its_lock_releases_it_and_reports_its_work() {
    for end in ENDS {
        let block = Block::under_lock().await;
        for _ in 0..2 {
            assert_eq!(block.end(end).await, Verdict::default(), "{end:?}");
            assert!(block.store.leases().is_empty());
        }
    }
}

#[tokio::test]
async fn a_loss_fails_a_block_however_its_work_ends() {
    for end in ENDS {
        let block = Block::under_lock().await;
        block.lose();
        assert_eq!(kind(&block.end(end).await), Some(ErrorKind::LeaseNotFound), "{end:?}");
        assert_eq!(kind(&block.core.end_block(block.request(end))), Some(ErrorKind::LeaseNotFound), "{end:?}");
    }
}

#[tokio::test]
async fn a_close_fails_only_the_block_that_it_cuts_short() {
    for end in ENDS {
        let expected = (!matches!(end, WorkEnd::None | WorkEnd::Returned)).then_some(ErrorKind::LeaseNotFound);
        assert_eq!(kind(&Block::under_lock().await.end_while_closing(end).await), expected, "{end:?}");
    }
}

#[tokio::test]
async fn a_block_that_closes_its_client_succeeds_unless_another_close_has_stopped_it() {
    for was_stopped in [false, true] {
        let block = Block::under_lock().await;
        if was_stopped {
            block.core.close_within(Duration::ZERO).await;
        }
        block.core.close_inside(None, &[block.held.handle]).await;
        let verdict = block.core.end_block(block.request(WorkEnd::Stopped));
        assert_eq!(kind(&verdict), was_stopped.then_some(ErrorKind::LeaseNotFound));
    }
}

#[tokio::test]
async fn a_block_ends_without_a_request_during_an_outage_and_is_released_afterwards() {
    let block = Block::under_lock().await;
    block.nodes[0].behave(Behaviour::Silent);
    assert_eq!(block.core.end_block(block.request(WorkEnd::Returned)), Verdict::default());
    assert!(!block.core.is_held(block.held.handle));
    block.nodes[0].behave(Behaviour::Serve);
    eventually("others can have it", || block.store.leases().is_empty()).await;
}

#[tokio::test]
async fn a_term_is_finished_only_if_its_work_returns_while_it_leads() {
    let again = |work_failed| Verdict { error: None, campaign_again: true, work_failed };
    assert_eq!(Block::of_term().await.end(WorkEnd::Returned).await, Verdict::default());
    assert_eq!(Block::of_term().await.end(WorkEnd::Failed).await, again(true));
    for end in [WorkEnd::Returned, WorkEnd::Failed, WorkEnd::Cancelled] {
        let lost = Block::of_term().await;
        lost.lose();
        lost.told_to_stop().await;
        assert_eq!(lost.end(end).await, again(false), "{end:?}");

        let closed = Block::of_term().await;
        assert_eq!(closed.end_while_closing(end).await, again(false), "{end:?}");
        let next = call(&closed.core, ClientRequest::NextTerm(Handle { handle: closed.candidate }), None).await;
        assert_eq!(error(&next), Some(ErrorKind::Closed));
    }
}

#[tokio::test]
async fn a_cancelled_close_stops_waiting_for_a_block() {
    let (block, cancel) = (Block::under_lock().await, CancellationToken::new());
    let cancellation = async {
        block.told_to_stop().await;
        cancel.cancel();
    };
    let (closed, ()) = tokio::join!(block.close(cancel.clone()), cancellation);
    assert_eq!(closed, Reply::Client(ClientReply::Closed(Closed { finished: false })));
    assert_eq!(block.store.leases().len(), 1, "its work is still running");
    assert_eq!(error(&call(&block.core, lock(), Some(Duration::ZERO)).await), Some(ErrorKind::Closed));
}
