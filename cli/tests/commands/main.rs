//! The commands against a real server, as a user runs them in a shell.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed step ends the test")]

mod access;
mod backups;
mod basics;
mod changes;
mod configuration;
mod env;
mod import;
mod init;
mod keys;
mod leases;
mod locks;
mod manual;
mod once;
mod process;
mod register;
mod render;
mod semaphores;
mod shell;
mod top;
