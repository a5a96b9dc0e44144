//! Node selection: the client's view of the cluster, and a cache of routes that is valid until that view changes.
//!
//! Pure: time and randomness are passed in. It never sends a request itself.

mod routes;
mod view;

pub(crate) use routes::{Route, RouteCache, ServedBy};
pub(crate) use view::{LEADERLESS_MAX, Pick, Rejection, Topology};
