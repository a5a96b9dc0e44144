//! Opens a client once in each process that uses it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d_engine_bridge::messages::ClientOptions;
use d_engine_bridge::{BridgeError, ClientCore, ForkGuard, OpenError};
use d_engine_proto::defaults;
use pyo3::prelude::*;

use crate::answers::{self, error};
use crate::log::Log;
use crate::names::from_python;

from_python! {
    forward_log = "d_engine._log" "forward",
}

/// The state that a client and its namespaces share.
pub(crate) struct Connector {
    options: ClientOptions,
    /// A linked list of the clients that this process's ancestors have opened, followed by this process's own.
    cores: NextNode,
    /// A forked child inherits the flag.
    is_closed: AtomicBool,
}

/// A link is set while attached to the interpreter, so no thread can fork halfway. Reading it takes no lock.
type NextNode = OnceLock<Box<Node>>;

struct Node {
    core: ForkGuard<Arc<ClientCore>>,
    next: NextNode,
}

impl Connector {
    pub(crate) fn new(options: ClientOptions) -> Self {
        Self { options, cores: NextNode::new(), is_closed: AtomicBool::new(false) }
    }

    /// The client of this process, which is opened if necessary. That sends no request.
    pub(crate) fn core(&self, py: Python<'_>) -> PyResult<&Arc<ClientCore>> {
        loop {
            let end = match self.find() {
                Ok(core) => return Ok(core),
                Err(end) => end,
            };
            if self.is_closed() {
                return Err(error(BridgeError::Closed));
            }
            let core = self.open()?;
            let log = Log::new(core.notices().clone())?;
            // A thread that loses the race drops its client.
            if end.set(Box::new(Node { core: ForkGuard::new(Arc::new(core)), next: NextNode::new() })).is_ok() {
                forward_log(py)?.call1((log,))?;
            }
        }
    }

    /// The client of this process, if it has one.
    pub(crate) fn opened(&self) -> Option<&Arc<ClientCore>> {
        self.find().ok()
    }

    /// The client of this process, or else the end of the list.
    fn find(&self) -> Result<&Arc<ClientCore>, &NextNode> {
        let (mut last, mut end) = (None, &self.cores);
        while let Some(node) = end.get() {
            (last, end) = (Some(node), &node.next);
        }
        last.and_then(|node| node.core.get().ok()).ok_or(end)
    }

    fn open(&self) -> PyResult<ClientCore> {
        self.options.open().map_err(|failure| match failure {
            OpenError::Bridge(cause) => error(cause),
            OpenError::Options(cause) => answers::client_error(&cause),
        })
    }

    /// Keeps this process and its future children from opening the client.
    pub(crate) fn mark_closed(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_millis(match self.options.call_timeout_ms {
            0 => defaults::CLIENT_CALL_TIMEOUT_MS,
            timeout_ms => timeout_ms,
        })
    }
}
