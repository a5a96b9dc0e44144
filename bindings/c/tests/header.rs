//! The checked-in headers are those that cbindgen generates from the sources.
#![allow(clippy::expect_used, reason = "a failed step ends the test")]

use std::path::Path;

use cbindgen::{Builder, Config};

const HERE: &str = env!("CARGO_MANIFEST_DIR");

const PRIVATE_NOTICE: &str = "/*
 * The interface of the d-engine library for its own Go client. Applications must not use it: any release may change it.
 *
 * Generated from bindings/c/src/private.rs by `make generate`.
 */";

fn config() -> Config {
    Config::from_file(Path::new(HERE).join("cbindgen.toml")).expect("cbindgen.toml")
}

fn check(header: &str, builder: Builder) {
    let mut made = Vec::new();
    builder.generate().expect("the sources can be read").write(&mut made);
    let path = Path::new(HERE).join(header);
    if std::env::var_os("D_ENGINE_GENERATE").is_some() {
        std::fs::write(&path, &made).expect("the header can be written");
    }
    let found = std::fs::read(&path).expect("the header exists");
    assert!(found == made, "{header} is not what the sources say: run `make generate`");
}

#[test]
fn the_header_is_current() {
    let here = Path::new(HERE);
    let root = std::fs::read_to_string(here.join("src/lib.rs")).expect("src/lib.rs");
    let modules = root.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
    let builder = modules
        .map(|module| here.join(format!("src/{module}.rs")))
        .fold(Builder::new().with_config(config()).with_src(here.join("src/lib.rs")), Builder::with_src);
    check("include/d_engine.h", builder);
}

#[test]
fn the_private_header_is_current() {
    let builder = Builder::new().with_config(config()).with_src(Path::new(HERE).join("src/private.rs"));
    let builder = builder.with_header(PRIVATE_NOTICE).with_include_guard("D_ENGINE_PRIVATE_H");
    check("include/d_engine_private.h", builder.with_no_includes().with_include("d_engine.h"));
}
