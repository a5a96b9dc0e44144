//! Remedies for the causes that the general remedy of their error's kind does not fit.
//!
//! The cause is recognized by the words of the message, because only the kind, the outcome and the message pass from a
//! server to the client, and from the client to its language bindings. An application's names must not pass for
//! such words. So each phrase has a space, which no host name has, and the search ends at the first quotation mark,
//! with which a key or a user name begins.

use super::error_kind::ErrorKind;

/// Begins the message of a request whose login took too long.
pub(crate) const LOGIN_TIMED_OUT: &str = "authentication timed out";
/// Begins the message of a request for which nodes responded, but named no leader.
pub(crate) const NO_LEADER: &str = "no leader was found";

type Cause = (&'static [&'static str], &'static str);

/// The first match counts.
const OF_UNAVAILABLE: [Cause; 4] = [
    (
        &[LOGIN_TIMED_OUT, "too many clients are authenticating"],
        "Retry with backoff, or use a longer timeout: checking a password is slow, so logins queue up when many users \
         log in at once.",
    ),
    (&["Tokio runtime"], "Keep the client's runtime running."),
    (
        // Not a connection that merely ends during the handshake, as at a load balancer without a healthy node.
        &[
            "the server's certificate",
            "client certificate",
            "TLS options",
            "aborted the TLS handshake",
            "the TLS handshake failed",
        ],
        "Correct the TLS options or the certificate, as the message says.",
    ),
    (&["the DNS lookup of"], "Check the host names of the endpoints and the members, and the name servers."),
];
const OF_DENIAL: [Cause; 1] = [(
    &["this node serves other hosts only"],
    "Connect with TLS and a certificate or a user, or from the node's own host.",
)];
const OF_UNSUPPORTED: [Cause; 1] = [(
    &["has no request that this server supports", "does not implement the requested method"],
    "Upgrade the server to a version that has the operation. During a rolling upgrade, another member may have it already.",
)];

/// The remedy for a request that was not applied; `None` if the general one fits.
pub(super) fn for_cause(kind: ErrorKind, message: &str) -> Option<&'static str> {
    let message = message.split_once('"').map_or(message, |(unquoted, _)| unquoted);
    let causes: &[Cause] = match kind {
        // The problems of single nodes then only explain why there is no quorum.
        _ if message.contains(NO_LEADER) => &[],
        ErrorKind::Unavailable | ErrorKind::DeadlineExceeded => &OF_UNAVAILABLE,
        ErrorKind::FailedPrecondition => &OF_DENIAL,
        ErrorKind::Unsupported => &OF_UNSUPPORTED,
        _ => &[],
    };
    causes.iter().find(|(words, _)| words.iter().any(|words| message.contains(words))).map(|(_, remedy)| *remedy)
}

#[cfg(test)]
mod tests {
    use crate::types::{Error, ErrorKind, Outcome};

    #[test]
    fn remedy_fits_the_cause_unless_the_outcome_is_unknown() {
        for (message, words) in [
            ("n1:9081: authentication timed out after 5s", "logins queue up"),
            ("n1:9081: the server asks for a client certificate", "TLS options"),
            ("n1:9081: the DNS lookup of n1 failed: no such name", "name servers"),
            ("n1:9081: the server speaks TLS only: set the client's TLS options", "Correct the TLS"),
            ("n1:9081: connection refused", "quorum"),
            ("TLS-1:9081: connection refused", "quorum"),
            ("TLS-1:9081: the DNS lookup of TLS-1 failed: no such name", "name servers"),
            ("lb:9081: the server ended the connection during the TLS handshake: does this port use TLS?", "quorum"),
            ("no leader was found within 5s: n2:9081: the DNS lookup of n2 failed: no such name", "quorum"),
        ] {
            let error = Error::new("put", ErrorKind::Unavailable, Outcome::NotApplied, message);
            assert!(error.remedy().contains(words), "{error}");
            assert!(error.in_doubt().remedy().contains("read the key"));
        }
    }

    #[test]
    fn an_operation_that_a_member_lacks_may_exist_on_another() {
        let message = "operation 3 has no request that this server supports: set a request, or upgrade the server";
        let error = Error::new("history", ErrorKind::Unsupported, Outcome::NotApplied, message);
        assert!(error.remedy().contains("another member"), "{error}");
    }

    #[test]
    fn key_selects_no_remedy() {
        let denial = |message: &str| {
            Error::new("put", ErrorKind::FailedPrecondition, Outcome::NotApplied, message).with_permission_denied(true)
        };
        let words = "this node serves other hosts only over TLS";
        assert!(denial(words).remedy().starts_with("Connect with TLS"));
        assert!(denial(&format!("user \"app\" may not write {words:?}")).remedy().starts_with("Permission is denied"));
    }
}
