//! Two processes that both believe that they hold a lock, and a resource that rejects the stale one.
//!
//! ```text
//!   first holder    looks: held | stopped ............ | goes on, writes with token 7: refused
//!   second holder                | gets the lock, writes with token 9: accepted
//! ```

use std::time::{Duration, Instant};

use d_engine_client::{Client, FencingToken};
use d_engine_tests::checkers::resource::Resource;
use d_engine_tests::cluster::process::built;
use d_engine_tests::cluster::puppet::Puppet;
use d_engine_tests::wait::TIMEOUT;

use crate::tally::Tally;

const LOCK: &str = "demo/lock";
const TTL: Duration = Duration::from_secs(1);

/// The result.
#[derive(Debug)]
pub(crate) struct Fenced {
    pub(crate) refused: FencingToken,
    pub(crate) accepted: FencingToken,
    /// From the stop of the first holder to the lock of the second.
    pub(crate) takeover: Duration,
}

/// Runs the scenario.
pub(crate) async fn play(client: &Client, endpoints: &[String], tally: &Tally) -> Fenced {
    let mut resource = Resource::default();
    let mut first = Puppet::start(&built("d-engine-puppet"), endpoints);
    first.order(&format!("lock {LOCK} {}", TTL.as_millis()));
    let (token, _) = first.says("locked").await;
    check(tally, resource.write(token, "first").is_ok(), "the write of the only lock holder was rejected");

    // The holder has checked the lock, and is stopped before it writes: no check can be late enough.
    first.order("held");
    check(
        tally,
        first.says("held").await == (token, "true".to_owned()),
        "the lock holder does not know that it holds the lock",
    );
    first.pause();
    let stopped = Instant::now();
    let second = client.lock(LOCK).ttl(TTL).timeout(TIMEOUT).acquire().await.unwrap();
    let takeover = stopped.elapsed();
    let accepted = second.token();
    check(tally, accepted > token, "a later lock holder got a fencing token that is not greater");
    check(tally, resource.write(accepted, "second").is_ok(), "the write of the new lock holder was rejected");

    first.order("write late");
    first.order("held");
    first.resume();
    let (refused, _) = first.says("write").await;
    check(tally, resource.write(refused, "late").is_err(), "the write of a client that had lost the lock was accepted");
    let knows = first.says("held").await == (token, "false".to_owned());
    check(tally, knows, "a client that was paused beyond its lease still believes that it holds the lock");
    second.release().await.unwrap();
    Fenced { refused, accepted, takeover }
}

fn check(tally: &Tally, holds: bool, otherwise: &str) {
    if !holds {
        tally.violation(otherwise.to_owned());
    }
}
