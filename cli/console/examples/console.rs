//! The console alone, for work on its pages: compiled in seconds, as it contains no server.
//!
//! `scripts/xtask cargo run --example console -- 127.0.0.1:9081`

use d_engine_client::Client;
use d_engine_console::{Console, MessageTypes, Settings};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let client = Client::builder().endpoints(endpoints.clone()).build()?;
    let settings = Settings {
        client,
        endpoints,
        only_endpoints: false,
        user: None,
        writable: true,
        message_types: MessageTypes::default(),
    };
    let console = Console::open(0, settings).await?;
    println!("{}", console.address());
    Ok(console.serve(std::future::pending()).await?)
}
