//! Applies the optional fields of a message to a builder of the client.

use std::time::Duration;

pub(crate) trait BuilderExt: Sized {
    fn with_some<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }

    fn with_if(self, condition: bool, set: impl FnOnce(Self) -> Self) -> Self {
        if condition { set(self) } else { self }
    }
}

impl<B> BuilderExt for B {}

/// In a message, a duration of 0 means that it is not set.
pub fn optional_millis(ms: u64) -> Option<Duration> {
    (ms != 0).then(|| Duration::from_millis(ms))
}
