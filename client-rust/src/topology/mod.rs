//! Which node to ask: what is known of the members, the leader and each address (`view`), and a cache of routes for as
//! long as all is well (`routes`).
//!
//! Pure: time and randomness are passed in. It never sends a request itself.

mod routes;
mod view;

pub(crate) use routes::{Route, RouteCache, ServedBy};
pub(crate) use view::{LEADERLESS_MAX, Pick, Refusal, Topology};
