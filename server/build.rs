//! Keeps two hazards out of a shipped server: fault points, and a RocksDB whose writes are not durable.

use std::env;

const FLAG: &str = "-DHAVE_FULLFSYNC";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    enable_fault_points();
    require_full_fsync();
}

/// Enables fault points only in debug builds. The feature alone is not enough, because cargo unifies features: with
/// `--all-targets` or `--all-features`, the server gets the features of the tests. PROFILE is `release` for every
/// profile that inherits from the release profile.
fn enable_fault_points() {
    println!("cargo::rustc-check-cfg=cfg(fault_points)");
    if env::var_os("CARGO_FEATURE_FAULT_POINTS").is_some() && env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo::rustc-cfg=fault_points");
    }
}

/// On Apple's systems, `fsync` leaves data in the drive's cache. RocksDB empties that cache only if it is compiled with
/// `HAVE_FULLFSYNC`, which its crate does not define. That crate is built before this one, so only the environment can
/// supply the flag. Emptying the cache from here would not be enough: RocksDB also relies on the order of its own
/// syncs.
fn require_full_fsync() {
    if variable("CARGO_CFG_TARGET_VENDOR") == "apple" && !links_a_prebuilt_rocksdb() && !has_flag() {
        println!(
            "cargo::error=RocksDB would be compiled without {FLAG}, so a power cut could lose acknowledged writes. Add \
             the lines `[env]` and `CXXFLAGS = \"{FLAG}\"` to .cargo/config.toml of your project, or add the flag to \
             CXXFLAGS in your environment if you set that variable there."
        );
    }
}

/// RocksDB's own build systems define the flag where it is needed, and so does `scripts/rocksdb`.
fn links_a_prebuilt_rocksdb() -> bool {
    let must_compile = matches!(&*variable("ROCKSDB_COMPILE").to_lowercase(), "true" | "1");
    !variable("ROCKSDB_LIB_DIR").is_empty() && !must_compile
}

/// Looks at the variables from which the crate `cc` takes flags for C++.
fn has_flag() -> bool {
    let target = variable("TARGET");
    let kind = if variable("HOST") == target { "HOST" } else { "TARGET" };
    let names = [
        "CXXFLAGS".to_owned(),
        format!("{kind}_CXXFLAGS"),
        format!("CXXFLAGS_{target}"),
        format!("CXXFLAGS_{}", target.replace(['-', '.'], "_")),
    ];
    names.iter().any(|name| variable(name).split_whitespace().any(|flag| flag.split('=').next() == Some(FLAG)))
}

/// The value of an environment variable, empty if it is not set. A change of it runs this script again.
fn variable(name: &str) -> String {
    println!("cargo::rerun-if-env-changed={name}");
    env::var(name).unwrap_or_default()
}
