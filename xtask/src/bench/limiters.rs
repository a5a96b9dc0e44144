//! Prepares and runs bench/limiters, which compares rate limiters on d-engine and on Redis.

use anyhow::Result;
use xshell::cmd;

use crate::checkout::Checkout;
use crate::languages::{node, python};
use crate::process::CmdExt as _;
use crate::setup::{install_packages, install_python, virtual_environment};

pub fn measure(x: &Checkout, seconds: u32) -> Result<()> {
    if !x.has("redis-server") {
        install_packages(x, &["redis-server"])?;
    }
    let (server, directory) = (super::server(x, "D_ENGINE_PROGRAM")?, tempfile::tempdir()?);
    let (work, seconds) = (directory.path(), seconds.to_string());
    python::build(&x.with("PROFILE", "release"))?;
    install_python(x)?;
    // limits supports redis only up to version 7.
    virtual_environment(x, &work.join("python"), &["limits==5.8.0", "redis[hiredis]==7.4.1"])?;
    node::build(x)?;
    cmd!(x, "npm install --prefix {work} --no-audit --no-fund --ignore-scripts --loglevel=error ioredis@6.2.0")
        .run_to_stderr()?;
    x.link(x.path("node"), work.join("node_modules/d-engine"))?;
    x.link(x.path("node/node_modules/rate-limiter-flexible"), work.join("node_modules/rate-limiter-flexible"))?;
    x.copy_file("bench/limiters/worker.mjs", work)?;
    let x = x.with("PYTHONPATH", x.path("python")).with("D_ENGINE_PROGRAM", server);
    Ok(cmd!(x, "{work}/python/bin/python bench/limiters/compare.py {seconds} {work}/worker.mjs").run()?)
}
