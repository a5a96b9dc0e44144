//! What was released keeps working: the recordings of each release, in `tests/released/`, are opened, restored, replayed
//! and compiled against the code of today. `tests/released/README.md` says what each recording stands for.
//!
//! A new release adds a folder, and its new lines to the lists in `api/`. In the released checkout, built, in a
//! network of its own:
//! `D_ENGINE_RECORD=<commit> unshare --net --uts sh -c 'hostname recorder; scripts/cargo test --offline --workspace --test released --test embedded record -- --ignored'`
//! Then the lists of the other languages: `D_ENGINE_RECORD=<commit> scripts/test go_client c_client python kotlin swift`
//! Then add the commit to the README's table, `released_programs.rs` and `tests/simulation/src/released.rs`, set
//! `LAST_RELEASE` in `xtask/src/compatibility.rs`, and delete the lines of `exceptions.txt` that the new
//! release's tests do not need: all `corrected` ones, and `internal` ones whose test is gone.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod api;
mod binary;
mod clients;
mod command_line;
mod configuration;
mod contents;
mod conversation;
mod counters;
mod etcd_mode;
mod folder;
mod names;
mod passwords;
mod peers;
mod programs;
mod replay;
mod rpc;
mod schema;
mod stored;
mod upgrade;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes the recordings of a release"]
async fn record() {
    let name = std::env::var(folder::RECORD).expect("it names the folder, by the commit");
    let release = folder::Release::named(&name);
    folder::run(std::process::Command::new("ip").args(["link", "set", "lo", "up"]));
    schema::the_protocol_has_everything_it_had();
    api::every_released_function_and_type_is_there();
    command_line::every_released_command_and_flag_is_there();
    names::every_released_variable_and_annotation_is_there();
    configuration::record(&release);
    programs::record(&release);
    stored::record(&release).await;
    etcd_mode::record(&release).await;
    clients::record(&release).await;
    peers::record(&release).await;
}
