//! Values that belong to the process that made them.

use crate::error::BridgeError;
use crate::process;

/// Keeps a forked child from using a value of its parent.
///
/// In the child, locks may be held by threads that do not exist, and dropping an inherited socket takes its events away
/// from the parent. So the child gets an error, and never drops the value.
#[derive(Debug)]
pub struct ForkGuard<T> {
    process: u32,
    /// `None` only while it is dropped.
    value: Option<T>,
}

impl<T> ForkGuard<T> {
    /// Guards `value`, which belongs to this process from now on.
    pub fn new(value: T) -> Self {
        Self { process: process::id(), value: Some(value) }
    }

    /// The value.
    ///
    /// # Errors
    /// [`BridgeError::Forked`] in any other process.
    pub fn get(&self) -> Result<&T, BridgeError> {
        let here = process::id();
        match &self.value {
            Some(value) if self.process == here => Ok(value),
            _ => Err(BridgeError::Forked { made_in: self.process, used_in: here }),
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
