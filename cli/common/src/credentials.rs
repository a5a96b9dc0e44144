//! The option `--user NAME[:PASSWORD]`, by the rules of etcdctl.
//!
//! A user name may contain a colon. So the text is split only if no password is given in another way.

use std::fmt;
use std::path::Path;

use d_engine_client::ClientBuilder;

/// The text of `--user`. It may contain a password, so `Debug` hides what follows a colon.
#[derive(Clone, PartialEq, Eq)]
pub struct UserArg(String);

impl UserArg {
    /// The whole text, without surrounding white space. It must not appear in a message.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name, and the password if a non-empty one follows the first colon.
    #[must_use]
    pub fn split(&self) -> (&str, Option<&str>) {
        match self.0.split_once(':') {
            Some((name, password)) => (name, Some(password).filter(|password| !password.is_empty())),
            None => (&self.0, None),
        }
    }
}

impl From<String> for UserArg {
    fn from(typed: String) -> Self {
        Self(typed.trim().to_owned())
    }
}

impl fmt::Debug for UserArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, password) = self.split();
        write!(f, "{name:?}{}", if password.is_some() { ":***" } else { "" })
    }
}

/// Gives `builder` the credentials of `--user`, `--password-file` and the environment. The user may still lack a
/// password afterwards.
pub fn apply(mut builder: ClientBuilder, user: Option<&UserArg>, password_file: Option<&Path>) -> ClientBuilder {
    if let Some(user) = user.filter(|user| !user.0.is_empty()) {
        builder = builder.user(user.as_str());
    }
    if let Some(file) = password_file {
        builder = builder.password_file(file);
    }
    builder.environment_user()
}
