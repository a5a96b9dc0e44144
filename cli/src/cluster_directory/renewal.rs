//! Renews the certificate of a member or a client.

use std::path::PathBuf;
use std::time::Duration;

use d_engine_common::text;
use d_engine_common::tls::pem;
use rustls::pki_types::UnixTime;

use super::authority::{Holder, Role, public_key, read_certificates, unusable, verify};
use super::{CA, CERTIFICATE, ClusterDirectory, KEY, read, replace};
use crate::failure::Failure;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyChoice {
    Keep,
    New,
}

impl ClusterDirectory {
    /// Replaces a certificate, and returns its path. Each file is replaced atomically. A node that reads a new key with
    /// the old certificate keeps its previous pair until the next reload.
    pub(crate) fn renew(&self, name: &str, valid_for: Duration, choice: KeyChoice) -> Result<PathBuf, Failure> {
        let (peers, clients) = self.authorities()?;
        let [certificate, key] = [CERTIFICATE, KEY].map(|file| self.path(name).join(file));
        if !certificate.exists() {
            return Err(Failure::NotFound(text::path(&certificate)));
        }
        if choice == KeyChoice::Keep {
            let (revocations, current) = (self.revocations(&clients)?, read_certificates(&certificate)?);
            let issued = self.issued(name)?;
            if issued.iter().any(|old| public_key(old) == public_key(&current[0]) && revocations.contains(old)) {
                let problem =
                    format!("the certificate of {name} is revoked, and its key may be stolen: pass --new-key");
                return Err(Failure::Usage(problem));
            }
        }
        let holder = Holder::read(&certificate, (choice == KeyChoice::Keep).then_some(&key))?;
        let role = Role::of(name);
        let renewed = match role {
            Role::Member => peers.issue(&holder, valid_for)?,
            Role::Client => clients.issue(&holder, valid_for)?,
        };
        self.check_members_trust(&renewed, role)?;
        // Earlier releases kept no record.
        self.record(name)?;
        if choice == KeyChoice::New {
            replace(&key, &holder.private_key())?;
        }
        replace(&certificate, &renewed)?;
        self.record(name).map(|()| certificate)
    }

    /// Fails if the CA has been replaced in `ca/`, but not for a member, which would reject the certificate's holder.
    fn check_members_trust(&self, certificate: &str, role: Role) -> Result<(), Failure> {
        let ca = self.path(CA).join(role.ca_file());
        let certificate = pem::certificates(certificate.as_bytes()).map_err(|error| unusable(&ca, &error))?;
        for member in self.member_names()? {
            let file = self.path(&member).join(role.ca_file());
            verify(&certificate[0], read(&file)?.as_bytes(), UnixTime::now()).map_err(|problem| {
                Failure::Usage(format!(
                    "{member} would reject the new certificate: {problem}; first append {} to {}, and install that \
                     file on the member",
                    text::path(&ca),
                    text::path(&file)
                ))
            })?;
        }
        Ok(())
    }
}
