//! The parts of a cache that JavaScript reads without its client.

use std::ptr;

use d_engine_bridge::messages::{Opened, key_value};
use d_engine_bridge::{ClientCore, Generations, codes};
use d_engine_client::{CacheView, KeyRange};
use napi::bindgen_prelude::{ArrayBuffer, BufferSlice};
use napi::{Env, Result};
use napi_derive::napi;
use prost::Message;

/// A page ends once it has this many keys or bytes, which JavaScript decodes in about a millisecond.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;

/// Lets JavaScript read the memory of the generations. Returns `None` in a runtime that forbids this, such as Electron.
#[expect(unsafe_code, reason = "sharing memory with JavaScript has no safe API")]
pub(crate) fn share(env: &Env, generations: Generations) -> Result<Option<ArrayBuffer<'_>>> {
    let slots = generations.slots();
    let (address, size) = (slots.as_ptr().cast::<u8>(), size_of_val(slots));
    // SAFETY: the slots stay at their address until the finalizer drops `generations`. JavaScript only loads them,
    // atomically, and Rust reads nothing through the buffer.
    let buffer = unsafe { ArrayBuffer::from_external(env, address.cast_mut(), size, generations, |_, it| drop(it)) }?;
    // Where external memory is forbidden, napi-rs returns a copy, which would never change.
    Ok(ptr::eq(buffer.as_ptr(), address).then_some(buffer))
}

/// The pages of a range of a cache, as of one revision.
#[napi]
#[derive(Debug, Default)]
pub struct NativeScan {
    view: CacheView,
    /// The fields that all pages share: the stamp, or the failure.
    template: Opened,
    /// The range that is not read yet. `None` after the last page.
    rest: Option<KeyRange>,
}

impl NativeScan {
    pub(crate) fn new(core: &ClientCore, handle: u64, range: KeyRange) -> Self {
        match core.read_cache_range(handle, &range) {
            Ok((view, stamp)) => Self { view, template: stamp.into(), rest: Some(range) },
            Err(failure) => {
                Self { template: Opened { failure: Some(failure), ..Opened::default() }, ..Self::default() }
            }
        }
    }

    fn page(&mut self) -> Opened {
        let mut page = self.template.clone();
        let Some(rest) = self.rest.take() else { return page };
        let kvs = match self.view.range(&rest) {
            Ok(kvs) => kvs,
            Err(error) => return Opened { failure: Some(codes::encode(&error)), ..page },
        };
        let mut bytes = 0;
        for kv in kvs {
            if page.kvs.len() == PAGE_KEYS || bytes >= PAGE_BYTES {
                self.rest = Some(KeyRange::between(kv.key.clone(), rest.end().clone()));
                break;
            }
            bytes += kv.key.len() + kv.value.len();
            page.kvs.push(key_value(kv.clone()));
        }
        page
    }
}

#[napi]
impl NativeScan {
    /// The next page, an encoded `Opened` with the stamp of the range, or with a failure. It has no keys at the end.
    #[napi]
    pub fn next_page<'env>(&mut self, env: &'env Env) -> Result<BufferSlice<'env>> {
        BufferSlice::copy_from(env, self.page().encode_to_vec())
    }

    /// Frees the keys now, because the garbage collector does not know their size.
    #[napi]
    pub fn close(&mut self) {
        *self = Self::default();
    }
}
