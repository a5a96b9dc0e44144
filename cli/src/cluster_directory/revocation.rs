//! The revocation list of a cluster, and the record of issued certificates from which it is made.
//!
//! A renewal does not invalidate the previous certificate. So `ca/issued/NAME.pem` keeps every certificate of a name,
//! and a revocation covers them all, even after the holder's directory has been deleted.

use std::fs::{self, File};
use std::path::PathBuf;

use d_engine_common::text;
use d_engine_common::tls::pem;
use x509_cert::Certificate;

use super::authority::{Authority, Revoked, Role, now, public_key, read_certificates, unusable};
use super::{CA, CERTIFICATE, ClusterDirectory, REVOCATION_LIST, read, replace};
use crate::failure::Failure;

const ISSUED: &str = "issued";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// Those for another key than the current one.
    OldKeys,
}

/// The entries of the two lists in a cluster's file.
#[derive(Default)]
pub(super) struct Revocations {
    members: Revoked,
    clients: Revoked,
}

impl Revocations {
    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        let serial = certificate.tbs_certificate().serial_number().as_bytes();
        self.members.contains_key(serial) || self.clients.contains_key(serial)
    }

    /// The file, in PEM.
    pub(super) fn sign(&self, peers: &Authority, clients: &Authority) -> Result<String, Failure> {
        Ok(peers.revocation_list(&self.members)? + &clients.revocation_list(&self.clients)?)
    }
}

impl ClusterDirectory {
    /// Adds certificates to the list in `ca/`, and writes that list to every member's directory. Returns their number.
    /// Repeating it revokes nothing more, and completes an interrupted run.
    pub(crate) fn revoke(&self, name: &str, scope: Scope) -> Result<usize, Failure> {
        let (peers, clients) = self.authorities()?;
        // Of two concurrent runs, one would lose the other's entries. Not every file system can lock a directory.
        let _lock = File::open(self.path(CA)).and_then(|directory| directory.lock().map(|()| directory));
        let (mut certificates, current) = (self.issued(name)?, self.path(name).join(CERTIFICATE));
        if certificates.is_empty() {
            return Err(Failure::NotFound(text::path(&current)));
        }
        if scope == Scope::OldKeys {
            let current = read_certificates(&current)?;
            certificates.retain(|certificate| public_key(certificate) != public_key(&current[0]));
            if certificates.is_empty() {
                let problem = format!("{name} has no old key: run `d-engine cert renew {name} --new-key` first");
                return Err(Failure::Usage(problem));
            }
        }
        let mut revocations = self.revocations(&clients)?;
        let list = match Role::of(name) {
            Role::Member => &mut revocations.members,
            Role::Client => &mut revocations.clients,
        };
        for certificate in &certificates {
            list.entry(certificate.tbs_certificate().serial_number().as_bytes().to_vec()).or_insert_with(now);
        }
        let file = revocations.sign(&peers, &clients)?;
        for entry in [CA.to_owned()].into_iter().chain(self.member_names()?) {
            replace(&self.path(&entry).join(REVOCATION_LIST), &file)?;
        }
        Ok(certificates.len())
    }

    /// The entries of the list in `ca/`. Those of a replaced CA are kept, because nodes match serial numbers alone.
    pub(super) fn revocations(&self, clients: &Authority) -> Result<Revocations, Failure> {
        let (path, mut found) = (self.path(CA).join(REVOCATION_LIST), Revocations::default());
        if !path.exists() {
            return Ok(found);
        }
        for list in pem::revocation_lists(read(&path)?.as_bytes()).map_err(|error| unusable(&path, &error))? {
            let list = list.tbs_cert_list;
            let revoked = if list.issuer == *clients.subject() { &mut found.clients } else { &mut found.members };
            for entry in list.revoked_certificates.into_iter().flatten() {
                revoked.insert(entry.serial_number.as_bytes().to_vec(), entry.revocation_date.to_unix_duration());
            }
        }
        Ok(found)
    }

    /// Every known certificate of a name, once.
    pub(super) fn issued(&self, name: &str) -> Result<Vec<Certificate>, Failure> {
        let (record, current) = (self.record_path(name), self.path(name).join(CERTIFICATE));
        let mut issued = if record.exists() { read_certificates(&record)? } else { Vec::new() };
        if current.exists() {
            // Only the first: the others would be CAs.
            let current = read_certificates(&current)?.swap_remove(0);
            if !issued.contains(&current) {
                issued.push(current);
            }
        }
        Ok(issued)
    }

    /// Adds the certificate in a holder's directory to the record, unless it is there.
    pub(super) fn record(&self, name: &str) -> Result<(), Failure> {
        let (path, file) = (self.record_path(name), self.path(name).join(CERTIFICATE));
        let blocks = pem::blocks(read(&file)?.as_bytes()).map_err(|error| unusable(&file, &error))?;
        let certificate = blocks.iter().find(|block| !block.belongs_to_private_key()).map(pem::Block::text);
        let recorded = if path.exists() { read(&path)? } else { String::new() };
        let Some(certificate) = certificate.filter(|certificate| !recorded.contains(certificate)) else {
            return Ok(());
        };
        let directory = self.path(CA).join(ISSUED);
        fs::create_dir_all(&directory).map_err(Failure::io(format!("cannot create {}", text::path(&directory))))?;
        replace(&path, &(recorded + &certificate))
    }

    fn record_path(&self, name: &str) -> PathBuf {
        self.path(CA).join(ISSUED).join(format!("{name}.pem"))
    }
}
