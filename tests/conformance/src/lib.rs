//! One suite for every language: scenarios as data, one small driver for each language, and this runner, which owns the
//! clusters, the faults and every verdict. The README beside it has the formats.
//!
//! ```text
//!   spec/*.yaml ──▶ scenario ──▶ run ──▶ driver ── JSON lines ──▶ the client of a language
//!                                 │                                      │
//!                                 └────▶ stage ── faults ──▶ servers ◀───┘
//! ```

pub mod differential;
pub mod driver;
pub mod embedded;
pub mod expect;
pub mod languages;
pub mod operations;
pub mod run;
pub mod scenario;
pub mod stage;
pub mod suite;
pub mod text;
mod users;
