//! The streams that carry watches, from the connection to the readers.
//!
//! ```text
//!   node ──answers──▶ link ──messages──▶ mailbox of each watch ──assembler──▶ whole revisions for its reader
//! ```
//!
//! A link never waits for a reader: when a mailbox is full, its watch is ended here and on the node. The reader notices
//! after it has read what is still in the mailbox. So a slow reader delays no other watch, and takes no more memory
//! than its mailbox and the revision that is being assembled.
//!
//! This module knows nothing of cursors, and does not decide which node to ask next: that is `watch`.

mod assembler;
#[cfg(test)]
mod fixture;
mod links;
mod mailbox;

pub(crate) use links::{Delivery, Subscription, WatchLinks};
pub(crate) use mailbox::{EndReason, MAILBOX_BYTES_MAX};
