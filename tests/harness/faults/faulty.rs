//! The fault points of a node in another process, `d-engine-faulty`. This arms them, and counts how often each was
//! reached, including calls that were never answered and nodes that died of it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::mpsc;

use crate::cluster::process::built;
use crate::wait;

/// Flips one bit in the state directory of a stopped node, with valid checksums.
///
/// # Panics
/// When the directory holds no value.
pub fn alter_newest_value(state: &Path) {
    let status = Command::new(built("d-engine-faulty")).arg("alter").arg(state).status().expect("it starts");
    assert!(status.success(), "cannot alter {}", state.display());
}

/// The fault points of one process of one node.
#[derive(Debug)]
pub struct FaultPoints {
    orders: ChildStdin,
    obeyed: mpsc::Receiver<()>,
    reached: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl FaultPoints {
    pub(crate) fn new(orders: ChildStdin, output: ChildStdout) -> Self {
        let reached = Arc::new(Mutex::new(BTreeMap::<String, usize>::new()));
        let counts = Arc::clone(&reached);
        let (obey, obeyed) = mpsc::channel(64);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                match line.strip_prefix("reached ") {
                    Some(point) => {
                        let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
                        *counts.entry(point.to_owned()).or_default() += 1;
                    }
                    None => {
                        if obey.blocking_send(()).is_err() {
                            return;
                        }
                    }
                }
            }
        });
        Self { orders, obeyed, reached }
    }

    /// Applies `action` to the next `times` calls that reach `point`; returns once the point is armed.
    ///
    /// # Panics
    /// When the node has ended, or does not know the point or the action.
    pub async fn arm(&mut self, point: &str, times: u32, action: &str) {
        let order = writeln!(self.orders, "arm {point} {times} {action}").and_then(|()| self.orders.flush());
        order.expect("the node takes orders");
        let obeyed = tokio::time::timeout(wait::TIMEOUT, self.obeyed.recv()).await;
        obeyed.expect("the node obeys").expect("the node lives");
    }

    /// Disarms `point`. When this returns, everything that was reached before is counted.
    pub async fn disarm(&mut self, point: &str) {
        self.arm(point, 0, "never").await;
    }

    /// Waits until all output of a dead node was read.
    ///
    /// # Panics
    /// When the node is alive.
    pub async fn read_to_end(&mut self) {
        let heard = async { while self.obeyed.recv().await.is_some() {} };
        tokio::time::timeout(wait::TIMEOUT, heard).await.expect("the node has died");
    }

    /// How often `point` was reached.
    #[must_use]
    pub fn reached(&self, point: &str) -> usize {
        let reached = self.reached.lock().unwrap_or_else(PoisonError::into_inner);
        reached.get(point).copied().unwrap_or_default()
    }
}
