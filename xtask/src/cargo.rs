//! Prepares the environment for cargo: a RocksDB that is already compiled.

use anyhow::Result;

use crate::checkout::Checkout;
use crate::librocksdb;

/// Which RocksDB a build links, unless ROCKSDB_LIB_DIR names one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rocksdb {
    /// The shared library that its authors built, which saves ten minutes.
    Prebuilt,
    /// A static archive that is compiled here, for what is shipped or measured.
    Compiled,
    /// None, for clients and for checks that link nothing.
    Unused,
}

impl Rocksdb {
    /// The one that these arguments of cargo call for.
    pub fn for_arguments(args: &[String]) -> Self {
        let is_shipped = args.first().is_some_and(|command| command == "install" || command == "bench")
            || args.iter().any(|arg| ["--release", "-r", "--profile=release"].contains(&arg.as_str()))
            || args.windows(2).any(|pair| pair == ["--profile", "release"]);
        if is_shipped { Self::Compiled } else { Self::Prebuilt }
    }
}

/// Returns a shell in which cargo builds this checkout.
pub fn prepare(x: &Checkout, wanted: Rocksdb) -> Result<Checkout> {
    let x = x.at(&x.root);
    let platform = x.setting("TARGET").unwrap_or_default();
    // Otherwise, zig links for the newest macOS.
    if platform.ends_with("-apple-darwin") && x.setting("MACOSX_DEPLOYMENT_TARGET").is_none() {
        x.set_var("MACOSX_DEPLOYMENT_TARGET", "11.0");
    }
    if wanted == Rocksdb::Unused {
        x.set_var("ROCKSDB_LIB_DIR", "none");
    } else if x.setting("ROCKSDB_LIB_DIR").is_none() && cfg!(target_os = "linux") {
        match (wanted == Rocksdb::Prebuilt).then(|| librocksdb::prebuilt(&x)) {
            Some(Ok(directory)) => x.set_var("ROCKSDB_LIB_DIR", directory),
            other => {
                if let Some(Err(error)) = other {
                    eprintln!("rocksdb: {error:#}\nrocksdb: compiling it instead");
                }
                x.set_var("ROCKSDB_LIB_DIR", librocksdb::compiled(&x)?);
                x.set_var("ROCKSDB_STATIC", "1");
                if platform.ends_with("-musl") {
                    // That of zig.
                    x.set_var("CXXSTDLIB", "c++");
                }
            }
        }
    }
    Ok(x)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shipped_and_measured_binaries_contain_rocksdb() {
        let chosen = |line: &str| Rocksdb::for_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in ["build --release", "build -r", "build --profile release", "install --path cli", "bench"] {
            assert_eq!(chosen(line), Rocksdb::Compiled, "{line}");
        }
        for line in ["build --workspace", "nextest run install", "nextest run release"] {
            assert_eq!(chosen(line), Rocksdb::Prebuilt, "{line}");
        }
    }
}
