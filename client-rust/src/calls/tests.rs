//! Decisions about requests that need a whole client.

use d_engine_proto::{DetailedStatus, ErrorCode, v1};

use crate::protocol::{Cause, Failure};

#[tokio::test]
async fn only_a_login_without_a_response_is_retried() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let builder = crate::Client::builder().endpoints([silent.local_addr().unwrap().to_string()]);
    let client = builder.user("app").password("secret").build().unwrap();
    let detail = v1::ErrorDetail { code: ErrorCode::Unauthenticated.number(), ..v1::ErrorDetail::default() };
    let rejected = Failure::ServerError(Box::new(DetailedStatus { message: String::new(), detail }));
    let timed_out = Failure::NotSent(Cause::text("authentication timed out"));

    let mut logged_in = false;
    let failures = [&rejected, &timed_out, &rejected, &rejected];
    let logins = failures.map(|failure| client.shared().can_log_in_after(failure, &mut logged_in));
    assert_eq!(logins, [true, false, true, false]);
}
