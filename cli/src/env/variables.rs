//! The rules by which keys become environment variables.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use bytes::Bytes;
use d_engine_cli_common::encoding::Encoding;
use d_engine_cli_common::units::format_size;
use d_engine_common::variables::{PASSWORD, PASSWORD_FILE, TLS_CERT, TLS_KEY, USER};

use crate::failure::Failure;
use crate::follow::Snapshot;

/// Linux's limit for `NAME=VALUE` with its final NUL. It is checked here, because a command must not be stopped for
/// variables with which it cannot start again.
const VARIABLE_BYTES_MAX: u64 = 128 << 10;
/// Half of what macOS allows for arguments and environment together. Linux allows more.
const TOTAL_BYTES_MAX: u64 = 512 << 10;
/// The system counts a pointer for each variable.
const POINTER_BYTES: u64 = 8;

const CREDENTIALS: [&str; 5] = [USER, PASSWORD, PASSWORD_FILE, TLS_CERT, TLS_KEY];

/// Variables by which the loader, shells, common runtimes and tools choose code to run, and d-engine's own. `*` stands
/// for any text.
const PROTECTED: &str = "\
    PATH HOME SHELL TMPDIR XDG_* LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES LOCPATH NLSPATH \
    OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES \
    BASH* ENV IFS CDPATH FPATH GLOBIGNORE PROMPT_COMMAND PS0 PS1 PS2 PS3 PS4 SHELLOPTS ZDOTDIR \
    BROWSER EDITOR VISUAL *PAGER LESSOPEN LESSCLOSE *_ASKPASS MAKEFLAGS MAKEFILES \
    GIT_CONFIG* GIT_EDITOR GIT_EXEC_PATH GIT_EXTERNAL_DIFF GIT_PROXY_COMMAND GIT_SSH* GIT_TEMPLATE_DIR \
    CLASSPATH JAVA_HOME JAVA_TOOL_OPTIONS *JAVA_OPTIONS *_OPTS \
    PYTHON* GUNICORN_CMD_ARGS NODE_OPTIONS NODE_PATH NPM_CONFIG_* PERL5* PERLLIB RUBYLIB RUBYOPT GEM_HOME GEM_PATH \
    BUNDLE_GEMFILE PHPRC PHP_INI_SCAN_DIR LUA_* ERL_* ELIXIR_ERL_OPTIONS DOTNET_STARTUP_HOOKS CORECLR_* \
    D_ENGINE_*";

pub(super) type Variables = BTreeMap<String, Bytes>;

pub(super) struct Mapping {
    prefix: Bytes,
    allowed: Vec<String>,
    keeps_credentials: bool,
}

impl Mapping {
    pub(super) fn new(prefix: Bytes, allowed: Vec<String>, keeps_credentials: bool) -> Result<Self, Failure> {
        if prefix.last().is_some_and(u8::is_ascii_alphanumeric) {
            let prefix = shown(&prefix);
            return Err(Failure::Usage(format!(
                "the prefix {prefix} would also cover the keys of {prefix}2: end it with its separator, as in {prefix}/"
            )));
        }
        Ok(Self { prefix, allowed, keeps_credentials })
    }

    /// Fails unless every key becomes a variable. Messages contain no value.
    pub(super) fn variables(&self, snapshot: &Snapshot) -> Result<Variables, Failure> {
        let mut found: BTreeMap<String, (&Bytes, &Bytes)> = BTreeMap::new();
        let mut total_bytes: u64 = 0;
        // Consul's exports have an empty key for each directory.
        for (key, value) in snapshot.values.iter().filter(|(key, value)| !(key.ends_with(b"/") && value.is_empty())) {
            let rejected =
                |cause: &str| Failure::Usage(format!("key {} cannot become a variable: {cause}", shown(key)));
            let name = name_of(key.strip_prefix(&self.prefix[..]).unwrap_or_default())
                .ok_or_else(|| rejected("after the prefix, it must begin with a letter and be printable ASCII"))?;
            if is_protected(&name) && !self.allowed.contains(&name) {
                return Err(rejected(&format!(
                    "with {name}, a writer of that key could run code. Rename the key, or pass --allow {name}"
                )));
            }
            if value.contains(&0) {
                return Err(rejected("its value contains a NUL byte"));
            }
            let bytes = (name.len() + value.len() + "=\0".len()) as u64;
            if bytes > VARIABLE_BYTES_MAX {
                return Err(rejected(&format!("name and value exceed {}", format_size(VARIABLE_BYTES_MAX))));
            }
            total_bytes += bytes + POINTER_BYTES;
            if total_bytes > TOTAL_BYTES_MAX {
                return Err(rejected(&format!("all variables together exceed {}", format_size(TOTAL_BYTES_MAX))));
            }
            if let Some((other, _)) = found.insert(name.clone(), (key, value)) {
                return Err(Failure::Usage(format!(
                    "the keys {} and {} both give the variable {name}: rename or delete one of them",
                    shown(other),
                    shown(key)
                )));
            }
        }
        if found.is_empty() {
            return Err(Failure::NotFound(format!("a key with the prefix {}", shown(&self.prefix))));
        }
        Ok(found.into_iter().map(|(name, (_, value))| (name, value.clone())).collect())
    }

    pub(super) fn apply(&self, variables: &Variables, command: &mut Command) {
        if !self.keeps_credentials {
            for name in CREDENTIALS {
                command.env_remove(name);
            }
        }
        command.envs(variables.iter().map(|(name, value)| (name, OsStr::from_bytes(value))));
    }
}

fn shown(key: &[u8]) -> String {
    Encoding::default().encode(key)
}

fn name_of(relative_key: &[u8]) -> Option<String> {
    let character = |byte: &u8| match byte {
        _ if byte.is_ascii_alphanumeric() => Some(char::from(byte.to_ascii_uppercase())),
        b' '..=b'~' => Some('_'),
        _ => None,
    };
    relative_key.first().filter(|first| first.is_ascii_alphabetic())?;
    relative_key.iter().map(character).collect()
}

fn is_protected(name: &str) -> bool {
    PROTECTED.split_whitespace().any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    })
}
