//! The environment variables from which the command line and the clients take options that are not set.

use std::env;

use crate::text;

/// The endpoints for the initial connection, a [list](text::list).
pub const ENDPOINTS: &str = "D_ENGINE_ENDPOINTS";
/// Whether to use no other addresses than the endpoints, a [switch](parse_switch).
pub const ONLY_ENDPOINTS: &str = "D_ENGINE_ONLY_ENDPOINTS";
/// PEM file of the CA that the servers' certificates come from.
pub const TLS_CA: &str = "D_ENGINE_TLS_CA";
/// PEM file of the client's certificate.
pub const TLS_CERT: &str = "D_ENGINE_TLS_CERT";
/// PEM file of its private key.
pub const TLS_KEY: &str = "D_ENGINE_TLS_KEY";
/// Name that is expected in the servers' certificates.
pub const TLS_SERVER_NAME: &str = "D_ENGINE_TLS_SERVER_NAME";

/// The user that the client authenticates as.
pub const USER: &str = "D_ENGINE_USER";
/// File with that user's password. It takes precedence over [`PASSWORD`].
pub const PASSWORD_FILE: &str = "D_ENGINE_PASSWORD_FILE";
/// That user's password.
pub const PASSWORD: &str = "D_ENGINE_PASSWORD";

/// The variable that holds `value`, alone or in a list. For messages about that value: users who forgot the variable,
/// or have it from another program, could not find out where the value comes from.
#[must_use]
pub fn holding(value: &str) -> Option<&'static str> {
    let value = value.trim();
    [ENDPOINTS, TLS_CA, TLS_CERT, TLS_KEY, TLS_SERVER_NAME].into_iter().filter(|_| !value.is_empty()).find(|name| {
        let held = env::var_os(name).unwrap_or_default();
        let held = held.to_string_lossy();
        held.trim() == value || text::list(&held).any(|item| item == value)
    })
}

/// Reads a variable that is `true` or `false`; one that is set to nothing counts as not set.
///
/// # Errors
/// Any other text.
pub fn parse_switch(value: &str) -> Result<bool, String> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" | "" => Ok(false),
        other => Err(format!("{other:?} is neither true nor false")),
    }
}

/// Names the variable that holds `value`, as a suffix for a message: ` (from the environment variable
/// D_ENGINE_TLS_CA)`, or nothing.
#[must_use]
pub fn origin(value: &str) -> String {
    holding(value).map_or_else(String::new, |name| format!(" (from the environment variable {name})"))
}
