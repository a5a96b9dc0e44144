//! The steps of the stage `systemd`: the packages and their units, with a cluster of one member.

use anyhow::{Result, ensure};

use super::Step;
use super::machine::Machine;
use super::page::Section;

pub const STEPS: &[Step] = &[
    ("boot", boot),
    ("upgrade_package", upgrade_package),
    ("upgrade_with_private_disk", upgrade_with_private_disk),
    ("install", install),
    ("sandbox", sandbox),
    ("reload_and_crash", reload_and_crash),
    ("agent", agent),
    ("power_cut", power_cut),
    ("restore", restore),
];

pub const DIAGNOSIS: &str = "tail console.log; ssh -F tests/ssh_config guest journalctl --lines 60";

const PACKAGES: Section = Section("docs/getting-started/installation.md", "Packages that you build yourself");
const SETUP: Section = Section("docs/operating/systemd.md", "Setting up a node by hand");
const INSECURE: Section = Section(SETUP.0, "Running without TLS");
const TLS: Section = Section("docs/operating/tls.md", "Configuring a node");
const AUDIT: Section = Section("docs/operating/audit-log.md", "Enabling it");
const RESTART: Section = Section("docs/operating/upgrading.md", "Rolling restart");
const OLD_UNIT: Section = Section(RESTART.0, "Moving the disk of an old systemd unit");
const BACKUPS: Section = Section("docs/operating/backups.md", "Scheduling backups");
const RECOVERY: Section = Section("docs/operating/disaster-recovery.md", "Recovering from quorum loss");
const AGENT: Section = Section("docs/guides/lead-agent.md", "As a service");

const INSECURE_DROP_IN: &str = "/etc/systemd/system/d-engine.service.d/insecure.conf";
const PROCESS: &str = "systemctl show --value --property MainPID d-engine";

/// Clients on the host.
const PLAIN_CLIENT: &str = "d-engine --endpoints 10.0.0.1:9081 --timeout 2m";
const CLIENT: &str = "d-engine --endpoints 10.0.0.1:9081 --timeout 2m --tls-ca payload/certificates/peer-ca.pem \
    --tls-cert payload/certificates/client.pem --tls-key payload/certificates/client.key";

