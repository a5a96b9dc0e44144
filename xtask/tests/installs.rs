//! Runs the tasks behind `npm install`, `mvn install`, `make go` and `make install-c`, with a fake cargo. pip calls
//! cargo itself, which then uses the checkout's own `target`, too.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::SystemTime;

#[test]
fn all_clients_are_built_in_the_checkout_and_leave_its_sources_alone() {
    let machine = tempfile::tempdir().unwrap();
    let at = |path: &str| machine.path().join(path);
    for (path, text) in [
        ("bin/cargo", "#!/bin/sh\necho \"$CARGO_TARGET_DIR\"\nexit 1\n"),
        ("bin/rustc", "#!/bin/sh\necho host: x86_64-unknown-linux-gnu\n"),
        ("checkout/lib.rs", ""),
    ] {
        fs::create_dir_all(at(path).parent().unwrap()).unwrap();
        fs::write(at(path), text).unwrap();
        fs::set_permissions(at(path), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let source = File::open(at("checkout/lib.rs")).unwrap();
    source.set_modified(SystemTime::UNIX_EPOCH).unwrap();

    for task in ["node build", "kotlin build", "go build", "c install /prefix"] {
        let mut xtask = Command::new(env!("CARGO_BIN_EXE_xtask"));
        xtask.args(task.split(' ')).env_clear().env("PATH", at("bin")).env("DESTDIR", at("root"));
        let output = xtask.env("XTASK_CHECKOUT", at("checkout")).env("XTASK_CACHE", at("cache")).output().unwrap();
        let built_in = String::from_utf8_lossy(&output.stdout);
        assert_eq!(built_in.trim(), at("checkout/target").to_str().unwrap(), "{task}: {output:?}");
        // A new time would make the tests of the same checkout compile the file again.
        assert_eq!(source.metadata().unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH, "{task}");
    }
}
