//! The private network of the fault tests works: a fault that does not happen would let any test pass.

use d_engine_tests::cluster::network::{self, End, PrivateNetwork};
use d_engine_tests::wait;

/// Whether packets reach the other end and come back: nothing listens there, so the connection is refused.
fn reaches(from: u32, to: End, is_expected: bool) -> bool {
    let seconds = if is_expected { wait::TIMEOUT.as_secs() } else { 1 }.to_string();
    let attempt = format!(": </dev/tcp/{}/9", to.address());
    let output =
        PrivateNetwork::command(from).args(["timeout", &seconds, "bash", "-c", &attempt]).output().expect("bash runs");
    String::from_utf8_lossy(&output.stderr).contains("refused")
}

#[test]
fn a_cut_link_loses_everything_and_a_healed_one_nothing() {
    network::inside(|| async {
        let network = PrivateNetwork::lay(3);
        let (one, two, three) = (End::Node(1), End::Node(2), End::Node(3));
        let check = |expected: [bool; 4]| {
            let links = [(1, two), (1, three), (2, three), (1, End::Clients)];
            let found = [0, 1, 2, 3].map(|index| reaches(links[index].0, links[index].1, expected[index]));
            assert_eq!(found, expected);
        };
        check([true; 4]);

        network.sever(one, two);
        check([false, true, true, true]);
        network.heal();
        network.isolate(one, false);
        check([false, false, true, true]);
        network.heal();
        network.isolate(one, true);
        check([false, false, true, false]);
        network.heal();
        network.cut(two, one);
        // The response does not come back.
        check([false, true, true, true]);
        network.heal();
        check([true; 4]);
    });
}
