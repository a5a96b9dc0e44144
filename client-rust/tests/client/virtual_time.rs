//! Virtual time for tests of timeouts. The client and the fake nodes share one thread, and its clock advances only while
//! both are idle, so a stalled machine makes nothing time out.
//!
//! Leases and sessions expire by the system's clock, and nodes cannot be killed: those tests need real time. So does a
//! test that sends requests without a pause until some time has passed, because it is never idle.

use std::time::Duration;

use tokio::time::Instant;

/// Switches the test to virtual time. Call it before starting a node.
pub(crate) fn start() {
    tokio::time::pause();
    d_engine_fake_nodes::share_runtime();
    tokio::spawn(async {
        // An idle runtime jumps to its next timer even if a socket has just become ready. This timer limits each jump,
        // which makes it the latency of the network.
        let mut steps = tokio::time::interval(Duration::from_millis(1));
        loop {
            let end = Instant::now() + Duration::from_millis(25);
            while steps.tick().await < end {}
            // The kernel may need real time to deliver a packet.
            std::thread::park_timeout(Duration::from_millis(1));
        }
    });
}
