//! Serves the history of keys, and the list of history rules.

use std::sync::Arc;

use d_engine_proto::v1;

use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{HistoryQuery, KvError};

impl Engine {
    /// Reads one page of the changes of a range, if the caller may read that range.
    pub(in crate::engine) async fn history(
        &self,
        request: v1::HistoryRequest,
        deadline: Deadline,
    ) -> Result<v1::HistoryResponse, EngineError> {
        let (query, options) = (HistoryQuery::new(&request)?, request.read.unwrap_or_default());
        // Another member may have served the first page.
        let first_page = query.revision.filter(|_| !request.page.is_empty()).unwrap_or_default();
        let min_revision = options.min_revision.max(first_page.get());
        let consistency = self.effective_consistency(options.consistency())?;
        self.wait_for_read_point(consistency, v1::ReadOptions { revision: 0, min_revision, ..options }, deadline)
            .await?;
        let current =
            self.inner.kv.with_store(|store| self.authorize_key_access(store, &request).map(|_| store.revision()))?;
        let newest = query.revision.unwrap_or(current);
        if newest > current {
            return Err(KvError::FutureRevision { requested: newest, current }.into());
        }
        let kv = Arc::clone(&self.inner.kv);
        let read = move |timeout, _| kv.read_history(&query, newest, timeout);
        let page = self.read_blocking(&self.inner.past_range_slots, deadline, read).await?;
        Ok(v1::HistoryResponse { header: self.header(newest), ..page })
    }

    /// Lists the history rules linearizably, if the caller is an administrator.
    pub(in crate::engine) async fn show_history(
        &self,
        _: v1::ShowHistoryRequest,
        deadline: Deadline,
    ) -> Result<v1::ShowHistoryResponse, EngineError> {
        self.wait_for_read_barrier(deadline).await?;
        self.authorize_admin()?;
        let store = self.inner.kv.current();
        Ok(v1::ShowHistoryResponse { header: self.header_of(&store), ..store.show_history() })
    }
}
