//! Every public future of the embedded engine can be spawned.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use d_engine::prelude::*;

use super::parts::Parts;
use super::replica::Counter;

fn any<T>() -> T {
    unreachable!("the calls are only compiled")
}

/// Compiles a task for each call, and returns the names of the methods.
macro_rules! spawnable {
    ($($owner:ty { $($method:ident($($argument:expr),*))+ })+) => {
        [$($({
            let _ = || tokio::spawn(async { let _ = <$owner>::$method($($argument),*).await; });
            stringify!($method)
        },)+)+]
    };
}

#[test]
fn every_public_future_is_send() {
    let checked = spawnable! {
        EmbeddedEngine {
            start() start_in("") start_with("") start_configured(any())
            start_custom(any::<Arc<Parts>>(), any::<Arc<Parts>>(), None) start_machine(any(), any::<Arc<Parts>>())
            wait_ready(any(), any()) while_leader(any(), async {}) stop(any()) ended(any()) is_stopped(any())
        }
        EmbeddedClient {
            put(any(), "", "") put_with_ttl(any(), "", "", 1) delete(any(), "") increment(any(), "", 1)
            compare_and_swap(any(), "", Some(""), "")
            get(any(), "") get_linearizable(any(), "") get_lease(any(), "") get_eventual(any(), "")
            get_multi(any(), [""]) scan_prefix(any(), "")
            watch(any(), "") watch_prefix(any(), "") watch_events(any(), "") watch_from_snapshot(any(), "")
            propose(any(), "") query(any(), "") query_with(any(), "", any())
        }
        d_engine::machine::Replica<Counter> {
            start(any(), any()) restore(any(), any(), any())
            execute(any(), any()) read(any(), |_| ()) read_with(any(), any(), |_| ())
            wait_for(any(), |_| Some(())) while_leader(any(), async |_| ())
        }
        d_engine::machine::Leader<Counter> { execute(any(), any()) }
        EventReceiver { recv(any()) }
        WatchReceiver { recv(any()) }
        NodeBuilder { start(any()) }
        Node { start(any()) run(any()) run_until(any(), async {}) stop(any()) }
        Engine {
            put(any(), any(), any()) get_many(any(), any(), any()) compact(any(), any(), any()) backup(any())
            renew_lease(any(), any(), any()) leases(any(), any(), any()) check(any(), any())
        }
        d_engine::server::consensus::Consensus {
            trigger_snapshot(any()) transfer_leadership(any(), None) change_members(any(), any(), false)
        }
    };
    for file in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/src/embedded")).unwrap() {
        for rest in fs::read_to_string(file.unwrap().path()).unwrap().split("pub async fn ").skip(1) {
            let method = rest.split(['(', '<']).next().unwrap();
            assert!(checked.contains(&method) || method == "start_simulated", "add `{method}` to this test");
        }
    }
}
