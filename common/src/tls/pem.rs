//! Splits a PEM file into its blocks: all of them, or the file is rejected.
//!
//! The parser of rustls silently skips a block that does not begin a line, as after `cat` of files without a final line
//! break. If that block is a revocation list, its certificates stay valid. So rustls only gets one block at a time.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_cert::crl::CertificateList;
use x509_cert::der::{self, Decode};

use crate::text;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Why a file is rejected. A number is that of a line, counted from 1. No message shows the content of a block.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file is truncated.
    #[error("the file is not valid PEM: the block at line {0} has no matching -----END line")]
    Unterminated(usize),
    /// The first line of a block is missing or corrupt.
    #[error("the file is not valid PEM: the block that ends at line {0} has no -----BEGIN line")]
    Unopened(usize),
    /// It is unclear whether the block is meant to be commented out.
    #[error("the file is not valid PEM: line {0} has text before -----BEGIN")]
    TextBeforeBlock(usize),
    /// A label lacks its closing dashes.
    #[error("the file is not valid PEM: line {0} does not end with -----")]
    MalformedLabel(usize),
    /// The content of a block is corrupt.
    #[error("the file is not valid PEM: the block at line {0} is not base64")]
    NotBase64(usize),
    /// The block with this label would be ignored.
    #[error("the `{label}` block at line {0} cannot be used in this file", label = text::visible(.1))]
    Unexpected(usize, String),
    /// The file has no block of this kind.
    #[error("the file contains no {0}")]
    Missing(&'static str),
    /// A revocation list is corrupt, or has version 1.
    #[error("the list cannot be parsed: {0}")]
    MalformedList(der::Error),
}

/// The text from a `BEGIN` line to its `END` line.
pub struct Block {
    line: usize,
    label: String,
    body: String,
}

/// Shows no content, which may be a key.
impl std::fmt::Debug for Block {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Block").field("line", &self.line).field("label", &self.label).finish_non_exhaustive()
    }
}

impl Block {
    /// The block alone, in the form that every parser reads.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{BEGIN}{0}{DASHES}\n{1}{END}{0}{DASHES}\n", self.label, self.body)
    }

    /// Whether the block is a private key, its parameters or its signing request, which tools write into one file with
    /// a certificate or a public key. Skipping such a block does not change whom the file trusts.
    #[must_use]
    pub fn belongs_to_private_key(&self) -> bool {
        ["PRIVATE KEY", "PARAMETERS", "REQUEST"].iter().any(|kind| self.label.ends_with(kind))
    }

    /// The error for a block that its reader cannot use.
    #[must_use]
    pub fn unexpected(&self) -> PemError {
        PemError::Unexpected(self.line, self.label.clone())
    }

    fn decode<T: PemObject>(&self, labels: &[&str]) -> Result<T, PemError> {
        if !labels.contains(&self.label.as_str()) {
            return Err(self.unexpected());
        }
        T::from_pem_slice(self.text().as_bytes()).map_err(|_| PemError::NotBase64(self.line))
    }

    fn append(&mut self, text: &str) {
        // Environment variables and secret stores often deliver line breaks escaped. Base64 has no backslash.
        let text = text.replace("\\r", " ").replace("\\n", " ");
        self.body.extend(text.split_whitespace().flat_map(|word| [word, "\n"]));
    }
}

/// All blocks of a file, except those whose first line is commented out with `#`. Text between blocks is ignored.
///
/// # Errors
/// When a block is incomplete.
pub fn blocks(file: &[u8]) -> Result<Vec<Block>, PemError> {
    // PEM is ASCII. Dropping all other bytes reads UTF-16 and byte-order marks, even if files in different encodings
    // have been concatenated. `text::decode` would turn the blocks in the second encoding into text to be ignored.
    let ascii: String = file.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    let mut parser = Parser::default();
    for (line, mut rest) in (1..).zip(ascii.replace("\r\n", "\n").split(['\n', '\r'])) {
        while !rest.is_empty() {
            rest = parser.read(line, rest.trim())?;
        }
    }
    parser.open.map_or(Ok(parser.blocks), |block| Err(PemError::Unterminated(block.line)))
}

#[derive(Default)]
struct Parser {
    blocks: Vec<Block>,
    open: Option<Block>,
    /// Whether the next `END` belongs to a block that is commented out.
    is_commented_out: bool,
}

impl Parser {
    /// Reads up to the end of the first `BEGIN` or `END` label in `text`, and returns the rest.
    fn read<'a>(&mut self, line: usize, text: &'a str) -> Result<&'a str, PemError> {
        if self.open.is_none() && text.starts_with('#') {
            self.is_commented_out |= text.trim_start_matches(['#', ' ', '\t']).starts_with(BEGIN);
            self.is_commented_out &= !text.contains(END);
            return Ok("");
        }
        let mut starts = text.match_indices('-').map(|(at, _)| at);
        let first = starts.find_map(|at| Some((at, [BEGIN, END].into_iter().find(|&m| text[at..].starts_with(m))?)));
        let Some((at, marker)) = first else {
            self.open.iter_mut().for_each(|block| block.append(text));
            return Ok("");
        };
        let (label, rest) = text[at + marker.len()..].split_once(DASHES).ok_or(PemError::MalformedLabel(line))?;
        let is_commented_out = std::mem::take(&mut self.is_commented_out);
        match (marker, self.open.take()) {
            (BEGIN, None) if at > 0 => return Err(PemError::TextBeforeBlock(line)),
            (BEGIN, None) => self.open = Some(Block { line, label: label.to_owned(), body: String::new() }),
            (END, Some(mut block)) if block.label == label => {
                block.append(&text[..at]);
                self.blocks.push(block);
            }
            (_, Some(block)) => return Err(PemError::Unterminated(block.line)),
            (_, None) if is_commented_out => {}
            (_, None) => return Err(PemError::Unopened(line)),
        }
        Ok(rest.trim_start_matches("\\r\\n").trim_start_matches("\\n"))
    }
}

