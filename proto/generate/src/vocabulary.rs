//! `vocabulary.toml` as it is read, and its words as languages write them.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

pub(crate) const OUTAGE_DOC: &str = "Whether the cluster could not serve the request in time, despite retries.";
pub(crate) const CAUSE_DOC: &str = "Tells apart errors with the same code, such as a full quota and a full disk.";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Vocabulary {
    /// By ascending number; those that only clients meet come last.
    #[serde(rename = "error")]
    pub(crate) errors: Vec<ErrorRow>,
    /// Ordered and numbered like the errors.
    #[serde(rename = "cause")]
    pub(crate) causes: Vec<ErrorRow>,
    pub(crate) limits: BTreeMap<String, NumberRow>,
    pub(crate) defaults: BTreeMap<String, NumberRow>,
}

/// An error code or a cause.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ErrorRow {
    pub(crate) name: String,
    pub(crate) number: i32,
    /// With `retry`, of the codes that servers send.
    pub(crate) grpc: Option<String>,
    pub(crate) retry: Option<String>,
    #[serde(default)]
    pub(crate) outage: bool,
    pub(crate) meaning: String,
    pub(crate) remedy: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NumberRow {
    pub(crate) value: u64,
    pub(crate) meaning: String,
}

impl Vocabulary {
    /// The errors that mean an outage, each as `name` spells it.
    pub(crate) fn outages(&self, name: impl Fn(&ErrorRow) -> String, separator: &str) -> String {
        self.errors.iter().filter(|row| row.outage).map(name).collect::<Vec<_>>().join(separator)
    }

    pub(crate) fn read(path: &Path) -> Self {
        let read: Self = toml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        for row in &read.errors {
            let of_servers = row.is_of_servers();
            assert!(row.grpc.is_some() == of_servers && row.retry.is_some() == of_servers, "{}", row.name);
        }
        for rows in [&read.errors, &read.causes] {
            for row in rows {
                assert!(row.meaning.len() <= 105, "{}: its meaning is more than a line of a comment", row.name);
            }
            assert!(rows.is_sorted_by(|a, b| a.number < b.number), "rows stand by ascending number");
        }
        read
    }

    /// What servers send.
    pub(crate) fn of_servers(&self) -> impl Iterator<Item = &ErrorRow> {
        self.errors.iter().filter(|row| row.is_of_servers())
    }
}

impl ErrorRow {
    /// Whether servers send it, so that it is part of the protocol.
    pub(crate) fn is_of_servers(&self) -> bool {
        self.number < 100
    }

    /// `LEASE_NOT_FOUND`
    pub(crate) fn screaming(&self) -> String {
        self.words().to_uppercase().replace(' ', "_")
    }

    /// `leaseNotFound`
    pub(crate) fn camel(&self) -> String {
        let (first, rest) = self.name.split_at(1);
        first.to_lowercase() + rest
    }

    /// `lease not found`
    pub(crate) fn words(&self) -> String {
        words(&self.name)
    }
}

/// `lease not found`, of `LeaseNotFound`
pub(crate) fn words(name: &str) -> String {
    let mut out = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !out.is_empty() {
            out.push(' ');
        }
        out.push(letter.to_ascii_lowercase());
    }
    out
}
