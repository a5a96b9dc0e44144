//! The data of every release still opens, and the programs of the last release still work. The recordings in
//! `tests/released/` are opened, restored and replayed with today's code. Its README describes them, and how to record a
//! new release.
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
mod history;
mod journal;
mod names;
mod passwords;
mod peers;
mod programs;
mod replay;
mod rpc;
mod schema;
mod stored;
mod tls;
mod upgrade;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes the recordings of a release"]
async fn record() {
    let name = std::env::var(folder::RECORD).expect("it names the folder, by the commit");
    let release = folder::Release::named(&name);
    folder::Release::last().remove_programs();
    folder::run(std::process::Command::new("ip").args(["link", "set", "lo", "up"]));
    schema::the_protocol_has_everything_it_had();
    api::every_released_function_and_type_is_there();
    command_line::every_released_command_and_flag_is_there();
    names::every_released_variable_and_annotation_is_there();
    configuration::record(&release);
    programs::record(&release);
    stored::record(&release).await;
    journal::record(&release).await;
    etcd_mode::record(&release).await;
    clients::record(&release).await;
    peers::record(&release).await;
}
