//! The audit log of a member on its own host.
//!
//! A node does not rotate that log, and its configuration also serves in a container. So the path is not in the
//! configuration: a drop-in for the systemd unit sets it, and starts the timer that bounds the file.

use super::{INSTALLED, NewFile};

/// In the `LogsDirectory` of the unit.
const FILE: &str = "/var/log/d-engine/audit.log";
const DROP_IN: &str = "audit.conf";
const UNIT: &str = "d-engine-audit";

/// The section of a member's configuration. `home` is its directory, if the member runs from there.
pub(super) fn section(home: Option<&str>) -> String {
    let file = match home {
        Some(home) => format!(
            "# To rotate the audit log, rename it.\naudit_file = {}",
            toml::Value::from(format!("{home}/audit.log"))
        ),
        None => format!("# {DROP_IN} sets audit_file for systemd. In a container, set it to \"/dev/stdout\"."),
    };
    format!("[access]\n{file}\naudit = \"writes\"\n")
}

/// The drop-in, and the units that rotate the log.
pub(super) fn systemd_files() -> [NewFile; 3] {
    let drop_in = format!(
        "# Enables the audit log of d-engine.service, and its rotation.
[Unit]
Wants={UNIT}.timer

[Service]
Environment=D_ENGINE__ACCESS__AUDIT_FILE={FILE}
"
    );
    let timer = "[Unit]
Description=Rotation of d-engine's audit log
PartOf=d-engine.service

[Timer]
OnCalendar=minutely
"
    .to_owned();
    let service = format!(
        "# Keeps the audit log and one predecessor. The node notices the rename, and starts a new file.
[Unit]
Description=Rotation of d-engine's audit log
ConditionPathExists={FILE}

[Service]
Type=oneshot
User=d-engine
ExecStart=find {FILE} -size +256M -exec mv -f {FILE} {FILE}.1 \\;
# Omits the journal's lines for each successful run.
LogLevelMax=notice
"
    );
    [(DROP_IN.to_owned(), drop_in), (format!("{UNIT}.timer"), timer), (format!("{UNIT}.service"), service)]
}

/// The command that installs the [`systemd_files`], as root.
pub(super) fn install_command() -> String {
    format!(
        "install -Dm644 -t /etc/systemd/system/d-engine.service.d {INSTALLED}/{DROP_IN} && install -m644 -t \
         /etc/systemd/system {INSTALLED}/{UNIT}.*"
    )
}
