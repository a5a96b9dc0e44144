//! Registrations: keys that stay present for as long as their handles live.
//!
//! The `handle` states what the application wants, and a task, the `registrar`, makes the store agree with that. They
//! share only the `status`. The keys of a client are attached to one `shared_lease` for each TTL.

mod handle;
mod registrar;
mod shared_lease;
mod status;

pub use handle::{Register, Registration};
pub use status::RegistrationState;

const OPERATION: &str = "register";
