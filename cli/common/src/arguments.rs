//! Parsers of arguments that both binaries have. An error says why the text is invalid.

use std::net::{IpAddr, SocketAddr};

use http::{Uri, uri};

/// Parses `HOST:PORT`, an address to connect to.
pub fn address(typed: &str) -> Result<String, String> {
    let address = typed.trim();
    let port = match address.parse::<SocketAddr>() {
        Ok(address) => Some(address.port()),
        Err(_) => address.rsplit_once(':').filter(|(host, _)| is_host(host)).and_then(|(_, port)| port.parse().ok()),
    };
    match port {
        Some(1..) => Ok(address.to_owned()),
        _ => Err(format!("`{address}` is not HOST:PORT, such as 10.0.0.1:8080 or [::1]:8080")),
    }
}

/// Whether the text is an IP address, or can be a host name.
pub fn is_host(text: &str) -> bool {
    let is_name = text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    text.parse::<IpAddr>().is_ok() || (is_name && text.contains(|c: char| c.is_ascii_alphabetic()))
}

/// Parses a URL of plain HTTP.
pub fn url(typed: &str) -> Result<Uri, String> {
    let url: Uri = typed.trim().parse().map_err(|error: uri::InvalidUri| error.to_string())?;
    match (url.scheme_str(), url.authority()) {
        (Some("http"), Some(_)) => Ok(url),
        _ => Err("expected a plain HTTP URL such as http://127.0.0.1:8080/health; HTTPS is not supported".to_owned()),
    }
}

/// Parses an argument that means nothing if it is empty, as after an unset shell variable.
pub fn not_blank(typed: &str) -> Result<String, &'static str> {
    if typed.trim().is_empty() { Err("the value must not be empty") } else { Ok(typed.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for typed in [" 10.0.0.1:80\n", "[::1]:80", "db_1.example.org.:65535"] {
            assert_eq!(address(typed).as_deref(), Ok(typed.trim()));
        }
        for typed in ["", "5432", ":80", "a", "a:", "a:0", "a:65536", "a b:80", "10.0.0.256:80", "http://a:80", "[::1]"]
        {
            assert!(address(typed).is_err(), "{typed:?}");
        }
    }

    #[test]
    fn only_plain_http_is_taken() {
        assert_eq!(url(" http://127.0.0.1:80/health?a=b\n").unwrap().path(), "/health");
        assert!(url("http://[::1]:80").is_ok());
        for typed in ["", "/health", "127.0.0.1:80", "https://127.0.0.1/", "tcp://127.0.0.1:80", "http://a b/"] {
            assert!(url(typed).is_err(), "{typed:?}");
        }
    }
}
