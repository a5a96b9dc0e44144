//! The effective expiry of a certificate: its own, or the earlier expiry of a CA on its path to a root.

use d_engine_common::text;
use d_engine_common::tls::{CRYPTO_PROVIDER, pem};
use x509_cert::der::asn1::Any;
use x509_cert::der::{Decode, Encode};
use x509_cert::time::Time;
use x509_cert::{Certificate, TbsCertificate};

#[derive(Clone, Debug)]
pub(super) struct ChainExpiry {
    pub(super) time: Time,
    /// The subject of the CA that expires then; `None` if the certificate itself does.
    pub(super) ca: Option<String>,
}

impl ChainExpiry {
    /// The expiry of the first certificate in `chain`. Its issuers may be in `chain` or in `ca_files`, all in PEM.
    /// Other certificates there do not count, such as the old CA during a rotation.
    pub(super) fn of_chain<'a>(chain: &'a [u8], ca_files: impl IntoIterator<Item = &'a [u8]>) -> Option<Self> {
        let ders = std::iter::once(chain).chain(ca_files).flat_map(|file| pem::certificates(file).unwrap_or_default());
        let mut certificates = ders.map(|der| Signed::parse(&der));
        let leaf = certificates.next()??;
        Some(Self::of_best_path(&leaf, &mut certificates.flatten().collect()))
    }

    /// In seconds since 1970.
    pub(super) fn unix_seconds(&self) -> u64 {
        self.time.to_unix_duration().as_secs()
    }

    /// The effective expiry of `certificate`, whose issuers are searched in `unused`.
    ///
    /// A renewed or cross-signed CA has several certificates, of which a verifier needs only one, so the longest-lived
    /// path counts. A path uses each of the `unused` certificates at most once, so cycles terminate.
    fn of_best_path(certificate: &Signed, unused: &mut Vec<Signed>) -> Self {
        let own_expiry = Self { time: certificate.content.validity().not_after, ca: None };
        if certificate.has_issued(certificate) {
            return own_expiry;
        }
        let issuers: Vec<_> = unused.extract_if(.., |issuer| issuer.has_issued(certificate)).collect();
        let path_expiries = issuers.iter().map(|issuer| {
            let expiry = Self::of_best_path(issuer, &mut unused.clone());
            Self { ca: expiry.ca.or_else(|| Some(text::visible(&issuer.content.subject().to_string()))), ..expiry }
        });
        path_expiries
            .max_by_key(Self::unix_seconds)
            .filter(|expiry| expiry.unix_seconds() < own_expiry.unix_seconds())
            .unwrap_or(own_expiry)
    }
}

#[derive(Clone)]
struct Signed {
    content: TbsCertificate,
    /// The content as it was signed. Encoding it again could change the type of its times.
    message: Vec<u8>,
    signature: Vec<u8>,
}

impl Signed {
    fn parse(der: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(der).ok()?;
        Some(Self {
            content: certificate.tbs_certificate().clone(),
            message: Vec::<Any>::from_der(der).ok()?.first()?.to_der().ok()?,
            signature: certificate.signature().raw_bytes().to_vec(),
        })
    }

    /// Checks the signature too, because a new CA often has the name of the old one.
    fn has_issued(&self, other: &Self) -> bool {
        let key = self.content.subject_public_key_info().subject_public_key.raw_bytes();
        let mut algorithms = CRYPTO_PROVIDER.signature_verification_algorithms.all.iter();
        self.content.subject() == other.content.issuer()
            && algorithms.any(|algorithm| algorithm.verify_signature(key, &other.message, &other.signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    /// A certificate subject: its common name and its key pair.
    struct Subject(&'static str, KeyPair);

    impl Subject {
        fn new(name: &'static str) -> Self {
            Self(name, KeyPair::generate().unwrap())
        }

        fn parameters(&self) -> CertificateParams {
            let mut parameters = CertificateParams::default();
            parameters.distinguished_name.push(DnType::CommonName, self.0);
            parameters
        }

        /// A certificate for this subject, in PEM, that expires at the start of the year `expiry_year`.
        fn issued_by(&self, issuer: &Self, expiry_year: i32) -> String {
            let mut parameters = self.parameters();
            parameters.not_after = date_time_ymd(expiry_year, 1, 1);
            parameters.signed_by(&self.1, &Issuer::new(issuer.parameters(), &issuer.1)).unwrap().pem()
        }
    }

    /// The year in which the chain expires, and the CA that causes the expiry (`None`: the leaf does).
    fn expiry(chain: &[&str], ca_file: &[&str]) -> (u16, Option<String>) {
        let found = ChainExpiry::of_chain(chain.concat().as_bytes(), [ca_file.concat().as_bytes()]).unwrap();
        (found.time.to_date_time().year(), found.ca)
    }

    #[test]
    fn chain_expires_with_its_earliest_certificate() {
        let [root, middle, node] = ["root", "middle", "node"].map(Subject::new);
        let leaf = node.issued_by(&middle, 2040);
        let expiry_with = |middle_year, root_year| {
            expiry(&[&leaf, &middle.issued_by(&root, middle_year)], &[&root.issued_by(&root, root_year)])
        };
        assert_eq!(expiry_with(2045, 2046), (2040, None));
        assert_eq!(expiry_with(2035, 2046), (2035, Some("CN=middle".to_owned())));
        assert_eq!(expiry_with(2035, 2030), (2030, Some("CN=root".to_owned())));
    }

    #[test]
    fn unused_ca_does_not_affect_expiry() {
        let [old, new, node] = ["root", "root", "node"].map(Subject::new);
        let bundle = [&*old.issued_by(&old, 2030), &*new.issued_by(&new, 2046), &*new.issued_by(&new, 2031)];
        assert_eq!(expiry(&[&node.issued_by(&new, 2040)], &bundle), (2040, None));
        assert_eq!(expiry(&[&node.issued_by(&old, 2040)], &bundle).0, 2030);
    }

    #[test]
    fn cross_signed_cas_do_not_cause_infinite_loop() {
        let [one, other, node] = ["one", "other", "node"].map(Subject::new);
        let cycle = [&*one.issued_by(&other, 2035), &*other.issued_by(&one, 2036)];
        assert_eq!(expiry(&[&node.issued_by(&one, 2040)], &cycle).0, 2035);
    }
}
