//! A Debian guest under QEMU. It is 10.0.0.1, like the first node in the documentation, and the host is 10.0.0.254.

use std::fs::{self, File};
use std::path::Path;

use anyhow::Result;
use xshell::cmd;

use super::terminal::Terminal;
use crate::checkout::Checkout;
use crate::debian;

const PACKAGES: &str = "systemd-sysv,libnss-systemd,udev,dbus,kmod,iproute2,iptables,curl,openssh-server,busybox-static,\
    containerd,runc,containernetworking-plugins,tiny-initramfs,linux-image-cloud-amd64";

/// The options after `quiet` make an emulated guest faster. NVMe and ext4 are built in, so no initrd is needed.
const KERNEL_OPTIONS: &str = "root=/dev/nvme0n1 rw rootwait console=ttyS0 net.ifnames=0 quiet mitigations=off nowatchdog \
    no_timer_check tsc=reliable cryptomgr.notests apparmor=0 audit=0 init_on_alloc=0 norandmaps";

/// Creates the guest's root disk, on top of a system that is built once and contains nothing of d-engine.
pub fn create_disk(x: &Checkout, work: &Path) -> Result<()> {
    let (system, script) = (x.cache.join("vm"), x.path("tests/external/deploy/configure-guest"));
    let _lock = x.lock(system.with_extension("lock"))?;
    let (recipe, built_from) = (x.read_file(&script)? + PACKAGES, system.join("recipe"));
    if x.read_file(&built_from).ok().as_ref() != Some(&recipe) {
        x.remove_path(&system)?;
        let (root, packages) = (x.create_dir(&system)?.join("root"), format!("--include={PACKAGES}"));
        debian::create(x, "bookworm", &root, &["--variant=apt", "--dpkgopt=force-unsafe-io", &packages])?;
        cmd!(x, "{script} {root}").run()?;
        cmd!(x, "ssh-keygen -q -t ed25519 -N '' -f {system}/key").run()?;
        x.install(system.join("key.pub"), root.join("root/.ssh/authorized_keys"), 0o600)?;
        fs::rename(x.find(&root, "boot/vmlinuz-*")?, system.join("vmlinuz"))?;
        cmd!(x, "mke2fs -q -t ext4 -E lazy_itable_init=0 -d {root} {system}/root.img 12G").ignore_stdout().run()?;
        x.remove_path(root)?;
        x.write_file(built_from, recipe)?;
    }
    x.link(&system, work.join("system"))?;
    x.link(x.path("tests/external/deploy"), work.join("tests"))?;
    Ok(cmd!(x, "qemu-img create -q -f qcow2 -F raw -b {system}/root.img {work}/root.qcow2").run()?)
}

pub struct Machine {
    pub x: Checkout,
    /// Starts in the work directory, where `tests` is tests/external/deploy.
    pub host: Terminal,
    /// Is root, and has a read-only copy of the work directory's `payload` at /payload.
    pub guest: Terminal,
}

impl Machine {
    pub fn new(x: &Checkout, work: &Path) -> Self {
        let x = x.at(work).with("HOME", work).with("KUBECONFIG", work.join("payload/kubeconfig")).with("NO_PROXY", "*");
        let host = Terminal { x: x.clone(), login: &["sh", "-c"] };
        let guest = Terminal { x: x.clone(), login: &["ssh", "-F", "tests/ssh_config", "guest"] };
        Self { x, host, guest }
    }

    /// Boots for the first time, with an empty file system on /dev/vdb.
    pub fn start(&self) -> Result<()> {
        self.host.run(
            "ip link set lo up; ip tuntap add guest mode tap; ip address add 10.0.0.254/24 dev guest; ip link set guest up
            mke2fs -q -t ext4 -O ^has_journal -d payload payload.img 4G
            mke2fs -q -t ext4 data.img 4G",
        )?;
        self.boot()
    }

    pub fn boot(&self) -> Result<()> {
        // With -icount, the guest's clock counts instructions, so probes and elections do not time out on a busy host.
        let processor =
            if has_kvm()? { "-accel kvm -cpu host -smp 2" } else { "-accel tcg -cpu Westmere -icount shift=0" };
        println!("booting with {processor}");
        self.host.run(&format!(
            "qemu-system-x86_64 {processor} -m 3072 -nodefaults -display none -daemonize -pidfile qemu.pid \
                -serial file:console.log -kernel system/vmlinuz -append '{KERNEL_OPTIONS}' \
                -drive file=root.qcow2,if=none,id=root -device nvme,drive=root,serial=root \
                -drive file=payload.img,if=virtio,format=raw,readonly=on -drive file=data.img,if=virtio,format=raw \
                -netdev tap,id=net,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile="
        ))?;
        self.guest.until("true")
    }

    /// Loses the guest's page cache. What the guest has sent to a disk is kept, whether it was flushed or not.
    pub fn cut_power(&self) -> Result<()> {
        self.host.run("kill -KILL $(cat qemu.pid); ssh -F tests/ssh_config -O exit guest")?;
        // QEMU holds a lock on its disks until it has exited.
        self.host.until("qemu-img info root.qcow2")
    }
}

/// /dev/kvm alone does not tell. Without the processor's extensions, a module such as `kvm_pvm` may provide it. QEMU then
/// starts without an error, so it would not try a second `-accel`, but Debian's kernel does not boot.
fn has_kvm() -> Result<bool> {
    let has_extensions =
        fs::read_to_string("/proc/cpuinfo")?.split_whitespace().any(|flag| ["vmx", "svm"].contains(&flag));
    Ok(has_extensions && File::options().read(true).write(true).open("/dev/kvm").is_ok())
}
