//! Sets the name in the shared library, by which programs find it, and for Windows its functions.

use std::fs;
use std::path::Path;

/// They declare all functions of the library.
const HEADERS: [&str; 3] =
    ["include/d_engine.h", "include/d_engine_private.h", "../../swift/Sources/CDEngine/CDEngine.h"];

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok(system @ ("linux" | "android")) => {
            // An app for Android contains no links, and so no name with a version.
            let version = if system == "linux" { concat!(".", env!("CARGO_PKG_VERSION_MAJOR")) } else { "" };
            println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,libd_engine.so{version}");
            // Once loaded, it must not be unloaded, as its threads keep running.
            println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
        }
        Ok("macos") => println!("cargo::rustc-cdylib-link-arg=-Wl,-install_name,@rpath/libd_engine.dylib"),
        Ok("windows") => {
            // cargo-zigbuild drops the list that rustc makes, and everything in Rust's standard library is exported.
            let mut list = "EXPORTS\n".to_owned();
            for header in HEADERS {
                println!("cargo::rerun-if-changed={header}");
                for before in fs::read_to_string(header)?.split('(') {
                    let name = before.rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_').next();
                    if let Some(name) = name.filter(|name| name.contains("d_engine_")) {
                        list += &format!("{name}\n");
                    }
                }
            }
            let file = Path::new(&std::env::var("OUT_DIR").unwrap_or_default()).join("d_engine.def");
            fs::write(&file, list)?;
            println!("cargo::rustc-cdylib-link-arg={}", file.display());
        }
        _ => {}
    }
    Ok(())
}
