//! `d-engine top`.

use crate::access::{ROOT, secured};
use crate::shell::{Server, until};

const ALICE: &str = "--user=alice:alice:secret";

#[test]
fn root_sees_who_writes_and_other_users_do_not() {
    let server = secured();
    let (value, address) = ("v".repeat(50_000), server.address.as_str());
    let seen = std::thread::scope(|scope| {
        let measuring = scope.spawn(|| {
            until("a measurement during which alice writes", || {
                let first = Server::at(address).json(&[ROOT, "top", "--duration", "1s"])["clients"].get(0)?.clone();
                let has_put = first["received_bytes_per_second"].as_u64() > first["sent_bytes_per_second"].as_u64();
                (first["user"] == "alice" && has_put && first["requests_per_second"] != 0.0).then_some(first)
            })
        });
        while !measuring.is_finished() {
            server.text(&[ALICE, "kv", "put", "a/k", &value]);
        }
        measuring.join().unwrap()
    });
    assert_eq!(seen["address"], "127.0.0.1", "{seen}");
    assert!(server.text(&[ROOT, "top", "--duration", "1ms"]).starts_with("USER "));
    let (_, message) = server.failure(&[ALICE, "top"]);
    assert!(message.contains("root"), "{message}");
    assert_eq!(server.failure(&[ROOT, "top", "--duration", "2m"]).0, 2);
}
