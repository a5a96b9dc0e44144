//! Preflight checks of a node's configured files, directories and addresses. They find what would stop the node from
//! starting, without starting it and without creating or changing a file.
//!
//! `root` is the configured data directory. [`etcd_mode`](super::etcd_mode) describes its subdirectory `member` and the
//! marker.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use d_engine_common::text;
use rustix::fs::{Access, AtFlags, CWD};

use super::{NodeError, etcd_mode, exposure};
use crate::backup::reject_unfinished_restore;
use crate::config::RaftNodeConfig;
use crate::consensus::StopRecord;
use crate::engine::JwtVerifier;
use crate::refusal;
use crate::storage::layout::{
    QUARANTINE_DIRECTORY, effective_data_directory, etcd_marker, has_node_data, nesting, replacement,
};
use crate::storage::{FileIoGate, quarantine};

/// Checks the files and directories that a [validated](RaftNodeConfig::validate) configuration names, and returns
/// warnings in addition to [those of the configuration](RaftNodeConfig::warnings). Blocks.
///
/// The check can run beside the running node, so it neither takes the node's ports nor opens its data. A listen IP
/// address that this host lacks, and a data directory that this user cannot write, are only warnings: a configuration
/// is often checked on another host or by another user.
///
/// # Errors
/// The first error that [`Node::start`](super::Node::start) would return for these files, or that `cluster.log_dir`
/// cannot be written.
pub fn check(config: &RaftNodeConfig) -> Result<Vec<String>, NodeError> {
    let config = &mut config.clone();
    config.make_paths_absolute();
    let mut warnings = crate::tls::check_files_of_all_ports(config)?;
    if let Some(directory) = &config.cluster.log_dir {
        let remedy = "name a directory that this user can write, or remove the setting";
        check_dir_writable(directory).map_err(|error| unwritable("cluster.log_dir", directory, &error, remedy))?;
    }
    exposure::check_configuration(config, None)?;
    load_jwt_verifier(config, FileIoGate::default())?;
    audit_file_is_writable(config)?;
    let root = &config.cluster.db_root_dir;
    // A directory with etcd's data is not checked if the node, running in place of etcd, will convert it at its start.
    warnings.extend(if etcd_mode::will_convert_etcd_data(config)? { None } else { data_directory_is_usable(root)? });
    warnings.extend(crate::tls::OwnCertificates::describe_missing_hosts_in_files(config));
    let remedy = "name a directory that this user can write";
    match check_dir_writable(root) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Err(unwritable("cluster.db_root_dir", root, &error, remedy));
        }
        Err(error) => warnings.push(format!(
            "{}: this user cannot write {}: {}",
            config.origin("cluster.db_root_dir"),
            text::path(root),
            refusal::explain(root, &error, remedy)
        )),
        Ok(()) => {}
    }
    let main_addresses = [
        ("cluster.listen_address", config.cluster.listen_address.as_slice()),
        ("monitoring.listen_address", config.monitoring.listen_address.as_slice()),
    ];
    let lists = main_addresses.into_iter().chain(config.extra_listen_address_lists());
    for (key, address) in lists.flat_map(|(key, addresses)| addresses.iter().map(move |address| (key, address))) {
        // A name may resolve differently on the node's own host.
        let Ok(address) = address.parse::<SocketAddr>() else { continue };
        let host = address.ip();
        // Port 0 tests the IP address without taking the port of a running node.
        if let Err(error) = TcpListener::bind((host, 0)) {
            warnings.push(format!("{}: this machine cannot listen on {host}: {error}", config.origin(key)));
        }
    }
    Ok(warnings)
}

pub(super) fn load_jwt_verifier(config: &RaftNodeConfig, gate: FileIoGate) -> Result<Option<JwtVerifier>, NodeError> {
    let Some(path) = &config.access.jwt_key_file else { return Ok(None) };
    let verifier = JwtVerifier::load(path, &config.access, gate);
    verifier.map(Some).map_err(|problem| NodeError::Access {
        key: "access.jwt_key_file",
        path: path.clone(),
        problem: problem.to_string(),
        remedy: "name a readable PEM file with the public keys or certificates of the token issuer",
    })
}

/// Checks that the audit log can be written or created.
pub(super) fn audit_file_is_writable(config: &RaftNodeConfig) -> Result<(), NodeError> {
    let Some(path) = &config.access.audit_file else { return Ok(()) };
    let may_write = || {
        let file = std::path::absolute(path)?;
        // The node creates these directories before it opens the audit log, so they need not exist yet.
        let created_first = [Some(&config.cluster.db_root_dir), config.cluster.log_dir.as_ref()].into_iter().flatten();
        let created_first: Vec<_> = created_first.filter_map(|path| std::path::absolute(path).ok()).collect();
        let will_be_directory = |path: &Path| created_first.iter().any(|created| created.starts_with(path));
        let names_directory = file.is_dir() || will_be_directory(&file) || path.to_string_lossy().ends_with('/');
        if names_directory {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let directory = file.parent().unwrap_or(&file);
        match check_access(&file, Access::WRITE_OK) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // The file does not exist, so the node must be able to create it.
            Err(_) if will_be_directory(directory) => check_dir_writable(directory),
            Err(_) => check_access(directory, Access::WRITE_OK | Access::EXEC_OK),
            Ok(()) => Ok(()),
        }
    };
    may_write().map_err(|error| unwritable_audit_file(path, &error))
}

