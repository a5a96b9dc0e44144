//! The options of a client: what is rejected, and that no secret shows.

use d_engine_bridge::messages::ClientOptions;

const SECRET: &str = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n";

#[test]
fn invalid_options_are_rejected_without_showing_a_secret() {
    let base = || ClientOptions { ignore_environment: true, ..ClientOptions::default() };
    let (secret, empty) = (Some(SECRET.into()), Some("".into()));
    for (options, problem) in [
        (ClientOptions { tls_ca_pem: empty.clone(), ..base() }, "the PEM text of the CA is empty"),
        (ClientOptions { password_file: empty, ..base() }, "the password file is empty"),
        (ClientOptions { tls_key_pem: secret.clone(), tls_key_file: "key.pem".into(), ..base() }, "remove one"),
        (ClientOptions { password: SECRET.into(), password_file: Some("password".into()), ..base() }, "remove one"),
        (ClientOptions { password: b"hunter2\xff"[..].into(), ..base() }, "the password is not valid UTF-8"),
        (ClientOptions { tls_key_pem: secret.clone(), ..base() }, "no CA"),
        (ClientOptions { tls_ca_pem: secret, ..base() }, "the PEM text"),
        (ClientOptions { tls_key_file: SECRET.into(), ..base() }, "whose path is PEM text"),
        (ClientOptions { endpoints: vec![" , ".into()], ..base() }, "endpoint"),
        (ClientOptions { consistency: 9, ..base() }, "9 is not a consistency"),
    ] {
        let error = options.open().unwrap_err();
        let shown = format!("{error} {error:?} {options:?}");
        assert!(shown.contains(problem) && !shown.contains("hunter2"), "{shown}");
    }
    ClientOptions::from_bytes(b"\xff").unwrap_err();
}
