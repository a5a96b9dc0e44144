//! Programs that the last release showed its users, the examples of its documentation, compile as they are and do what they did.

use std::process::Command;

use d_engine_tests::cluster::{Cluster, network};

/// Names the servers to the programs.
const ENDPOINTS: &str = "D_ENGINE_ENDPOINTS";

include!("../../../../client-rust/tests/support/example.rs");

/// How a program ends.
trait Ended {
    fn well(self) -> bool;
}

impl Ended for () {
    fn well(self) -> bool {
        true
    }
}

impl<E: std::fmt::Debug> Ended for Result<(), E> {
    fn well(self) -> bool {
        self.inspect_err(|error| eprintln!("{error:?}")).is_ok()
    }
}

#[allow(unused, unreachable_pub, clippy::all, clippy::pedantic, reason = "kept as they were")]
mod released {
    use super::{Ended, run};
    include!("../../../released/dea9cf16/programs.rs");
}

#[test]
fn programs_of_released_documentation_do_what_they_did() {
    network::inside(async || {
        let cluster = Cluster::start_stable(3).await;
        let this = module_path!().split_once("::").unwrap().1;
        let mut programs = Command::new(std::env::current_exe().unwrap());
        programs.args(["--ignored", "--exact", &format!("{this}::every_program"), "--nocapture"]);
        programs.env(ENDPOINTS, cluster.addresses().join(","));
        let output = tokio::task::spawn_blocking(move || programs.output().unwrap()).await.unwrap();
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
    });
}

#[test]
#[ignore = "started by the test above, which has the servers for it"]
fn every_program() {
    for (name, program) in released::ALL {
        println!("{name}");
        program();
    }
}
