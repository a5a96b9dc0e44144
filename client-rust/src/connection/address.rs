//! Parses and normalizes the addresses of nodes.

use std::fmt;
use std::sync::Arc;

use d_engine_common::{secret, variables};

/// A normalized endpoint, `host:port`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address(Arc<str>);

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let bare = text.trim();
        let bare = bare.strip_prefix("http://").or_else(|| bare.strip_prefix("https://")).unwrap_or(bare);
        let bare = bare.strip_suffix('/').unwrap_or(bare);
        let shown = || format!("{:?}{}", secret::hidden(text), variables::origin(text));
        let malformed = || format!("endpoint {} is not of the form host:port", shown());
        if bare.contains('@') {
            let origin = variables::origin(text);
            return Err(format!("an endpoint cannot have a user name or a password; write host:port{origin}"));
        }
        if bare.contains("://") {
            return Err(format!("endpoint {} has an unsupported scheme; write https://, http:// or none", shown()));
        }
        if let Some((_, address)) = bare.split_once('=').filter(|_| !bare.contains('?')) {
            return Err(format!("endpoint {} begins with a node id; write {address}", shown()));
        }
        let authority: tonic::codegen::http::uri::Authority = bare.parse().map_err(|_| malformed())?;
        match authority.port_u16() {
            Some(port) if port != 0 && !authority.host().is_empty() => Ok(Self(bare.into())),
            _ => Err(malformed()),
        }
    }

    /// Stands for the node in this process. It has no port, so no endpoint is equal to it.
    pub(crate) fn in_process() -> Self {
        Self("the embedded engine".into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
