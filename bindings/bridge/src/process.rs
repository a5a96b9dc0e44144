//! The ID of this process. Every call checks it to detect a fork, so on Linux it is cached to save the syscall.

#[cfg(target_os = "linux")]
pub(crate) use cached::id;
#[cfg(not(target_os = "linux"))]
pub(crate) use std::process::id;

/// The cache is a page that the kernel zeroes in a forked child. A `pthread_atfork` handler would miss `_Fork` and
/// `clone`, and would run after the handlers that the host has registered earlier.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "mapping memory has no safe API")]
mod cached {
    use std::ptr;
    use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, Ordering};

    /// Null until the page is mapped, and forever if that fails. A fork could leave a `OnceLock` locked.
    static CACHE: AtomicPtr<AtomicU32> = AtomicPtr::new(ptr::null_mut());
    static MAP_ATTEMPTED: AtomicBool = AtomicBool::new(false);

    pub(crate) fn id() -> u32 {
        // SAFETY: the pointer is null or comes from `map`, whose page is never unmapped.
        let Some(cache) = (unsafe { CACHE.load(Ordering::Acquire).as_ref() }) else {
            if !MAP_ATTEMPTED.swap(true, Ordering::Relaxed) {
                CACHE.store(map(), Ordering::Release);
            }
            return std::process::id();
        };
        let mut id = cache.load(Ordering::Relaxed);
        if id == 0 {
            id = std::process::id();
            cache.store(id, Ordering::Relaxed);
        }
        id
    }

    /// Null if the system cannot zero a page at a fork, as before Linux 4.14.
    fn map() -> *mut AtomicU32 {
        const BYTES: usize = size_of::<AtomicU32>();
        const INVALID_ADVICE: libc::c_int = -1;
        let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: all calls concern a new mapping that nothing else uses. The kernel rounds its size up to a page.
        unsafe {
            let page = libc::mmap(ptr::null_mut(), BYTES, access, kind, -1, 0);
            if page == libc::MAP_FAILED {
                return ptr::null_mut();
            }
            // Some versions of QEMU accept any advice and ignore it.
            let accepts = |advice| libc::madvise(page, BYTES, advice) == 0;
            if accepts(INVALID_ADVICE) || !accepts(libc::MADV_WIPEONFORK) {
                libc::munmap(page, BYTES);
                return ptr::null_mut();
            }
            page.cast()
        }
    }
}
