//! The server's build script keeps fault points out of releases, and writes durable on macOS.

use std::process::Command;

use tempfile::TempPath;

use super::root;

fn compiled() -> TempPath {
    let script = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    let mut rustc = Command::new("rustc");
    rustc.arg("--edition=2024").arg(root().join("server/build.rs")).arg("-o").arg(&script);
    assert!(rustc.status().unwrap().success());
    script
}

#[test]
fn a_release_build_has_no_fault_points_even_with_their_feature() {
    let script = compiled();
    let has_points = |variables: &[(&str, &str)]| {
        let printed = Command::new(&script).env_clear().envs(variables.iter().copied()).output().unwrap().stdout;
        String::from_utf8(printed).unwrap().contains("rustc-cfg=fault_points")
    };
    let feature = ("CARGO_FEATURE_FAULT_POINTS", "1");
    assert!(has_points(&[("PROFILE", "debug"), feature]));
    assert!(!has_points(&[("PROFILE", "release"), feature]));
    assert!(!has_points(&[("PROFILE", "debug")]));
}

#[test]
fn a_build_for_macos_without_full_fsync_fails_with_the_remedy() {
    let script = compiled();
    let error = |vendor: &str, variables: &[(&str, &str)]| {
        let target = [("TARGET", "aarch64-apple-darwin"), ("HOST", "aarch64-apple-darwin")];
        let mut script = Command::new(&script);
        script.env_clear().env("CARGO_CFG_TARGET_VENDOR", vendor).envs(target).envs(variables.iter().copied());
        let printed = String::from_utf8(script.output().unwrap().stdout).unwrap();
        printed.lines().find_map(|line| line.strip_prefix("cargo::error=")).map(str::to_owned)
    };
    for unsafe_build in [
        &[][..],
        &[("CXXFLAGS", "-O2")],
        &[("CXXFLAGS_x86_64_apple_darwin", "-DHAVE_FULLFSYNC")],
        &[("ROCKSDB_LIB_DIR", "lib"), ("ROCKSDB_COMPILE", "true")],
    ] {
        let error = error("apple", unsafe_build).unwrap_or_else(|| panic!("{unsafe_build:?} builds"));
        assert!(error.contains(r#"CXXFLAGS = "-DHAVE_FULLFSYNC""#), "{error}");
    }
    for safe in [
        ("CXXFLAGS", "-O2 -DHAVE_FULLFSYNC=1"),
        ("CXXFLAGS_aarch64_apple_darwin", "-DHAVE_FULLFSYNC"),
        ("ROCKSDB_LIB_DIR", "lib"),
    ] {
        assert_eq!(error("apple", &[safe]), None, "{safe:?}");
    }
    assert_eq!(error("unknown", &[]), None);
}
