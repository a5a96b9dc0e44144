//! The I/O threads.

use std::sync::mpsc::sync_channel;

use d_engine_bridge::{IoThread, without_blocking};
use d_engine_fake_nodes::TIMEOUT;

#[test]
fn other_tasks_of_an_io_thread_run_during_a_large_conversion() {
    let (done, result) = sync_channel(1);
    IoThread::next().unwrap().spawn(async move {
        let (renew, renewed) = sync_channel(1);
        tokio::spawn(async move { renew.send(()) });
        done.send(without_blocking(1_000_000, || renewed.recv_timeout(TIMEOUT))).unwrap();
    });
    assert_eq!(result.recv().unwrap(), Ok(()));
}
