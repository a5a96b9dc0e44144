// Examples of a release's documentation. tidy: long because they are kept as they were

// client-rust/src/recipes/once.rs:396
pub mod client_rust_src_recipes_once_396 {
use super::run;
pub fn main() { run(async |client| {
async fn send_report(_: d_engine_client::FencingToken) -> Result<(), String> { Ok(()) }
let midnight = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_767_225_600);
use d_engine_client::OnceResult;

match client.once("report", midnight).claim().await? {
    OnceResult::Won(run) => run.finish(send_report(run.token()).await).await?,
    OnceResult::Skipped { reason, record } => println!("{}: {}", reason.name(), record.holder),
}
Ok(()) }) }
}

pub const ALL: &[(&str, fn())] = &[
    ("client_rust_src_recipes_once_396", || assert!(Ended::well(client_rust_src_recipes_once_396::main()))),
];
