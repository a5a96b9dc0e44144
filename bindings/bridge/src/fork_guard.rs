//! Values that only the process which created them may use.

use crate::error::BridgeError;
use crate::process;

/// Keeps a forked child from using a value of its parent.
///
/// In the child, locks may be held by threads that do not exist, and dropping an inherited socket deregisters it from
/// the parent's poller. So the child gets an error, and never drops the value.
#[derive(Debug)]
pub struct ForkGuard<T> {
    process: u32,
    /// `None` only while it is dropped.
    value: Option<T>,
}

impl<T> ForkGuard<T> {
    /// Binds `value` to the current process.
    pub fn new(value: T) -> Self {
        Self { process: process::id(), value: Some(value) }
    }

    /// The value.
    ///
    /// # Errors
    /// [`BridgeError::Forked`] in any other process.
    pub fn get(&self) -> Result<&T, BridgeError> {
        let current = process::id();
        match &self.value {
            Some(value) if self.process == current => Ok(value),
            _ => Err(BridgeError::Forked { created_in: self.process, used_in: current }),
        }
    }
}

impl<T> Drop for ForkGuard<T> {
    fn drop(&mut self) {
        if self.process != process::id() {
            std::mem::forget(self.value.take());
        }
    }
}