pub(super) fn unwritable_audit_file(path: &Path, error: &io::Error) -> NodeError {
    unwritable("access.audit_file", path, error, "name a file that this user can write, in a directory that exists")
}

/// Checks that a node may start on this data directory, and returns a warning if there is one.
pub(super) fn data_directory_is_usable(root: &Path) -> Result<Option<String>, NodeError> {
    StopRecord::check_not_diverged(root)?;
    reject_unfinished_restore(root)?;
    // A replacement swaps new data into the directory in several steps. Only a node in etcd mode resumes one.
    if replacement::is_unfinished(root) {
        let problem = "has a restore or an upgrade that `d-engine etcd` did not finish";
        return Err(NodeError::data_directory(root, problem, "start `d-engine etcd` on it again"));
    }
    // If the marker says that the node's data is in `member/d-engine`, that data must exist.
    reject_lost_or_misplaced_data(root, etcd_marker::is_marked_as_nested)?;
    // A marker whose text is lost is not etcd's data.
    let has_etcd_data = etcd_marker::find_etcd_member_directory(root).is_some() && !etcd_marker::is_corrupt(root);
    if !has_etcd_data {
        return Ok(None);
    }
    // A node whose own data already lies beside etcd's must keep starting.
    if has_node_data(&effective_data_directory(root)) {
        return Ok(Some(format!(
            "the data directory {} also contains etcd's data, which d-engine does not serve, and on which etcd could \
             start: move etcd's files away{}, and restart the node",
            text::path(root),
            if has_node_data(root) { "" } else { " (member/snap and member/wal, but not member/d-engine)" }
        )));
    }
    let remedy = "name an empty directory, and migrate the data as docs/guides/etcd.md shows";
    Err(NodeError::data_directory(root, "is an etcd data directory, which d-engine cannot open", remedy))
}

/// Checks that the node's data is in one place: either in `member/d-engine` or beside `member`. Also detects lost data:
/// `marker_implies_data` says whether the marker in `root` proves that a node has had data there, which must then still
/// exist, unless the node has quarantined it.
pub(super) fn reject_lost_or_misplaced_data(
    root: &Path,
    marker_implies_data: fn(&Path) -> bool,
) -> Result<(), NodeError> {
    let node_dir = effective_data_directory(root);
    let is_inside_member = node_dir != root;
    let is_lost = || {
        let was_moved_aside = node_dir.join(QUARANTINE_DIRECTORY).exists() || quarantine::is_unfinished(&node_dir);
        // Data in an unreadable `member` only looks lost.
        !has_node_data(&node_dir) && !was_moved_aside && member_directory_is_readable(root).is_ok()
    };
    let (problem, remedy) = if etcd_marker::is_marker_directory(root) && !has_node_data(root) {
        ("is a copy of the directory `member`", "move it into an empty data directory, under the name `member`")
    } else if is_inside_member && has_node_data(root) {
        (
            "has data both in member/d-engine and beside `member`",
            "to start with the data in `member`, move everything else away; otherwise move member/d-engine away",
        )
    } else if is_inside_member && has_node_data(&node_dir) && etcd_marker::is_database_file_missing(root) {
        (
            "still has the member's data, although member/snap/db was deleted",
            "to start without that data, move `member` aside; to keep it, run `mkdir -p member/snap member/wal && \
             touch member/snap/db` there",
        )
    } else if etcd_marker::is_member_link_dangling(root) && !has_node_data(root) {
        (
            "has a symbolic link `member` whose target does not exist",
            "mount the disk with the member's data; to start without data, delete the link",
        )
    } else if marker_implies_data(root) && is_lost() {
        (
            "has d-engine's marker in member/snap/db, but not the data that belongs to it",
            "copy the whole original data directory, or restore a snapshot; to start without data, delete `member`",
        )
    } else {
        return Ok(());
    };
    Err(NodeError::data_directory(root, problem, remedy))
}

/// Checks that etcd's subdirectory `member` is readable. If another user has copied it into the data directory, the
/// data directory would otherwise look empty.
pub(super) fn member_directory_is_readable(root: &Path) -> Result<(), NodeError> {
    let is_denied = |path: &Path| path.read_dir().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    // Reading `member/d-engine`, even if it does not exist, is denied if this user cannot enter `member`.
    let is_member_denied = is_denied(&nesting::nested_data_path(root));
    // `member` is not the problem if `root` itself is unreadable, or if the node's data is beside `member`.
    if !is_member_denied || is_denied(root) || has_node_data(root) {
        return Ok(());
    }
    let problem = "has a directory `member` that this user cannot read";
    Err(NodeError::data_directory(root, problem, "give it to the node's user with `chown -R`"))
}

fn unwritable(key: &'static str, path: &Path, error: &io::Error, remedy: &'static str) -> NodeError {
    NodeError::Access { key, path: path.to_owned(), problem: format!("cannot be written: {error}"), remedy }
}

/// Checks that this process could write in a directory, or could create it if it is missing. Creates nothing.
fn check_dir_writable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let nearest = path.ancestors().find(|path| path.exists()).unwrap_or(&path);
    if nearest.is_dir() {
        check_access(nearest, Access::WRITE_OK | Access::EXEC_OK)
    } else {
        Err(io::ErrorKind::NotADirectory.into())
    }
}

/// Checks a permission for the effective user of this process (`EACCESS`), without opening the file.
fn check_access(path: &Path, access: Access) -> io::Result<()> {
    Ok(rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS)?)
}
