//! Code that the CLI shares with the console: querying the state of a cluster, and the terms and formats in which both
//! show it. With `d-engine-lead`, it shares [`credentials`], [`signals`], [`health`] checks and the [`supervisor`].
//! With the fuzz targets, it shares the parsers in [`kv_file`].

pub mod arguments;
pub mod causes;
pub mod credentials;
pub mod encoding;
pub mod expiry;
pub mod health;
pub mod kv_file;
pub mod members;
pub mod request_size;
pub mod review;
pub mod rollback;
pub mod shell_command;
pub mod signals;
pub mod supervisor;
pub mod transactions;
pub mod units;
