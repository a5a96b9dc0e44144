//! Replaces `tls` in a client built without that feature: connections are not encrypted.

use std::ffi::OsString;
use std::io;

use d_engine_common::net::TcpStream;
use d_engine_common::variables;

use super::transport::Io;

/// No security: connections are not encrypted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    /// A variable that asks for TLS. The client is then not built, rather than going without.
    refused: Option<&'static str>,
}

impl Security {
    pub(crate) fn fill_in(&mut self, variable: impl Fn(&'static str) -> Option<OsString>) {
        let names = [variables::TLS_CA, variables::TLS_CERT, variables::TLS_KEY, variables::TLS_SERVER_NAME];
        self.refused = names.into_iter().find(|&name| variable(name).is_some());
    }

    pub(crate) fn is_on(&self) -> bool {
        false
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.refused.map_or(Ok(()), |variable| {
            Err(format!("{variable} is set and asks for TLS, but this client was built without its feature `tls`"))
        })
    }

    pub(crate) async fn secure(&self, tcp: TcpStream, _host: &str) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(tcp))
    }

    pub(crate) fn explain(&self, error: &io::Error) -> String {
        error.to_string()
    }
}
