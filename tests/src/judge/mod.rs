//! The judges. They see only what was recorded, never the cluster.

pub mod claim;
pub mod history;
pub mod lifetime;
pub mod once;
pub mod recording;
pub mod resource;
pub mod schedule;
pub mod truth;
pub mod watched;
