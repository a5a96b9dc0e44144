//! The handle that applications hold, and its builder. The handle only delegates: `calls` decides how a call is made.

mod handle;
mod options;

pub use handle::Client;
pub use options::ClientBuilder;
