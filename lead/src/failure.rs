//! The error that ends a subcommand.

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
