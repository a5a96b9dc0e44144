// Examples of a release's documentation. tidy: long because they are kept as they were

// client-rust/src/recipes/lock.rs:317
pub mod client_rust_src_recipes_lock_317 {
use super::run;
pub fn main() { run(async |client| {
async fn write_to_the_shared_disk(_: d_engine_client::FencingToken) {}
let guard = client.lock("locks/disk-7").acquire().await?;
match guard.while_held(write_to_the_shared_disk(guard.token())).await {
    Some(()) => guard.release().await?,
    None => println!("another client may hold the lock now"),
}
Ok(()) }) }
}

// client-rust/src/recipes/registration/handle.rs:250
pub mod client_rust_src_recipes_registration_handle_250 {
use super::run;
pub fn main() { run(async |client| {
let registration = client.register("services/api/node1", "10.0.0.1:8080").await?;
assert!(client.get("services/api/node1").await?.into_value().is_some());
registration.close().await?;
Ok(()) }) }
}

// server/src/lib.rs:3
pub mod server_src_lib_3 {
use d_engine_server::embedded::EmbeddedEngine;
use std::time::Duration;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let engine = EmbeddedEngine::start_in(directory.path()).await?;
    engine.wait_ready(Duration::from_secs(30)).await?;

    let client = engine.client();
    client.put("greeting", "hello").await?;
    assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));

    engine.stop().await?;
    Ok(())
}
}

pub const ALL: &[(&str, fn())] = &[
    ("client_rust_src_recipes_lock_317", || assert!(Ended::well(client_rust_src_recipes_lock_317::main()))),
    ("client_rust_src_recipes_registration_handle_250", || assert!(Ended::well(client_rust_src_recipes_registration_handle_250::main()))),
    ("server_src_lib_3", || assert!(Ended::well(server_src_lib_3::main()))),
];
