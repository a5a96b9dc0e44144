//! The checkers. They see only what was recorded, never the cluster.

pub mod claim;
pub mod history;
pub mod lifetime;
pub mod once;
pub mod recording;
pub mod reference;
pub mod resource;
pub mod schedule;
pub mod watched;
