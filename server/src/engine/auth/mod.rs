//! Authentication and authorization: who sends a request ([`caller`], with a password's token from [`login`] or a
//! [`jwt`]), what that caller may do ([`rights`]), and the [`audit`] log of what it did.

pub(super) mod audit;
pub(super) mod caller;
pub(super) mod jwt;
pub(super) mod login;
mod rights;