/// The certificates in a file; at least one.
///
/// # Errors
/// When the file has none, or a block that is neither a certificate nor part of a key pair.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let blocks = blocks(file)?.into_iter().filter(|block| !block.belongs_to_private_key());
    let read: Vec<_> = blocks.map(|block| block.decode(&["CERTIFICATE"])).collect::<Result<_, _>>()?;
    if read.is_empty() { Err(PemError::Missing("certificate")) } else { Ok(read) }
}

/// The first private key in a file, which may also contain certificates.
///
/// # Errors
/// When the file has none, or that key is encrypted.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let key = blocks(file)?.into_iter().find(|block| block.label.ends_with("PRIVATE KEY"));
    key.ok_or(PemError::Missing("private key"))?.decode(&["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"])
}

/// The certificate revocation lists in a file: one in DER, or any number in PEM.
///
/// # Errors
/// When the file has none, or anything else.
pub fn revocation_lists(file: &[u8]) -> Result<Vec<CertificateList>, PemError> {
    let parse = |der: &[u8]| CertificateList::from_der(der).map_err(PemError::MalformedList);
    let read = |block: &Block| parse(&block.decode::<CertificateRevocationListDer<'_>>(&["X509 CRL"])?);
    match &blocks(file)?[..] {
        [] => Ok(vec![parse(file)?]),
        blocks => blocks.iter().map(read).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks with the bytes 1 and 2, without a final line break.
    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQ==\n-----END CERTIFICATE-----";
    const TWO: &str = "-----BEGIN CERTIFICATE-----\nAg==\n-----END CERTIFICATE-----";

    fn read(file: impl AsRef<[u8]>) -> Result<Vec<u8>, PemError> {
        certificates(file.as_ref()).map(|read| read.iter().map(|der| der[0]).collect())
    }

    #[test]
    fn every_block_is_read_however_files_were_joined() {
        let key = ONE.replace("CERTIFICATE", "EC PRIVATE KEY");
        for file in [
            format!("{ONE}{TWO}"),
            format!("{ONE}{key}{TWO}"),
            format!("{ONE} {TWO}").replace('\n', " "),
            format!("{ONE}\n{TWO}").replace('\n', "\r"),
            format!("{ONE}\n{TWO}\n").replace('\n', "\\n"),
            format!("{ONE}\n{TWO}\n").replace('\n', "\\r\\n"),
            format!("{ONE}\n{TWO}").replace('\n', "\r\n  "),
            format!("\u{feff}{ONE}\n\u{feff}{TWO}\n"),
            format!("subject=Zo\u{eb}\n{ONE}\n# Add a -----BEGIN CERTIFICATE----- block:\n{TWO}"),
        ] {
            assert_eq!(read(&file), Ok(vec![1, 2]), "{file}");
        }
        let utf16: Vec<u8> = format!("\u{feff}{ONE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read([&utf16, TWO.as_bytes()].concat()), Ok(vec![1, 2]));
    }

    #[test]
    fn block_that_is_commented_out_is_skipped() {
        for one in [format!("# {ONE}"), format!("#{}", ONE.replace('\n', "\n#"))] {
            assert_eq!(read(format!("{one}\n{TWO}")), Ok(vec![2]), "{one}");
        }
    }

    #[test]
    fn block_that_cannot_be_read_rejects_the_file() {
        let unexpected = |label: &str| (TWO.replace("CERTIFICATE", label), PemError::Unexpected(4, label.to_owned()));
        for (second, error) in [
            (TWO.replace("-----END CERTIFICATE-----", ""), PemError::Unterminated(4)),
            (TWO.replace("-----END CERTIFICATE-----", ONE), PemError::Unterminated(4)),
            (TWO.replace("END CERTIFICATE", "END X509 CRL"), PemError::Unterminated(4)),
            (TWO[1..].to_owned(), PemError::Unopened(6)),
            (format!("# no line break{TWO}"), PemError::Unopened(6)),
            (format!("// {TWO}"), PemError::TextBeforeBlock(4)),
            (TWO.replace("-\n", "\n"), PemError::MalformedLabel(4)),
            (TWO.replace("Ag", "A?"), PemError::NotBase64(4)),
            unexpected("TRUSTED CERTIFICATE"),
            unexpected("X509 CRL"),
        ] {
            assert_eq!(read(format!("{ONE}\n{second}")), Err(error), "{second}");
        }
    }
}
