//! Replaces `tls` in a client built without that feature: connections are not encrypted.

use std::ffi::OsString;
use std::io;

use d_engine_common::net::TcpStream;
use d_engine_common::variables;

use super::transport::Io;
use crate::protocol::Problem;

#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    /// An environment variable that requests TLS. Building the client then fails, rather than connecting without TLS.
    tls_variable: Option<&'static str>,
}

impl Security {
    pub(crate) fn apply_environment(&mut self, variable: impl Fn(&'static str) -> Option<OsString>) {
        let names = [variables::TLS_CA, variables::TLS_CERT, variables::TLS_KEY, variables::TLS_SERVER_NAME];
        self.tls_variable = names.into_iter().find(|&name| variable(name).is_some());
    }

    pub(crate) fn is_enabled(&self) -> bool {
        false
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.tls_variable.map_or(Ok(()), |variable| {
            Err(format!("{variable} is set and asks for TLS, but this client was built without its feature `tls`"))
        })
    }

    pub(crate) async fn secure(&self, tcp: TcpStream, _host: &str) -> Result<Box<dyn Io>, Problem> {
        Ok(Box::new(tcp))
    }

    pub(crate) fn explain(&self, error: &io::Error) -> Problem {
        Problem::text(error.to_string())
    }
}
