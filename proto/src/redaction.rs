//! Keeps passwords and tokens out of the `Debug` output of messages.

use std::fmt;

use crate::{etcd, v1};

/// Messages with passwords and tokens show their names alone.
macro_rules! hide {
    ($($message:ty),+ $(,)?) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let path = std::any::type_name::<Self>();
                f.debug_struct(path.rsplit("::").next().unwrap_or(path)).finish_non_exhaustive()
            }
        }
    )+};
}

hide! {
    v1::LoginRequest,
    v1::LoginResponse,
    v1::Password,
    v1::password::Form,
    etcd::AuthenticateRequest,
    etcd::AuthenticateResponse,
    etcd::AuthUserAddRequest,
    etcd::AuthUserChangePasswordRequest,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_tokens_are_in_no_debug_output() {
        let secret = || "hunter2".to_owned();
        let password = v1::Password { form: Some(v1::password::Form::Text(secret())) };
        let user = v1::UserPassword { user: "app".to_owned(), password: Some(password), keep_old: false };
        let change = v1::AccessChange { change: Some(v1::access_change::Change::AddUser(user)) };
        for shown in [
            format!("{change:?}"),
            format!("{:?}", v1::LoginRequest { user: "app".to_owned(), password: secret() }),
            format!("{:?}", v1::LoginResponse { token: secret(), ..Default::default() }),
            format!("{:?}", etcd::AuthenticateRequest { name: "app".to_owned(), password: secret() }),
            format!("{:?}", etcd::AuthenticateResponse { header: None, token: secret() }),
            format!("{:?}", etcd::AuthUserAddRequest { password: secret(), ..Default::default() }),
            format!("{:?}", etcd::AuthUserChangePasswordRequest { password: secret(), ..Default::default() }),
        ] {
            assert!(!shown.contains("hunter2") && shown.contains(".."), "{shown}");
        }
    }
}
