//! A cache that may not have loaded yet. It has a type of its own, because most reads of a [`Cache`] cannot fail, and
//! would report every key as absent.

use d_engine_proto::Revision;

use super::cache::Cache;
use super::cache_view::CacheView;
use crate::types::{Error, KeyValue};

/// A cache that loads in the background: see [`CacheCall::lazy`](crate::CacheCall::lazy). Clones are cheap.
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
/// # fn main() { run(async |client| {
/// let settings = client.cache_prefix("settings/").lazy();
/// match settings.try_get("settings/theme") {
///     Ok(theme) => println!("the theme is {theme:?}"),
///     Err(error) => println!("not ready: {error}"),
/// }
/// assert!(settings.loaded().await?.is_empty());
/// # Ok(()) }) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "dropping it ends the cache"]
pub struct LazyCache(#[doc(hidden)] pub Cache);

impl LazyCache {
    /// Whether the cache has loaded. Once true, it stays true.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.0.is_loaded()
    }

    /// Waits, without a timeout, until the cache has loaded, and returns it. Dropping the future has no effect.
    ///
    /// # Errors
    /// `Closed`, or an error that needs an operator, such as a denied permission. The cache then keeps trying.
    pub async fn loaded(&self) -> Result<Cache, Error> {
        self.0.wait_for(Revision(0)).await.map(|()| self.0.clone())
    }

    /// Returns the key-value pair, or `None` if the key does not exist. It never waits.
    ///
    /// # Errors
    /// `Unavailable` until the cache has loaded, and otherwise the same as for [`Cache::try_get`].
    pub fn try_get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.0.try_get(key)
    }

    /// All keys at one revision. It never waits.
    ///
    /// # Errors
    /// The same as for [`try_get`](Self::try_get).
    pub fn try_view(&self) -> Result<CacheView, Error> {
        self.0.try_view()
    }
}
