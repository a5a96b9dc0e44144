//! `d-engine console`: a console in the browser.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, value_parser};
use d_engine_cli_common::credentials::UserArg;
use d_engine_cli_common::signals::EndSignals;
use d_engine_console::{Console, MessageTypes, Settings};
use futures_util::FutureExt;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::args::{ClientArgs, OutputFormat, path, trimmed};
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Allow creating, editing, restoring and deleting keys
    #[arg(long)]
    write: bool,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
    /// Port to listen on, on 127.0.0.1 [default: any free port]
    #[arg(long, default_value_t = 0, hide_default_value = true, value_parser = trimmed(value_parser!(u16)))]
    port: u16,
    /// Decode Protobuf values with this descriptor set, as written by protoc or buf
    #[arg(long, value_name = "PATH", value_parser = path())]
    descriptors: Option<PathBuf>,
    /// Message type of values, as package.Message; with PREFIX, only for the keys that begin with it
    #[arg(long = "message", value_name = "[PREFIX=]MESSAGE", requires = "descriptors")]
    messages: Vec<String>,
    // The global option --user.
    #[arg(from_global)]
    login: Option<UserArg>,
}

pub(crate) async fn run(console: ConsoleArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let settings = Settings {
        client: args.client()?,
        endpoints: args.endpoints().into_iter().map(str::to_owned).collect(),
        only_endpoints: args.only_endpoints,
        user: console.user_name(),
        writable: console.write,
        message_types: console.message_types()?,
    };
    let mut signals = EndSignals::listen()?;
    let opened = Console::open(console.port, settings).await;
    let opened = opened.map_err(Failure::io(format!("cannot open the console on port {}", console.port)))?;
    match args.output {
        OutputFormat::Json => output::json_line(&json!({ "address": opened.address() }))?,
        OutputFormat::Table => {
            output::line(&format!("the console is at {}", opened.address()))?;
            output::message(
                "Keep this URL private: it gives any user of this machine your access. Press Ctrl-C to stop the console.",
            );
        }
    }
    // If no browser starts, the user still has the printed URL.
    let _redirect_file = (!console.no_open).then(|| open_browser(&opened.address()));
    let ended = opened.serve(signals.next().map(drop)).await;
    ended.map_err(Failure::io("the console stopped unexpectedly"))?;
    Ok(ExitCode::SUCCESS)
}

/// Starts the browser with a file that redirects to `address`, and returns the file, which is deleted when dropped.
///
/// The address itself is no argument, because every user of the machine can read the arguments of a process. Only its
/// owner can read a temporary file.
fn open_browser(address: &str) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix("d-engine-console-").suffix(".html").tempfile()?;
    write!(
        file,
        "<!doctype html><meta charset=utf-8><meta http-equiv=refresh content='0; url={address}'>\
         <title>d-engine</title><a href='{address}'>Open the console</a>"
    )?;
    open::that_detached(file.path())?;
    Ok(file)
}

impl ConsoleArgs {
    /// The text of `--user` up to a colon, since what follows may be a password.
    fn user_name(&self) -> Option<String> {
        let name = self.login.as_ref()?.as_str().split(':').next()?;
        (!name.is_empty()).then(|| name.to_owned())
    }

    fn message_types(&self) -> Result<MessageTypes, Failure> {
        let Some(file) = &self.descriptors else { return Ok(MessageTypes::default()) };
        let failed =
            |reason: &dyn std::fmt::Display| Failure::Usage(format!("cannot read {}: {reason}", file.display()));
        let descriptors = std::fs::read(file).map_err(|error| failed(&error))?;
        MessageTypes::new(&descriptors, &self.messages).map_err(|error| failed(&error))
    }
}
