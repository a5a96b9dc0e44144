//! The stages `systemd` and `kubelet`, which run what we ship in a virtual machine: see tests/external/deploy/README.md.
//!
//! A stage first fills a work directory, which needs the network. It then runs its steps in namespaces of their own,
//! where the host and the guest reach only each other, and where every process ends with the stage.

mod images;
mod kubelet;
mod machine;
mod packages;
mod page;
mod systemd;
mod terminal;

use std::path::PathBuf;
use std::time::Instant;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xshell::cmd;

use self::machine::Machine;
use crate::checkout::Checkout;
use crate::{process, setup};

/// A name and a function. Each step continues from the state that the previous one has left.
type Step = (&'static str, fn(&Machine) -> Result<()>);

pub fn run(x: &Checkout, stage: &str) -> Result<()> {
    let is_supported = cfg!(all(target_os = "linux", target_arch = "x86_64")) && process::is_root();
    ensure!(is_supported, "the stage {stage} needs root on x86-64 Linux");
    setup::run(x, &[setup::Purpose::Vm])?;
    let directory = tempfile::tempdir()?;
    let (work, xtask) = (directory.path(), env::current_exe()?);
    let mut x = x.with_path(work.join("bin"))?;
    packages::build(&x, work)?;
    if stage == "kubelet" {
        let binaries = setup::install_kubernetes(&x)?;
        cmd!(x, "cp {binaries}/kubelet {binaries}/kube-proxy {binaries}/coredns {work}/payload").run()?;
        images::build(&x, work)?;
        x = x.with_path(binaries)?;
    }
    machine::create_disk(&x, work)?;
    Ok(cmd!(x, "unshare --net --pid --fork --kill-child --mount-proc {xtask} vm-steps {stage} {work}").run()?)
}

#[derive(Args)]
pub struct Steps {
    #[arg(value_parser = ["systemd", "kubelet"])]
    stage: String,
    work: PathBuf,
    /// Continues at this step, with a machine that KEEP has left running
    #[arg(long)]
    from: Option<String>,
}

impl Steps {
    pub fn run(self, x: &Checkout) -> Result<()> {
        let Self { stage, work, from } = self;
        process::exit_on_interrupt()?;
        let machine = Machine::new(x, &work);
        let (steps, diagnosis) = if stage == "kubelet" {
            (kubelet::STEPS, kubelet::DIAGNOSIS)
        } else {
            (systemd::STEPS, systemd::DIAGNOSIS)
        };
        let first = steps.iter().position(|(name, _)| from.as_ref().is_none_or(|from| from == name));
        for (name, step) in &steps[first.context("--from names no step of this stage")?..] {
            let started = Instant::now();
            if let Err(error) = step(&machine) {
                println!("{}", machine.host.run(&format!("set +e; exec 2>&1; {diagnosis}; true")).unwrap_or_default());
                if x.setting("KEEP").is_some() && from.is_none() {
                    let namespace = fs::read_link("/proc/self/ns/net")?;
                    println!("{name}: {error:#}\nkeeping {} and {} until Ctrl-C", work.display(), namespace.display());
                    loop {
                        process::pause();
                    }
                }
                return Err(error.context(format!("the step {name} failed")));
            }
            println!("{name}: passed in {} s", started.elapsed().as_secs());
        }
        Ok(())
    }
}