fn boot(m: &Machine) -> Result<()> {
    m.host.run(r#"cd payload; HOSTS="10.0.0.1 10.0.0.11" "$XTASK_CHECKOUT/examples/tls/make-certificates" all"#)?;
    m.start()
}

/// An upgrade restarts nothing, and neither the next restart nor removing the package loses data.
fn upgrade_package(m: &Machine) -> Result<()> {
    configure(m, "")?;
    m.guest.write(INSECURE_DROP_IN, &INSECURE.code(&m.x, "[Service]")?)?;
    m.guest.run("apt install /payload/released/*.deb")?;
    bootstrap(m)?;
    m.host.run(&format!("{PLAIN_CLIENT} kv put kept yes"))?;
    let before = m.guest.run(PROCESS)?;
    follow(m, PACKAGES, &["apt install"])?;
    m.guest.prints(&format!("readlink /proc/{before}/exe"), "/usr/bin/d-engine (deleted)")?;
    follow(m, RESTART, &["systemctl restart"])?;
    m.host.prints(&format!("{PLAIN_CLIENT} kv get --raw kept"), "yes")?;

    m.guest.run("dpkg --purge d-engine")?;
    m.guest.prints(PROCESS, "0")?;
    m.guest.run("test -d /var/lib/d-engine/data; rm -r /var/lib/d-engine /var/log/d-engine; userdel d-engine").map(drop)
}

/// Up to 0.5.0, the unit had a dynamic user, and a disk had to be mounted in /var/lib/private. The node must not start
/// without that data. This step uses the archive.
fn upgrade_with_private_disk(m: &Machine) -> Result<()> {
    follow(m, PACKAGES, &["linux-amd64.tar.gz"])?;
    // Derives the old unit from the current one, so that this step outlives the next release.
    m.guest.run(
        "sed '/^User=/a DynamicUser=yes' /usr/local/lib/systemd/system/d-engine.service |
            grep -v '^Assert\\|^Logs' >/etc/systemd/system/d-engine.service
        mount --mkdir /dev/vdb /var/lib/private/d-engine",
    )?;
    bootstrap(m)?;
    m.host.run(&format!("{PLAIN_CLIENT} kv put kept yes"))?;
    m.guest
        .run("systemctl disable --now d-engine; rm /etc/systemd/system/d-engine.service; systemctl daemon-reload")?;
    follow(m, SETUP, &["systemd-sysusers"])?;
    for mount_point in ["/var/lib/private", "/var/lib/private/d-engine", "/var/lib/private/d-engine/data"] {
        m.guest.run(&format!("umount /dev/vdb; mount --mkdir /dev/vdb {mount_point}"))?;
        m.guest.fails("systemctl start d-engine", "Assertion failed")?;
    }
    follow(m, OLD_UNIT, &["disable --now", "rm /var"])?;
    m.guest.run("umount /dev/vdb; mount --mkdir /dev/vdb /var/lib/d-engine")?;
    follow(m, OLD_UNIT, &["enable --now"])?;
    m.host.prints(&format!("{PLAIN_CLIENT} kv get --raw kept"), "yes")?;

    m.guest.run(
        "systemctl disable --now d-engine; userdel d-engine
        rm -r /var/lib/private/d-engine /var/lib/d-engine/data /var/log/d-engine /usr/local/{bin,lib}/*
        chown -R root: /var/lib/d-engine; umount /dev/vdb",
    )?;
    Ok(())
}

/// A new installation, with a mounted disk, mutual TLS and the audit log.
fn install(m: &Machine) -> Result<()> {
    m.guest.run(&format!("rm {INSECURE_DROP_IN}"))?;
    m.guest.run("echo '/dev/vdb /var/lib/d-engine ext4 defaults' >>/etc/fstab; mount --mkdir /var/lib/d-engine")?;
    configure(m, &[TLS.code(&m.x, "[tls]")?, AUDIT.code(&m.x, "[access]")?].join("\n"))?;
    // As while a machine image is built, the package sees no running systemd.
    m.guest
        .run("unshare --mount sh -c 'mount -t tmpfs none /run && dpkg --install /payload/current/d-engine_*.deb'")?;
    m.guest.run(&format!("cd /payload/certificates; {}", SETUP.code(&m.x, "n1.key")?))?;
    bootstrap(m)?;
    m.host.run(&format!("{CLIENT} kv put kept yes"))?;
    m.host.fails(&format!("{} kv get kept", PLAIN_CLIENT.replace("2m", "10s")), "TLS")?;
    m.guest.prints("findmnt --noheadings --output SOURCE --target /var/lib/d-engine/data", "/dev/vdb")?;
    m.guest.until("grep 'Kv/Put.*kept' /var/log/d-engine/audit.log")?;
    for directory in ["/var/lib/d-engine", "/var/log/d-engine"] {
        m.guest.fails(&format!("setpriv --reuid nobody --regid nogroup --clear-groups ls {directory}"), "denied")?;
    }
    Ok(())
}

/// The node is as restricted as a dynamic user would be.
fn sandbox(m: &Machine) -> Result<()> {
    let process = m.guest.run(PROCESS)?;
    m.guest.prints(&format!("stat --format %U /proc/{process}"), "d-engine")?;
    let privileges = format!("grep -E '^(CapBnd|NoNewPrivs):' /proc/{process}/status | xargs");
    m.guest.prints(&privileges, "CapBnd: 0000000000000000 NoNewPrivs: 1")?;
    m.guest.fails(&format!("touch /proc/{process}/root/var/lib/other"), "Read-only")?;
    for file in ["/tmp/other", "/home/other"] {
        m.guest.fails(&format!("touch {file}; ls /proc/{process}/root{file}"), "ls: cannot access")?;
    }
    Ok(())
}

fn reload_and_crash(m: &Machine) -> Result<()> {
    m.guest.run("systemctl reload d-engine")?;
    m.guest.until("journalctl --unit d-engine --grep 'reloading the TLS certificates'")?;
    m.host.prints(&format!("{CLIENT} kv get --raw kept"), "yes")?;
    m.guest.run("systemctl kill --signal KILL d-engine")?;
    m.host.prints(&format!("{CLIENT} kv get --raw kept"), "yes")?;
    m.guest.prints("systemctl show --value --property NRestarts d-engine", "1")
}

/// Runs the unit with the addresses and the hook that it names.
fn agent(m: &Machine) -> Result<()> {
    const ROLES: &str = "journalctl --sync; journalctl --output cat --grep '^hook: ' | cut -d ' ' -f 2 | xargs";
    const IS_PRIMARY: &str = "busybox wget -Y off -O - http://10.0.0.1:9281/primary";
    let hook = "#!/bin/sh -e\necho $D_ENGINE_ROLE >/run/d-engine-lead/role\nlogger \"hook: $D_ENGINE_ROLE\"";
    m.guest.write("/usr/local/bin/billing-role", hook)?;
    m.guest.write("/etc/systemd/system/d-engine-lead.service.d/override.conf", &AGENT.code(&m.x, "[Service]")?)?;
    m.guest.run(
        "chmod +x /usr/local/bin/billing-role; cp -a /payload/certificates /etc/d-engine-lead
        ip address add 10.0.0.11 dev lo
        touch /srv/health; systemd-run busybox httpd -f -p 8080 -h /srv
        apt install /payload/current/d-engine-lead_*.deb; systemctl enable --now d-engine-lead",
    )?;
    m.host.until(IS_PRIMARY)?;
    m.guest.prints("setpriv --reuid nobody --regid nogroup --clear-groups cat /run/d-engine-lead/role", "primary")?;
    m.guest.run("systemctl kill --kill-who main --signal KILL d-engine-lead")?;
    m.host.until(IS_PRIMARY)?;
    m.guest.run("systemctl stop d-engine-lead")?;
    m.guest.prints("systemctl show --value --property Result d-engine-lead", "success")?;
    m.guest.prints(ROLES, "replica primary replica primary replica")?;
    m.guest.run("dpkg --purge d-engine-lead").map(drop)
}

/// No acknowledged write is lost, and the timer saves the backup that it has missed while the machine was off.
fn power_cut(m: &Machine) -> Result<()> {
    m.guest.write("/etc/systemd/system/d-engine-backup.service.d/override.conf", &BACKUPS.code(&m.x, "[Service]")?)?;
    follow(m, BACKUPS, &["enable --now"])?;
    // As if the node had a large store to load.
    m.guest.write("/etc/systemd/system/d-engine.service.d/override.conf", "[Service]\nExecStartPre=sleep 20")?;
    // Without periodic writeback, only a sync saves data.
    m.guest.run(
        "touch --date '2 days ago' /var/lib/systemd/timers/stamp-d-engine-backup.timer
        sync; echo 0 >/proc/sys/vm/dirty_writeback_centisecs",
    )?;
    m.host.run(&format!("setsid sh -c 'echo $$ >writer.pid; while {CLIENT} kv incr count; do :; done' &>counts &"))?;
    m.host.until("grep -x 100 counts")?;
    // The control, which the cut must lose. Written right after the `sync`, it sometimes reaches the disk.
    m.guest.run("echo unsynced >/var/lib/d-engine/control")?;
    m.cut_power()?;
    let acknowledged: u64 = m.host.run("kill -KILL -- -$(cat writer.pid); tail -n 1 counts")?.parse()?;
    m.boot()?;
    m.guest.until("systemctl is-active d-engine")?;
    m.guest.run("test ! -s /var/lib/d-engine/control")?;
    let stored: u64 = m.host.run(&format!("{CLIENT} kv get --raw count"))?.parse()?;
    ensure!(stored >= acknowledged, "{acknowledged} increments were acknowledged, but only {stored} are stored");

    m.guest.until("test $(systemctl show --value --property ExecMainExitTimestampMonotonic d-engine-backup) != 0")?;
    m.guest.prints("systemctl show --value --property Result d-engine-backup", "success")?;
    m.guest.run("systemctl revert d-engine").map(drop)
}

/// Restores the timer's file.
fn restore(m: &Machine) -> Result<()> {
    m.guest.run("cp -p $(ls /var/lib/d-engine-backups/*.snapshot | tail -n 1) backup.snapshot")?;
    m.guest.prints("stat --format '%U %a' backup.snapshot", "root 600")?;
    m.host.run(&format!("{CLIENT} kv put kept overwritten"))?;
    follow(m, RECOVERY, &["disable --now", "mv -T", "restore backup.snapshot", "chown"])?;
    m.host.prints(&format!("{CLIENT} kv get --raw kept"), "yes")
}

/// Writes the documented configuration without the other two members, followed by `more`.
fn configure(m: &Machine, more: &str) -> Result<()> {
    m.guest.write("/etc/d-engine/node.toml", &format!("{}\n{more}", SETUP.code(&m.x, "[cluster]")?))?;
    m.guest.run("sed -i '/{ id = [23],/d' /etc/d-engine/node.toml").map(drop)
}

fn bootstrap(m: &Machine) -> Result<()> {
    follow(m, SETUP, &["enable --now", "new-cluster"])
}

/// Runs documented commands in the guest, each named by a part of its text.
fn follow(m: &Machine, section: Section, parts: &[&str]) -> Result<()> {
    for part in parts {
        let command = section.code(&m.x, part)?;
        m.guest.run(&command.replace("PACKAGES", "/payload/current").replace("VERSION", &m.x.version()?))?;
    }
    Ok(())
}
