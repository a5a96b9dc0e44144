//! Fills the work directory with the packages under test.
//!
//! | Path | Content |
//! | --- | --- |
//! | `payload/current`, `payload/released` | The packages of this checkout, and of the last release |
//! | `payload/libraries/SET/BINARY` | The shared libraries of a binary that is not linked statically |
//! | `released` | The sources of the last release |
//! | `bin/d-engine` | The current binary, for use on the host |

use std::path::Path;

use anyhow::{Result, bail};
use xshell::cmd;

use crate::checkout::{Checkout, file_name};
use crate::compatibility;
use crate::package::server::{self, BINARIES, Binary};

const TARGET: &str = "x86_64-unknown-linux-musl";

pub fn build(x: &Checkout, work: &Path) -> Result<()> {
    let [server, lead] = &BINARIES;
    let on_host = match ["SERVER", "LEAD"].map(|name| x.setting(name).map(|path| x.caller.join(path))) {
        [None, None] => {
            server::build(x, &work.join("payload/current"), &[TARGET.to_owned()])?;
            x.target.join(TARGET).join("release/d-engine")
        }
        [Some(server_file), Some(lead_file)] => {
            pack(x, work, "current", server, &server_file)?;
            pack(x, work, "current", lead, &lead_file)?;
            server_file
        }
        _ => bail!("set both SERVER and LEAD to test existing binaries, or neither to test a release build"),
    };
    x.link(on_host, work.join("bin/d-engine"))?;
    let sources = x.create_dir(work.join("released"))?;
    compatibility::extract(x, &sources)?;
    pack(&x.with_root(&sources), work, "released", server, &compatibility::released_server(x)?)
}

/// Packs an existing binary. Its copy loads this machine's libraries from /payload, because the guest's may be too old.
fn pack(x: &Checkout, work: &Path, set: &str, binary: &Binary, file: &Path) -> Result<()> {
    let root = tempfile::tempdir()?;
    let (copy, libraries) = (root.path().join("bin").join(binary.name), libraries(set, binary.name));
    x.install(file, &copy, 0o755)?;
    cmd!(x, "strip {copy}").run()?;
    let linked = cmd!(x, "ldd {file}").ignore_status().ignore_stderr().read()?;
    for library in linked.split_whitespace().filter(|word| word.starts_with('/')) {
        let name = file_name(Path::new(library));
        x.install(library, work.join(&libraries).join(&name), 0o755)?;
        if name.starts_with("ld-") {
            cmd!(x, "patchelf --set-interpreter /{libraries}/{name} --force-rpath --set-rpath /{libraries} {copy}")
                .run()?;
        } else if name.starts_with("librocksdb") {
            // Development builds name it by its path in the cache.
            cmd!(x, "patchelf --replace-needed {library} {name} {copy}").run()?;
        }
    }
    server::pack(x, binary, TARGET, root.path(), &x.create_dir(work.join("payload").join(set))?)
}

/// Where a binary's shared libraries are, relative to the work directory, and to the root of the guest or of an image.
pub fn libraries(set: &str, binary: &str) -> String {
    format!("payload/libraries/{set}/{binary}")
}
